//! Replicas whose host names come only from a hosts file of the test, in a mount namespace of their own.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use support::folder::Folder;
use support::program::own_test;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::leaders::{Running, WORKS, prepare};

/// Starts a replica that looks up names only in the file `hosts` in this folder. `None`: this machine allows no namespaces.
pub(crate) fn start(folder: &Folder, address: &str) -> Option<Running> {
    if !support::can_unshare("-rm true") {
        return None;
    }
    fs::write(folder.join("nsswitch.conf"), "hosts: files\n").unwrap();
    fs::write(folder.join("host.conf"), "multi on\n").unwrap();
    let script = "for file in hosts nsswitch.conf host.conf; do mount --bind $file /etc/$file || exit; done; exec \"$@\"";
    let replica = own_test("registers::leaders", "ticking_replica");
    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-c", script, "sh"]);
    command.arg(replica.get_program()).args(replica.get_args());
    command.current_dir(&**folder);
    Some(Running::program(command, address, &[]))
}

/// Gives the `server` in this address a name with two IP addresses. The first one drops all packets.
pub(crate) async fn a_silent_address_does_not_block_the_next(address: &str, server: SocketAddr) {
    if !cfg!(target_os = "linux") {
        return support::skip("linux", "only Linux has these loopback addresses");
    }
    let proxy = TcpListener::bind("127.0.0.3:0").await.unwrap();
    let port = proxy.local_addr().unwrap().port();
    // Linux drops new connections while the queue of a listener is full.
    let (silent, silent_at) = (TcpSocket::new_v4().unwrap(), ([127, 0, 0, 2], port).into());
    silent.bind(silent_at).unwrap();
    let _silent = silent.listen(0).unwrap();
    let _queued = TcpStream::connect(silent_at).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = proxy.accept().await {
            if let Ok(mut far) = TcpStream::connect(server).await {
                tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
            }
        }
    });
    prepare(address).await;
    let folder = Folder::new();
    // `kubectl proxy` accepts no other name.
    let hosts = "127.0.0.2 localhost\n127.0.0.3 localhost\n";
    fs::write(folder.join("hosts"), hosts).unwrap();
    let named = address.replace(&server.to_string(), &format!("localhost:{port}"));
    if let Some(replica) = start(&folder, &named) {
        replica.says(WORKS).await;
    }
}

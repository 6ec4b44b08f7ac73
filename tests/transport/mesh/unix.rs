//! Unix sockets: the mesh works as over TCP, and manages the file of its listener.

use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use streamraft::transport::PeerAddr;

use crate::mesh::net::*;
use support::folder::Folder;

/// The socket file of a node.
fn socket(folder: &Folder, id: u64) -> PathBuf {
    folder.join(format!("{id}.sock"))
}

fn refusal(path: &Path) -> String {
    let error = builder(1).listen(path).build().unwrap_err();
    assert!(
        matches!(&error, MeshBuildError::Bind { address, .. } if *address == path.into()),
        "{error:?}"
    );
    error.to_string()
}

#[tokio::test]
async fn three_nodes_elect_and_reconnect_over_unix_sockets() {
    let folder = Folder::new();
    let mut net = Net::cluster([1, 2, 3], CALM, |builder| {
        let id = builder.clone().build().unwrap().hello().node_id;
        builder.listen(format!("unix:{}", socket(&folder, id).display()))
    });
    net.until("a leader", |net| {
        net.leader().is_some() && net.all_connected()
    })
    .await;
    for site in &net.0 {
        let at: PeerAddr = socket(&folder, site.id()).into();
        assert_eq!(site.mesh.listening_at(), Some(&at));
        assert_eq!(site.mesh.local_addr(), None);
    }
    // The node stops and its file disappears. Then it starts again at the same path.
    let back = net.0.pop().unwrap();
    let id = back.id();
    drop(back);
    assert!(!socket(&folder, id).exists());
    net.until("dials", |net| net.0[0].mesh.stats().unreachable > 1)
        .await;
    let mesh = builder(id).listen(socket(&folder, id)).build().unwrap();
    net.0.push(Site::new(mesh));
    net.acquaint();
    net.until("a connection", Net::all_connected).await;
}

#[test]
fn a_socket_left_by_a_dead_process_is_replaced() {
    let folder = Folder::new();
    let path = socket(&folder, 1);
    // This listener does not remove its file, like a process that was killed.
    drop(UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let mesh = builder(1).listen(&*path).build().unwrap();
    let refused = refusal(&path);
    assert!(
        refused.contains("another process is listening"),
        "{refused}"
    );
    drop(mesh);
    assert!(!path.exists());
}

#[test]
fn a_unix_socket_in_use_is_left_alone() {
    let folder = Folder::new();
    let path = socket(&folder, 1);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    // The queue is short, so that filling it takes few files.
    let live = runtime.block_on(async {
        let socket = tokio::net::UnixSocket::new_stream().unwrap();
        socket.bind(&path).unwrap();
        socket.listen(2).unwrap().into_std().unwrap()
    });
    let refused = refusal(&path);
    assert!(
        refused.contains("another process is listening"),
        "{refused}"
    );
    assert!(live.accept().is_err(), "nobody has come");
    // A listener with a full queue must not block the check.
    let mut waiting = Vec::new();
    runtime.block_on(async {
        while let Ok(Ok(socket)) = timeout(SHORT, tokio::net::UnixStream::connect(&path)).await {
            waiting.push(socket);
        }
    });
    let refused = refusal(&path);
    assert!(
        refused.contains("another process is listening"),
        "{refused}"
    );
}

#[test]
fn a_file_that_is_not_a_socket_is_never_removed() {
    let folder = Folder::new();
    let path = socket(&folder, 1);
    std::fs::write(&path, "precious").unwrap();
    let refused = refusal(&path);
    assert!(refused.contains("not a socket"), "{refused}");
    assert_eq!(std::fs::read(&path).unwrap(), b"precious");
    // A symbolic link is not replaced either, even if it leads to a socket.
    let (link, socket) = (socket(&folder, 2), socket(&folder, 3));
    drop(UnixListener::bind(&socket).unwrap());
    std::os::unix::fs::symlink(&socket, &link).unwrap();
    assert!(refusal(&link).contains("not a socket"));
    assert!(link.exists() && socket.exists());
    // A missing folder is an error too.
    refusal(&folder.join("none").join("1.sock"));
}

#[tokio::test]
async fn a_mesh_removes_only_its_own_socket_file() {
    let folder = Folder::new();
    let path = socket(&folder, 1);
    let mut mesh = builder(1).listen(&*path).build().unwrap();
    assert!(path.exists());
    mesh.close().await.unwrap();
    assert!(!path.exists() && mesh.listening_at().is_none());
    let mesh = builder(1).listen(&*path).build().unwrap();
    std::fs::remove_file(&path).unwrap();
    let _other = UnixListener::bind(&path).unwrap();
    drop(mesh);
    assert!(path.exists(), "it is the other one's");
}

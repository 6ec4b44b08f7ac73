//! A node with a replicated state that keeps writing 1 MB, which `run` builds with both releases. It prints a line for each write.
//!
//! Its arguments are its id, its folder, `mesh` or `postcard`, and the addresses of all nodes. With `postcard`, its standard input is its UDP
//! socket, which outlasts the process with the datagrams in it.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::{Duration, UNIX_EPOCH};

use futures::prelude::*;
use streamraft::Config;
use streamraft::raft::{DiskLog, LogLimits, Raft, RaftMessage};
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use streamraft::transport::{Both, Mesh, sink_fn};
use tokio::net::UdpSocket;

/// The number of writes of each process.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Uploads(BTreeMap<String, u64>);

impl StateMachine for Uploads {
    type Command = (String, String);
    type Answer = u64;

    fn apply(&mut self, (writer, _): (String, String), _rules: u32) -> u64 {
        *self.0.entry(writer).and_modify(|it| *it += 1).or_insert(1)
    }
}

async fn keep_writing(uploads: ReplicatedHandle<Uploads>) {
    let uploads = uploads.with_timeout(Duration::from_secs(120));
    let writer = format!("{:?}", UNIX_EPOCH.elapsed());
    for count in 1.. {
        let written = uploads.write((writer.clone(), "x".repeat(1_000_000))).await;
        assert_eq!(written, Ok(count), "a write was lost or repeated");
        println!("{}", uploads.is_ready());
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let arguments = Vec::from_iter(std::env::args());
    let (id, folder) = (arguments[1].parse::<u64>()?, &arguments[2]);
    let addresses = arguments[4..].iter().map(|it| it.parse());
    let addresses = addresses.collect::<Result<Vec<SocketAddr>, _>>()?;
    let config = Config::with_id(id, 0..3)?.cluster("uploads");
    let store = DiskLog::open(folder, &id, "uploads")?;
    let mut raft = Raft::new(config, LogLimits::default(), store)?;
    let (uploads, applying) = raft.replicate::<Uploads>();
    tokio::spawn(applying);
    let node = if arguments[3] == "mesh" {
        let mesh = Mesh::builder("uploads", id).listen(addresses[id as usize]);
        let peers = (0..).zip(addresses).filter(|it| it.0 != id);
        raft.connect(mesh.peers(peers))?.count().boxed_local()
    } else {
        let socket = std::net::UdpSocket::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        socket.set_nonblocking(true)?;
        let socket = &*Box::leak(Box::new(UdpSocket::from_std(socket)?));
        let received = stream::repeat(()).filter_map(async move |()| {
            let mut datagram = vec![0; 1 << 16];
            let len = socket.recv(&mut datagram).await.ok()?;
            let letter = postcard::from_bytes::<(u64, RaftMessage<u64>)>(&datagram[..len]);
            let letter = letter.inspect_err(|_| eprintln!("an undecodable message"));
            letter.ok().map(Ok::<_, std::io::Error>)
        });
        let send = sink_fn(move |(to, message): (u64, RaftMessage<u64>)| {
            let (address, datagram) = (
                addresses[to as usize],
                postcard::to_vec(&(id, message)),
            );
            async move {
                socket
                    .send_to(&datagram.expect("a message"), address)
                    .await
                    .map(drop)
            }
        });
        raft.over(Both::new(received, send)).count().boxed_local()
    };
    future::select(node, keep_writing(uploads).boxed_local()).await;
    Err("the node has ended".into())
}

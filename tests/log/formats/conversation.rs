//! Nodes of an earlier release get the same answers from today's node as from their own release.

use std::time::Duration;

use futures::StreamExt;
use streamraft::Config;
use streamraft::raft::{DiskLog, LogLimits, Raft, RaftMessage};
use streamraft::transport::Mesh;
use support::folder::Folder;
use support::sample;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// The time limit for an answer. No answer takes that long, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Longer than the test runs.
const LONG: Duration = Duration::from_secs(300);

/// The next frame that is not empty, with its length.
async fn frame(socket: &mut TcpStream) -> Vec<u8> {
    loop {
        let len = socket.read_u32().await.expect("the node stays connected");
        let mut body = vec![0; len as usize];
        socket.read_exact(&mut body).await.unwrap();
        if len > 0 {
            return [&len.to_be_bytes()[..], &body].concat();
        }
    }
}

/// The test is node 1, which wins an election, and sends a snapshot and entries. Node 3 starts with the data of its predecessor.
#[tokio::test]
async fn a_node_answers_the_first_release_as_its_predecessor_did() {
    let folder = Folder::new();
    sample::unpack("3335a9c", &folder);
    let store = DiskLog::open(folder.join("kv-3"), &3, "kv").unwrap();
    let config = Config::with_id(3, [1, 2, 3]).unwrap().cluster("kv");
    let limits = LogLimits::default();
    let raft = Raft::new(config.election_timeout(LONG), limits, store).unwrap();

    // The node can dial nodes 1 and 2, but nobody answers.
    let mut silent = Vec::new();
    for peer in [1, 2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        silent.push((peer, listener.local_addr().unwrap(), listener));
    }
    let mesh = Mesh::builder("kv", 3)
        .carrying::<RaftMessage<u64>>()
        .max_frame_len(1_049_349) // that of the example, as its hello says
        .listen("127.0.0.1:0")
        .service("127.0.0.1:18113")
        .idle_timeout(LONG)
        .peers(silent.iter().map(|(peer, address, _)| (*peer, *address)))
        .build()
        .unwrap();
    let address = mesh.local_addr().unwrap();
    let mut node = raft.over(mesh);

    let peer = async {
        let mut socket = TcpStream::connect(address).await.unwrap();
        for (at, (speaker, said)) in sample::conversation("3335a9c").into_iter().enumerate() {
            if speaker == 1 {
                socket.write_all(&said).await.unwrap();
                continue;
            }
            // The node may send other answers first. After a restart, it refuses its vote until a lease that it may have confirmed has expired.
            let mut heard = Vec::new();
            let answer = async {
                while heard.last() != Some(&said) {
                    heard.push(sample::without_process(frame(&mut socket).await));
                }
            };
            let is_answered = timeout(PATIENCE, answer).await.is_ok();
            assert!(is_answered, "frame {at}: {said:02x?}, not {heard:02x?}");
        }
    };
    let running = async {
        while let Some(item) = node.next().await {
            item.unwrap();
        }
    };
    tokio::select! {
        () = peer => {}
        () = running => panic!("the node has ended"),
    }
}

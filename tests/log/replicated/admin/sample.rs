//! An `Admin` sends the stored requests, and understands the stored responses. The other tests show that it understands today's nodes.

use streamraft::ReplicaConfig;
use streamraft::replicated::Role;
use support::folder::Folder;
use support::sample::{conversation, sample};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

type Frames = [(u64, Vec<u8>)];

/// Plays the node on one connection.
async fn play(listener: &TcpListener, opening: &Frames, exchange: &Frames) -> TcpStream {
    let (mut socket, _) = listener.accept().await.unwrap();
    for (sender, stored) in opening.iter().chain(exchange) {
        if *sender == 2 {
            socket.write_all(stored).await.unwrap();
        } else {
            let mut received = vec![0; stored.len()];
            socket.read_exact(&mut received).await.unwrap();
            assert_eq!(received, *stored);
        }
    }
    socket
}

#[tokio::test]
async fn an_admin_speaks_as_in_the_stored_conversation() {
    let (listener, folder) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        Folder::new(),
    );
    let peers = [format!("a={}", listener.local_addr().unwrap())];
    let admin = super::admin(ReplicaConfig::new("bank", peers, "").id("a"));
    let frames = conversation("operator");
    let (opening, exchanges) = frames.split_at(3);
    let [status, transfer, stale] = exchanges.as_chunks::<2>().0 else {
        panic!("the sample has three exchanges");
    };
    let node = async {
        for exchange in [status, status, transfer, status, stale] {
            let mut socket = play(&listener, opening, exchange).await;
            if exchange == stale {
                socket.write_all(&[0; 200]).await.unwrap();
            }
        }
    };
    let operator = async {
        let status = admin.status().await.unwrap();
        assert_eq!((status.leader.unwrap().as_str(), status.rules), ("a", 2));
        let roles = Vec::from_iter(status.members.iter().map(|it| it.role));
        assert_eq!(roles, [Role::Leader, Role::Voter, Role::Learner]);
        let a = &status.members[0];
        assert_eq!(
            (a.applied, a.lag, a.max_rules),
            (Some(15), Some(2), Some(3))
        );
        let texts = [&a.release, &a.version, &a.position, &a.reason];
        let expected = ["9f2c41d0", "0.3.0", "7.17-3fa2c1d0", "why"];
        assert_eq!(texts.map(|it| it.as_deref().unwrap()), expected);
        assert_eq!(admin.transfer(Some("a")).await.unwrap().as_str(), "a");
        let (progress, seen) = std::sync::mpsc::channel();
        let admin = admin.with_progress(move |done, len| progress.send((done, len)).unwrap());
        let file = folder.join("backup");
        admin.backup_stale(&file, Some("a")).await.unwrap_err();
        assert_eq!(seen.try_recv(), Ok((200, 200)));
        assert!(!file.exists(), "zeros are no backup");
    };
    tokio::join!(node, operator);
}

#[tokio::test]
async fn an_admin_reads_the_details_and_changes_members_as_in_the_stored_conversation() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = [format!("a={}", listener.local_addr().unwrap())];
    let admin = super::admin(ReplicaConfig::new("bank", peers, "").id("a"));
    let (opening, frames) = (conversation("operator"), conversation("operator_members"));
    let (status, removal) = frames.split_at(2);
    let node = async {
        for exchange in [status, status, removal] {
            play(&listener, &opening[..3], exchange).await;
        }
    };
    let operator = async {
        let status = admin.status().await.unwrap();
        let a = &status.members[0];
        let sizes = [a.state_bytes, a.log_bytes, a.free_bytes];
        assert_eq!(sizes, [300, 400, 500].map(Some));
        assert_eq!(
            [a.unreachable[0].as_str(), status.waiting_for[0].as_str()],
            ["b", "c"]
        );
        admin.remove_member("d").await.unwrap();
    };
    tokio::join!(node, operator);
}

#[tokio::test]
async fn a_node_reads_the_stored_roster() {
    let site = super::Site::new(&["a"]);
    let directory = site.folder.join("a.node");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("members"), sample("store/members.hex")).unwrap();
    let a = super::start(super::node(site.config("a")));
    a.remove_member("d").await.unwrap();
    a.remove_member("e").await.unwrap_err();
}

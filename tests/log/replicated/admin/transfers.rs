//! If the successor of a transfer does not answer, an `Admin` relies on the other nodes. Here, scripts play those nodes.

use std::io;

use streamraft::replicated::TransferError;
use streamraft::{Membership, ReplicaConfig};
use support::sample::conversation;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// A node's status, with the fields in the order of the protocol.
fn report(id: &str, term: u64, leader: Option<&str>) -> Vec<u8> {
    let release = (id, "0.3.0", 1_u64, 1_u32, 1_u32);
    let (has_lease, membership) = (leader == Some(id), Membership::initial(["a", "b", "c"]));
    let log = (0_u32, 0_u64, 0_u64, None::<&str>);
    let unready = None::<&str>;
    postcard::to_vec(&(release, term, leader, has_lease, membership, log, unready)).unwrap()
}

/// Admits one connection as the node `id`, and answers its request with `content`.
async fn answer(listener: &TcpListener, id: &str, content: &[u8]) -> io::Result<()> {
    let (mut socket, _) = listener.accept().await?;
    let frames = conversation("operator");
    let [(_, hello), (_, admission), (_, verdict), ..] = &frames[..] else {
        panic!("the sample begins with the opening");
    };
    let before_id = hello.strip_suffix(b"a\x03log").unwrap();
    let hello = [before_id, id.as_bytes(), b"\x03log"].concat();
    socket.write_all(&hello).await?;
    socket.read_exact(&mut vec![0; admission.len()]).await?;
    socket.write_all(verdict).await?;
    let len = socket.read_u32().await?;
    socket.read_exact(&mut vec![0; len as usize]).await?;
    let response = postcard::to_vec(&(id, None::<&str>, Ok::<_, ()>(Some(content)))).unwrap();
    socket.write_u32(response.len() as u32).await?;
    socket.write_all(&response).await
}

/// Starts a node that gives these answers, and then repeats the last one. Returns its entry in a peer list.
async fn scripted(id: &'static str, script: Vec<Vec<u8>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = format!("{id}={}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for content in script.iter().chain(script.last().into_iter().cycle()) {
            // An `Admin` closes its other connections as soon as one node has the answer that it needs.
            let _ = answer(&listener, id, content).await;
        }
    });
    peer
}

#[tokio::test]
async fn only_a_follower_of_the_newest_term_can_confirm_a_silent_successor() {
    for (term, succeeds) in [(5, false), (8, true)] {
        // The leader steps down for `c`, sees no leader in the next term, and is then elected again.
        let leader = vec![
            report("a", 7, Some("a")),
            postcard::to_vec("c").unwrap(),
            report("a", 8, None),
            report("a", 9, Some("a")),
        ];
        let follower = vec![report("b", term, Some("c"))];
        let peers = [scripted("a", leader).await, scripted("b", follower).await];
        let admin = super::admin(ReplicaConfig::new("bank", peers, "").id("a"));
        match admin.transfer(Some("c")).await {
            Ok(id) if succeeds => assert_eq!(id.as_str(), "c"),
            Err(TransferError::Failed(cause)) if !succeeds => {
                assert!(cause.contains("and a leads"), "{cause}");
            }
            other => panic!("a follower of term {term}: {other:?}"),
        }
    }
}

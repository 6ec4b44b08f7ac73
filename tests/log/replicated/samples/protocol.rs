//! Today's `RemoteClient` and node each say what 0.1.4 said, and understand what its other side said.

use std::net::SocketAddr;

use streamraft::replicated::{Queryable, RemoteClient, Replicated, RequestError, StateMachine};
use support::folder::Folder;
use support::sample::{assert_sample, conversation};
use tokio::net::TcpListener;

use super::shop::{Shop, all_commands, queries};
use super::socket::{SERVICE, Socket};
use super::{during, is_wanted};
use crate::replicated::nodes::{CLIENT_SECRET, PATIENCE, alone};

const NAME: &str = "c45527e_client";

/// The request that opens a session. Its response ends with the session's id.
const OPEN: [u8; 1] = [0];

/// The recording replaces the first session's id by this one, so that the conversation includes a session that has expired.
const EXPIRED: u64 = 7;

/// Each request with its response, without their lengths.
fn exchanges() -> Vec<(Vec<u8>, Vec<u8>)> {
    let frames = conversation(NAME);
    let pairs = frames.chunks(2);
    Vec::from_iter(pairs.map(|pair| (pair[0].1.clone(), pair[1].1.clone())))
}

fn session_id(response: &mut [u8]) -> &mut [u8; 8] {
    response.last_chunk_mut().unwrap()
}

/// Sends all commands and queries, and checks the answers.
async fn shop_at(address: SocketAddr) {
    let client = RemoteClient::<Shop>::new("bank", [address.to_string()], CLIENT_SECRET).unwrap();
    let (client, mut expected) = (client.with_timeout(PATIENCE), Shop::default());
    for command in all_commands() {
        let answer = expected.apply(command.clone(), 1);
        assert_eq!(client.write(command).await, Ok(answer));
    }
    for query in queries() {
        assert_eq!(client.read(query.clone()).await, Ok(expected.query(query)));
    }
}

async fn with_node(story: impl AsyncFnOnce(SocketAddr)) {
    let folder = Folder::new();
    let node = Replicated::<Shop>::new(alone(&folder)).unwrap();
    let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
    let (address, handle) = (node.client_addr().unwrap(), node.handle());
    let story = async {
        handle.caught_up().await.unwrap();
        story(address).await;
    };
    during([node.serve_queries()], story).await;
}

/// Passes the messages between a client and a node, and stores them.
async fn record(node: SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut lines =
        vec!["# A `RemoteClient` (1) and a node (2), without the lengths.\n".to_owned()];
    let relay = async {
        let (mut client, mut node) = (Socket::accept(&listener).await, Socket::dial(node).await);
        loop {
            let request = client.receive().await;
            node.send(&request).await;
            let mut response = node.receive().await;
            if lines.len() == 1 {
                *session_id(&mut response) = EXPIRED.to_le_bytes();
            }
            for (sender, message) in [(1, &request), (2, &response)] {
                let bytes = Vec::from_iter(message.iter().map(|byte| format!("{byte:02x}")));
                let rows = Vec::from_iter(bytes.chunks(32).map(|row| row.join(" ")));
                lines.push(format!("{sender}: {}\n", rows.join("\n   ")));
            }
            client.send(&response).await;
        }
    };
    tokio::select! {
        biased;
        () = shop_at(listener.local_addr().unwrap()) => {}
        () = relay => {}
    }
    let path = support::sample::folder().join(format!("conversations/{NAME}.txt"));
    std::fs::write(path, lines.concat()).unwrap();
}

#[tokio::test]
async fn a_node_answers_the_stored_requests_with_the_stored_responses() {
    if !support::program::in_own_process(256) {
        return;
    }
    if is_wanted(&format!("conversations/{NAME}.txt")) {
        with_node(record).await;
    }
    with_node(async |address| {
        let varint =
            |id| postcard::serialize_with_flavor(&u64::from_le_bytes(id), vec![1]).unwrap();
        // How a write begins in the stored session, and in today's. Only the ids differ between two runs.
        let mut starts: Option<[Vec<u8>; 2]> = None;
        let mut node = Socket::dial(address).await;
        for (mut request, mut stored) in exchanges() {
            if let Some([old, new]) = &starts
                && let Some(rest) = request.strip_prefix(&old[..])
            {
                request = [new, rest].concat();
            }
            node.send_request(&request).await;
            let mut response = node.receive().await;
            if request == OPEN {
                let old = *session_id(&mut stored);
                let new = std::mem::replace(session_id(&mut response), old);
                starts = (old != EXPIRED.to_le_bytes()).then(|| [old, new].map(varint));
            }
            assert_eq!(response, stored, "the response to {request:02x?}");
        }
    })
    .await;
}

/// A client gives up a connection after a second of silence, which a loaded machine can cause. So the clock is paused, and blocking
/// work keeps it from advancing by itself.
#[tokio::test(start_paused = true)]
async fn a_client_sends_the_stored_requests_and_understands_the_stored_responses() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = async {
        let mut client = Socket::accept(&listener).await;
        for (request, response) in exchanges() {
            assert_eq!(client.receive().await, [&request, SERVICE].concat());
            client.send(&response).await;
        }
        client
    };
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    let limit = tokio::task::spawn_blocking(move || ended.recv_timeout(PATIENCE));
    tokio::select! {
        _ = async { tokio::join!(node, shop_at(listener.local_addr().unwrap())) } => {}
        _ = limit => panic!("the conversation is stuck"),
    }
}

/// A response ends with one of these. Their texts may change, so the conversation has none.
#[test]
fn errors_keep_their_format() {
    let text = || "why".to_owned();
    let errors = [
        RequestError::Unavailable(text()),
        RequestError::Stopped,
        RequestError::Invalid(text()),
        RequestError::Unknown(text()),
        RequestError::UnreadableAnswer(text()),
    ];
    let bytes = postcard::to_vec(&errors).unwrap();
    assert_sample("payloads/typed_errors.hex", &bytes);
    assert_eq!(postcard::from_bytes(&bytes), Ok(errors));
    // This one is newer than the sample.
    let refusal = RequestError::OtherService(text());
    assert_eq!(postcard::from_bytes(b"\x05\x03why"), Ok(refusal));
}

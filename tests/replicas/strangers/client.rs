//! What a program can do that knows the ids and addresses of the replicas and all public types, but not their register.

use futures::SinkExt;
use serde_json::json;
use streamraft::codec::HelloCodec;
use streamraft::register_election::{Message, ReplicaId};
use streamraft::transport::Mesh;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_util::codec::Framed;

/// Ids in the form of 0.1.1, of a build without rustls, and of a build with it.
const IDS: [&str; 3] = [
    "other.01234567",
    "other.0123456789ab",
    "other.0123456789abcdef",
];

/// What a replica logs when a replica of another register has dialed it.
pub(super) const REFUSAL: &str = "has not read the same register";

/// Sends a well-formed hello without a secret, and asserts that the replica closes the connection without sending a byte.
async fn is_refused(me: &ReplicaId, to: &ReplicaId) {
    let mesh = Mesh::builder("orders", me.clone()).no_proxies();
    let hello = mesh
        .carrying::<Message<ReplicaId>>()
        .build()
        .unwrap()
        .hello()
        .clone();
    let socket = TcpStream::connect(&*to.address).await.unwrap();
    let mut framed = Framed::new(socket, HelloCodec::new());
    framed
        .send(hello.carrying::<Message<ReplicaId>>())
        .await
        .unwrap();
    let mut received = Vec::new();
    // A reset is a refusal, too.
    let _ = framed.into_inner().read_to_end(&mut received).await;
    assert_eq!(received, b"", "{to} has answered {me}");
}

/// Asserts that each replica refuses a client without the secret, under made-up ids and under those of the replicas.
pub(super) async fn is_refused_by_all(replicas: &[ReplicaId]) {
    let made_up = IDS.map(|id| ReplicaId {
        id: id.parse().unwrap(),
        ..replicas[0].clone()
    });
    for me in made_up.iter().chain(replicas) {
        for to in replicas {
            is_refused(me, to).await;
        }
    }
}

/// The value of another register, which has this token and names these replicas as its members.
pub(super) fn foreign_record(token: u64, members: &[ReplicaId]) -> String {
    let record = json!({
        "form": 1, "service": "orders", "free": true, "token": token, "number": 1, "members": members,
        "promise": 500, "lifetime": 2_000, "words": format!("{token:x} 0 1234"),
    });
    record.to_string()
}

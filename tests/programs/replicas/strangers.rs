//! A program that knows the ids and addresses of real replicas and all public types, but not their register.
//!
//! `STREAMRAFT_REPLICA` names another build of the replicas' program. `tests/released/mixed/run` sets it to one without rustls.

mod service;

use std::time::Duration;

use futures::SinkExt;
use serde_json::json;
use streamraft::codec::HelloCodec;
use streamraft::register_election::{Message, ReplicaId};
use streamraft::transport::Mesh;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::codec::Framed;

use super::PATIENCE;
use service::Service;

/// Ids in the form of 0.1.1, of a build without rustls, and of a build with it.
const IDS: [&str; 3] = [
    "other.01234567",
    "other.0123456789ab",
    "other.0123456789abcdef",
];

/// A lease that the client has disturbed is over after this time.
const LEASE: Duration = Duration::from_millis(600);

const TRIES: usize = 20;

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

/// Runs a replica of another register, whose record names these replicas as its members.
async fn lead_elsewhere(service: &Service, seats: &[ReplicaId]) -> Option<()> {
    let token = service.record().await?.token + 1_000_000;
    let record = json!({
        "form": 1, "service": "orders", "free": true, "token": token, "number": 1, "members": seats,
        "promise": 500, "lifetime": 2_000, "words": format!("{token:x} 0 1234"),
    });
    Service::start(1, &record.to_string()).await.settle().await;
    service
        .has_logged("has not read the same register")
        .then_some(())
}

/// Asserts that a stranger changes no token, no owner and no member. `acts` gets the replicas, with the leader first.
///
/// On a busy machine, a lease can lapse or a connection can time out without any stranger. So this has several tries.
async fn withstands(service: &Service, acts: impl AsyncFn(&[ReplicaId]) -> Option<()>) {
    for _ in 0..TRIES {
        let before = service.settle().await;
        let acted = timeout(PATIENCE / 4, acts(&before.0)).await;
        sleep(LEASE).await;
        if service.settle().await == before && acted == Ok(Some(())) {
            return;
        }
        println!("another try, after {acted:?}");
    }
    panic!("the work was disturbed each time");
}

#[tokio::test]
async fn a_client_without_the_secret_gets_nothing_and_disturbs_nothing() {
    let service = Service::start(3, "").await;
    withstands(&service, async |seats| {
        let made_up = IDS.map(|id| ReplicaId {
            id: id.parse().unwrap(),
            ..seats[0].clone()
        });
        for me in made_up.iter().chain(seats) {
            for to in seats {
                is_refused(me, to).await;
            }
        }
        Some(())
    })
    .await;
    withstands(&service, async |seats| {
        lead_elsewhere(&service, seats).await
    })
    .await;
}

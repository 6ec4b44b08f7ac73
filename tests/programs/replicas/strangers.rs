//! A program that knows the ids and addresses of real replicas and all public types, but not their register.
//!
//! `STREAMRAFT_REPLICA` names another build of the replicas' program. `tests/released/mixed/run` sets it to one without rustls.

mod service;

use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use serde_json::{from_value, json};
use streamraft::anywhere::{self, Entry, Seat, Standing};
use streamraft::codec::MessageCodec;
use streamraft::transport::Mesh;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::codec::Framed;

use super::PATIENCE;
use service::{SHARES, Service};

type Message = anywhere::Message<Seat>;
type Connection = Framed<TcpStream, MessageCodec<Message>>;

/// Ids as those of an earlier release, of a build without rustls, and of one with it.
const GUEST: &str = "stranger.01234567";
const PLAIN: &str = "stranger.0123456789ab";
const KEYED: &str = "stranger.0123456789abcdef";

/// A replica has places for this many guests.
const PLACES: usize = 256;

/// A leader's lease that a stranger has harmed is over after this time.
const LEASE: Duration = Duration::from_millis(600);

const TRIES: usize = 20;

/// The stranger has no listener, so it borrows the address of a replica.
fn seat(id: &str, beside: &Seat) -> Seat {
    Seat {
        id: id.parse().unwrap(),
        ..beside.clone()
    }
}

/// With this hello, a connection that just ends says that the process `me` has ended.
async fn connect(me: &Seat, to: &Seat) -> Option<Connection> {
    let mesh = Mesh::builder("orders", me.clone()).no_proxies();
    let hello = mesh.build().unwrap().hello().clone();
    let socket = TcpStream::connect(&*to.address).await.unwrap();
    Some(hello.handshake_carrying(socket).await.ok()?.1)
}

fn best_answer(round: u64) -> Message {
    let standing = Standing {
        is_fit: true,
        priority: u64::MAX,
        ..Standing::default()
    };
    Message::Answer { round, standing }
}

/// `owned` has a bit for each share.
fn report(token: u64, at: u64, owned: u8) -> Message {
    let report = json!({"order": [token, 1_000], "at": at, "count": SHARES, "owned": [owned], "unfit": [], "is_able": true});
    Message::Report(from_value(report).unwrap())
}

fn order(token: u64, shares: u8) -> Message {
    let order =
        json!({"token": [token, 1_000], "count": SHARES, "hold": 2_000_000, "shares": [shares]});
    Message::Order(from_value(order).unwrap())
}

/// Follows the leader as the best replica of all, for this many heartbeats. Returns the last record, with its real version.
async fn follow(leader: &Seat, heartbeats: usize) -> Option<Arc<Entry<Seat>>> {
    let mut connection = connect(&seat(GUEST, leader), leader).await?;
    connection.send(Message::Hello).await.ok()?;
    let mut last = None;
    for _ in 0..heartbeats {
        let message = connection.next().await?.ok()?;
        let Message::Heartbeat {
            round,
            entry,
            is_over: false,
        } = message
        else {
            panic!("the leader counts on a stranger: {message:?}");
        };
        let record = &entry.record;
        assert!(!record.more.contains_key("words"), "{record:?}");
        assert!(!record.members.contains(&seat(GUEST, leader)), "{record:?}");
        connection.send(best_answer(round)).await.ok()?;
        connection.send(report(record.token, round, 0)).await.ok()?;
        last = Some(entry);
    }
    last
}

/// Each kind of message, as `me` would send it.
fn forgeries(me: &Seat, to: &Seat, real: &Entry<Seat>) -> Vec<Message> {
    let (token, round) = (real.record.token, 1 << 40);
    let heartbeat = |entry, is_over| Message::Heartbeat {
        round,
        entry: Arc::new(entry),
        is_over,
    };
    let own = |token, is_free| {
        let mut entry = real.clone();
        let record = &mut entry.record;
        (record.leader, record.members) = (Some(me.clone()), vec![to.clone()]);
        (record.token, record.is_free) = (token, is_free);
        entry
    };
    vec![
        Message::Hello,
        best_answer(round),
        Message::Heir(me.clone().into()),
        Message::Heir(to.clone().into()),
        report(token, round, 0xff),
        report(token, round + 1, 0),
        order(token, 0xff),
        order(token + 1, 0),
        heartbeat(real.clone(), true),
        heartbeat(real.clone(), false),
        heartbeat(own(token + 100, true), false),
        heartbeat(own(token + 200, false), true),
        heartbeat(own(token + 300, false), false),
        heartbeat(own(1 << 62, false), false),
    ]
}

/// Sends each forgery to each other replica, and closes the connection.
async fn forge(me: &Seat, seats: &[Seat]) -> Option<()> {
    let real = follow(&seats[0], 1).await?;
    for to in seats.iter().filter(|to| *to != me) {
        let mut connection = connect(me, to).await?;
        for message in forgeries(me, to, &real) {
            // A replica hangs up on all but guests.
            let _ = connection.send(message).await;
        }
        let _ = connection.close().await;
        while let Some(Ok(message)) = connection.next().await {
            let is_heartbeat = matches!(message, Message::Heartbeat { .. });
            assert!(
                is_heartbeat && me.id.as_str() == GUEST,
                "{me} has got {message:?}"
            );
        }
    }
    Some(())
}

/// Runs a replica of another register, whose record names these replicas as its members.
async fn lead_elsewhere(service: &Service, seats: &[Seat]) -> Option<()> {
    let token = follow(&seats[0], 1).await?.record.token + 1_000_000;
    let record = json!({
        "form": 1, "service": "orders", "free": true, "token": token, "number": 1, "members": seats,
        "promise": 500, "lifetime": 2_000, "words": format!("{token:x} 0 1234"),
    });
    Service::start(1, &record.to_string()).await.settle().await;
    service
        .log()
        .contains("has not read the same register")
        .then_some(())
}

/// Asserts that a stranger changes no token, no owner and no member. `acts` gets the replicas, with the leader first.
///
/// On a busy machine, a lease can lapse or a connection can time out without any stranger. So this has several tries.
async fn withstands(service: &Service, acts: impl AsyncFn(&[Seat]) -> Option<()>) {
    for _ in 0..TRIES {
        let before = service.settle().await;
        let acted = timeout(PATIENCE / 4, acts(&before.0)).await;
        sleep(LEASE).await;
        if service.settle().await == before && acted == Ok(Some(())) {
            return;
        }
        println!("another try, after {acted:?}");
    }
    panic!("the work was disturbed each time:\n{}", service.log());
}

async fn withstands_each_stranger(service: &Service) {
    // A real follower would be a member and the heir after ten heartbeats.
    withstands(service, async |seats| follow(&seats[0], 15).await.map(drop)).await;
    withstands(service, async |seats| {
        let own = [GUEST, PLAIN, KEYED].map(|id| seat(id, &seats[0]));
        for me in own.iter().chain(seats) {
            forge(me, seats).await?;
        }
        Some(())
    })
    .await;
    withstands(service, async |seats| lead_elsewhere(service, seats).await).await;
}

/// Connects guests to a replica until all places are taken, and some more.
async fn crowd(to: &Seat) -> Vec<Connection> {
    let mut crowd = Vec::new();
    for number in 0..PLACES + 20 {
        crowd.extend(connect(&seat(&format!("stranger.{number:08}"), to), to).await);
    }
    greet(&mut crowd).await;
    crowd
}

async fn greet(crowd: &mut [Connection]) {
    for connection in crowd {
        // The oldest ones have lost their places.
        let _ = connection.send(Message::Hello).await;
    }
}

#[tokio::test]
async fn no_stranger_disturbs_a_single_replica() {
    withstands_each_stranger(&Service::start(1, "").await).await;
}

#[tokio::test]
async fn no_stranger_disturbs_three_replicas_or_locks_out_a_fourth() {
    let mut service = Service::start(3, "").await;
    withstands_each_stranger(&service).await;
    withstands(&service, async |seats| {
        let crowd = crowd(&seats[0]).await;
        sleep(LEASE).await;
        (crowd.len() > PLACES).then_some(())
    })
    .await;

    let mut crowd = crowd(&service.settle().await.0[0]).await;
    service.add();
    let stay = async {
        loop {
            sleep(Duration::from_secs(3)).await;
            greet(&mut crowd).await;
        }
    };
    tokio::select! {
        _ = service.settle() => {}
        () = stay => {}
    }
}

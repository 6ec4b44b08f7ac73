//! A capture of all traffic between replicas, across changes of the leader.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::Value;
use streamraft::Register;
use streamraft::register::open;
use streamraft::register_election::{Record, ReplicaId};
use support::folder::Folder;
use support::postgres::Server;
use support::reserved_port::ReservedPort;
use support::{PATIENCE, until_async};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::address;
use crate::leaders::{Running, WORKS};

/// The bytes of each direction of each connection. `None`: it is still open.
type Capture = Arc<Mutex<Vec<Option<Vec<u8>>>>>;

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, capture: Capture) {
    let index = capture.lock().unwrap().len();
    capture.lock().unwrap().push(None);
    let mut bytes = Vec::new();
    while let Ok(count @ 1..) = from.read_buf(&mut bytes).await {
        let _ = to.write_all(&bytes[bytes.len() - count..]).await;
    }
    capture.lock().unwrap()[index] = Some(bytes);
}

/// Starts a replica that the others reach only through a proxy. Returns the proxy's address, too.
async fn start(register: &str, tls: Option<&Folder>, capture: Capture) -> (String, Running) {
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, port) = (proxy.local_addr().unwrap(), ReservedPort::new().unwrap());
    let mut variables = vec![
        ("ORDERS_ADDRESS", address.to_string()),
        ("ORDERS_LISTEN", port.address().to_string()),
    ];
    variables.extend(tls.map(|it| ("ORDERS_TLS_DIR", it.display().to_string())));
    tokio::spawn(async move {
        while let Ok((near, _)) = proxy.accept().await {
            if let Ok(far) = TcpStream::connect(port.address()).await {
                let (near, far) = (near.into_split(), far.into_split());
                tokio::spawn(forward(near.0, far.1, Arc::clone(&capture)));
                tokio::spawn(forward(far.0, near.1, Arc::clone(&capture)));
            }
        }
    });
    (
        address.to_string(),
        Running::with_variables(register, &variables),
    )
}

fn certificates() -> Folder {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let (key, folder) = (KeyPair::generate().unwrap(), Folder::new());
    let own = CertificateParams::new(["orders".to_owned()]).unwrap();
    let own = own.signed_by(&key, &authority).unwrap();
    fs::write(folder.join("ca.crt"), authority.pem()).unwrap();
    fs::write(folder.join("tls.crt"), own.pem()).unwrap();
    fs::write(folder.join("tls.key"), key.serialize_pem()).unwrap();
    folder
}

#[tokio::test]
async fn a_running_replica_uses_renewed_certificates() {
    let server = Server::require("");
    let (address, old, new) = (address(&server, "test"), certificates(), certificates());
    let start = |tls: &Folder| {
        Running::with_variables(&address, &[("ORDERS_TLS_DIR", tls.display().to_string())])
    };
    crate::leaders::prepare(&address).await;
    let leader = start(&old);
    leader.says(WORKS).await;
    let renew = |file| fs::copy(new.join(file), old.join(file)).unwrap();
    renew("tls.key");
    // The newcomer has another CA, so it connects only after the leader has loaded all three files.
    let _newcomer = start(&new);
    leader.says("still use the previous certificate").await;
    renew("tls.crt");
    renew("ca.crt");
    let register = open(&address, "orders").unwrap();
    until_async(PATIENCE, async || {
        let value = register.read().await.unwrap().unwrap().value;
        Record::<ReplicaId>::decode(&value).is_some_and(|it| it.members.len() == 1)
    })
    .await;
}

/// Runs three replicas, stops the leader, and kills the next one. Returns the traffic, the logs, and values of the register.
async fn run(address: &str, tls: Option<&Folder>) -> (Vec<Vec<u8>>, String, BTreeSet<Vec<u8>>) {
    let register = open(address, "orders").unwrap();
    let before = register.read().await.unwrap().map(|it| it.version);
    register.swap(before, Vec::new()).await.unwrap().unwrap();
    let (capture, values) = (Capture::default(), RefCell::new(BTreeSet::new()));
    let (mut running, mut ended) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        running.push(start(address, tls, Arc::clone(&capture)).await);
    }
    for signal in ["TERM", "KILL", "KILL"] {
        let leader = RefCell::new(None);
        until_async(PATIENCE, async || {
            let Ok(Some(found)) = register.read().await else {
                return false;
            };
            let record = Record::<ReplicaId>::decode(&found.value).unwrap();
            let Some(seat) = record.leader else {
                return false;
            };
            values.borrow_mut().insert(found.value);
            let works =
                |it: &(String, Running)| *it.0 == *seat.address && it.1.log().contains(WORKS);
            leader.replace(running.iter().position(works));
            leader.borrow().is_some() && record.members.len() + 1 == running.len()
        })
        .await;
        let (_, leader) = running.remove(leader.take().unwrap());
        leader.process.signal(signal);
        ended.push(leader);
    }
    let logs = ended.into_iter().map(|it| it.log()).collect();
    until_async(PATIENCE, async || !capture.lock().unwrap().contains(&None)).await;
    let streams = capture.lock().unwrap().drain(..).flatten().collect();
    (streams, logs, values.take())
}

#[tokio::test]
async fn the_traffic_shows_no_id_token_or_word_with_or_without_certificates() {
    let server = Server::require("");
    for tls in [None, Some(&certificates())] {
        let (streams, logs, values) = run(&address(&server, "test"), tls).await;
        let traffic = String::from_utf8_lossy(&streams.concat()).into_owned();
        assert!(traffic.len() > 5_000, "the heartbeats pass the proxies");
        for value in values {
            let record = Record::<ReplicaId>::decode(&value).unwrap();
            // With certificates, an id has no fingerprint.
            let id = record.leader.as_ref().unwrap().id.as_str();
            assert_eq!(id.len() == "orders-0.01234567".len(), tls.is_some(), "{id}");
            let seats = record.leader.iter().chain(&record.members);
            let token = record.token.to_string();
            for text in seats
                .flat_map(|it| it.id.as_str().split('.'))
                .chain([&*token])
            {
                assert!(!traffic.contains(text), "{text}");
            }
            let value: Value = serde_json::from_slice(&value).unwrap();
            let (_, words) = value["words"].as_str().unwrap().split_once(' ').unwrap();
            for shown in [&traffic, &logs, &format!("{record:?}")] {
                assert!(!words.split(' ').any(|it| shown.contains(it)), "{shown}");
            }
        }
        // No other encoding hides them either: after its first record, each side sends only encrypted ones.
        for stream in &streams {
            let (mut rest, mut kinds) = (&stream[..], &[0x16][..]);
            while let [kind, _, _, high, low, body @ ..] = rest {
                assert!(kinds.contains(kind), "{stream:x?}");
                let len = usize::from(u16::from_be_bytes([*high, *low]));
                (rest, kinds) = (body.get(len..).unwrap_or_default(), &[0x14, 0x17]);
            }
        }
    }
}

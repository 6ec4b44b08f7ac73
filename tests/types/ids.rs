//! An id of any type reads back equal from every store and transport, or is refused before it is stored or sent.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::future::poll_fn;
use std::hash::{Hash, Hasher};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::{FutureExt, SinkExt, StreamExt};
use serde::{Deserialize, Serialize};
use streamraft::codec::{Hello, MessageCodec};
use streamraft::raft::{DiskLog, LogStore};
use streamraft::store::{FileStore, MemoryStore, VoteStore};
use streamraft::transport::{Both, Mesh};
use streamraft::{
    Config, HardState, Membership, MembershipVersion, Message, MessageKind, TinyRaft, Witnessed,
};
use support::folder::{Folder, when_free};
use support::row::Row;
use support::seeds::seeds;
use support::traces::listen;
use tokio_util::codec::{Decoder, Encoder};
use tracing::Level;

use crate::values::Any;

/// An id whose type allows both usable and unusable values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Name {
    Plain(u8),
    Any(Box<Any>),
    Sparse {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        zone: Option<u8>,
    },
}

const PLAIN: Name = Name::Plain(1);
const UNUSABLE: Name = Name::Sparse { zone: None };

impl Eq for Name {}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        if self == other {
            return Ordering::Equal;
        }
        format!("{self:?}").cmp(&format!("{other:?}"))
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// How a store or transport has treated an id.
#[derive(Debug, PartialEq)]
enum Outcome {
    Works,
    Refused,
    Fault(&'static str),
}

fn refusal(error: impl Display) -> Outcome {
    let text = error.to_string();
    let blames_others = ["damaged", "corrupt", "delete", "address"].map(|it| text.contains(it));
    if text.contains("ids::Name`") && text.contains("use a") && blames_others == [false; 4] {
        Outcome::Refused
    } else {
        Outcome::Fault("a misleading error")
    }
}

fn works_if(is_equal: bool) -> Outcome {
    if is_equal {
        Outcome::Works
    } else {
        Outcome::Fault("accepted, but not read back")
    }
}

fn members(own: &Name, other: &Name) -> Arc<Membership<Name>> {
    Arc::new(Membership::initial([own.clone(), other.clone()]))
}

async fn vote_file(own: &Name, other: &Name) -> Outcome {
    let folder = Folder::new();
    let open = || FileStore::open(folder.join("vote"), own.clone(), "shop");
    let mut store = match open() {
        Ok((store, _)) => store,
        Err(error) => return refusal(error),
    };
    let state = HardState::new(1, None, members(own, other));
    let saved = poll_fn(|cx| Pin::new(&mut store).poll_save(cx, &state)).await;
    drop(store);
    let found = open().map(|(_, found)| found);
    match saved {
        Err(error) if matches!(found, Ok(None)) => refusal(error),
        _ => works_if(found.is_ok_and(|found| found == Some(state))),
    }
}

async fn disk_log(own: &Name, other: &Name) -> Outcome {
    let folder = Folder::new();
    let open = || when_free(|| DiskLog::open(&*folder, own, "shop"));
    let mut store = match open() {
        Ok(store) => store,
        Err(error) => return refusal(error),
    };
    let state = HardState::new(1, None, members(own, other));
    store.save(&state);
    let saved = poll_fn(|cx| store.poll_flush(cx)).await;
    drop(store);
    let found = open().map(|mut store| store.recovered().hard_state);
    match saved {
        Err(error) if matches!(found, Ok(None)) => refusal(error),
        _ => works_if(found.is_ok_and(|found| found == Some(state))),
    }
}

fn codec(message: &Message<Name>) -> Outcome {
    let (mut codec, mut bytes) = (MessageCodec::new(), BytesMut::new());
    match codec.encode(message.clone(), &mut bytes) {
        Ok(()) => works_if(codec.decode(&mut bytes).ok().flatten().as_ref() == Some(message)),
        Err(error) => refusal(error),
    }
}

async fn handshake(id: &Name) -> Outcome {
    let (a, b) = tokio::io::duplex(4_096);
    let hellos = [id.clone(), PLAIN].map(|id| Hello::new("shop", id));
    match tokio::join!(hellos[0].handshake(a), hellos[1].handshake(b)) {
        (Err(error), _) => refusal(error),
        (_, seen) => works_if(seen.is_ok_and(|(seen, _)| seen == *id)),
    }
}

/// A mesh must accept the same ids as the handshake, whichever way it learns of them.
fn mesh(id: &Name) -> [Outcome; 5] {
    let built = |mesh: Result<Mesh<Name>, _>| mesh.map_or_else(refusal, |_| Outcome::Works);
    let plain = || Mesh::builder("shop", PLAIN);
    let added = |add: fn(&mut Mesh<Name>, Name)| {
        let (log, _listening) = listen(Level::WARN);
        let mut mesh = plain()
            .build_over(
                futures::stream::pending::<std::io::Result<Dial>>(),
                |_| -> Dial { std::future::pending() },
            )
            .unwrap();
        add(&mut mesh, id.clone());
        assert!(mesh.next().now_or_never().is_none());
        match mesh.peers().count() {
            0 => refusal(log.lines().concat()),
            _ => Outcome::Works,
        }
    };
    [
        built(Mesh::builder("shop", id.clone()).build()),
        built(plain().peer(id.clone(), ADDRESS).build()),
        added(|mesh, id| mesh.insert_peer(id, ADDRESS)),
        added(|mesh, id| mesh.set_peers([(id, ADDRESS)])),
        added(|mesh, id| mesh.handle().insert_peer(id, ADDRESS)),
    ]
}

/// Nothing connects to this address: a mesh is either not polled, or its dials never complete.
const ADDRESS: &str = "127.0.0.1:1";

type Dial = std::future::Pending<std::io::Result<tokio::io::DuplexStream>>;

fn message(kind: MessageKind<Name>) -> Message<Name> {
    Message::new(1, MembershipVersion::new(0, 1), kind)
}

#[tokio::test]
async fn an_id_of_any_type_reads_back_equal_or_is_refused() {
    let mut usable = [0; 2];
    for seed in seeds(2) {
        let mut faults = BTreeMap::<_, Vec<_>>::new();
        for position in 0..Any::TYPES {
            let (name, value) = Any::one(seed, position);
            let id = Name::Any(Box::new(value));
            let bytes = postcard::to_vec(&(&id, u64::MAX)).unwrap_or_default();
            // A hello holds only 1 KiB, so a long id is refused for another reason.
            if bytes.len() > 200 {
                continue;
            }
            let is_usable = postcard::from_bytes(&bytes) == Ok((id.clone(), u64::MAX));
            usable[usize::from(is_usable)] += 1;
            let (granted, leader) = (false, Some(id.clone()));
            let mut outcomes = vec![
                ("own vote file", vote_file(&id, &PLAIN).await),
                ("peer's vote file", vote_file(&PLAIN, &id).await),
                ("own log", disk_log(&id, &PLAIN).await),
                ("peer's log", disk_log(&PLAIN, &id).await),
                (
                    "membership",
                    codec(&message(MessageKind::TimeoutNow).with_membership(members(&PLAIN, &id))),
                ),
                (
                    "leader",
                    codec(&message(MessageKind::VoteResponse { granted, leader })),
                ),
                ("handshake", handshake(&id).await),
            ];
            outcomes.extend(mesh(&id).map(|outcome| ("mesh", outcome)));
            for (place, outcome) in outcomes {
                let fault = match outcome {
                    Outcome::Works if !is_usable => "accepted",
                    Outcome::Refused if is_usable => "refused",
                    Outcome::Fault(fault) => fault,
                    _ => continue,
                };
                faults.entry((place, fault)).or_default().push(name);
            }
        }
        assert!(faults.is_empty(), "{faults:?}");
    }
    assert!(usable.iter().all(|count| *count > 0), "{usable:?}");
}

#[tokio::test]
async fn a_node_that_is_asked_to_add_an_unusable_id_stops_and_restarts() {
    let folder = Folder::new();
    let start = || {
        let (store, saved) = FileStore::open(folder.join("vote"), PLAIN, "shop").unwrap();
        let config = Config::with_id(PLAIN, [PLAIN]).unwrap().cluster("shop");
        TinyRaft::new(config.restore(saved)).unwrap().durable(store)
    };
    let mut node = start();
    while !node.is_leader() {
        node.next().await.unwrap().unwrap();
    }
    let grow = streamraft::Command::SetNodes(vec![PLAIN, UNUSABLE]);
    node.send(grow.into()).await.unwrap();
    let error = loop {
        match node.next().await.unwrap() {
            Ok(streamraft::MsgRouter::ToNode(..)) => panic!("the id was sent"),
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert_eq!(refusal(error), Outcome::Refused);
    drop(node);
    start().next().await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_witness_writes_no_unusable_id_into_its_register() {
    for (witness, is_usable) in [(Name::Plain(9), true), (UNUSABLE, false)] {
        let (log, _listening) = listen(Level::WARN);
        let config = Config::with_id(PLAIN, [PLAIN]).unwrap().witness(witness);
        let inbox = futures::stream::pending::<Result<(Name, Message<Name>), Infallible>>();
        let row = Row::new(Vec::new());
        let nobody = Both::new(inbox, futures::sink::drain::<(Name, Message<Name>)>());
        let transport = Witnessed::new(nobody, &config, row.clone());
        let node = TinyRaft::new(config.restore(None)).unwrap();
        let node = node.durable(MemoryStore::new()).over(transport);
        let _ = tokio::time::timeout(Duration::from_secs(10), node.count()).await;
        let is_written = row.0.lock().unwrap().iter().any(|value| !value.is_empty());
        let is_refused = log.count("ids::Name`") > 0;
        assert_eq!(
            (is_written, is_refused),
            (is_usable, !is_usable),
            "{:?}",
            log.lines()
        );
    }
}

//! Nodes store data in the same format as earlier releases, and can open the data of earlier releases.

mod conversation;
#[path = "../../../src/encoding/test_values/mod.rs"]
pub(crate) mod values;
mod wire;

use std::convert::Infallible;
use std::fs;
use std::future::poll_fn;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use futures::{Sink, SinkExt, Stream, StreamExt};
use serde_json::Value;
use streamraft::codec::MessageCodec;
use streamraft::raft::{
    Batch, ClientError, DiskLog, DiskLogError, LogStore, Recovered, Session, SessionError,
    SessionLimits, Sessions, Snapshot,
};
use streamraft::store::{FileStore, VoteStore};
use streamraft::transport::{Both, Mesh};
use streamraft::{
    ClusterTag, Config, Election, HardState, Inbound, LogPosition, Membership, MembershipVersion,
    Message, MessageKind, MsgRouter, NodeId, TinyRaft, Witnessed,
};
use support::folder::Folder;
use support::releases;
use support::row::Row;
use support::sample::{assert_sample, sample};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::codec::Decoder;
use tracing::Level;

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// A state with a value in each of its fields.
fn full_state() -> HardState {
    serde_json::from_slice(&sample("store/hard_state.json")).unwrap()
}

/// A store of your own may save the state by any of serde's formats. So the names of its fields never change, either.
#[test]
fn a_saved_state_keeps_the_names_of_its_fields() {
    let json: Value = serde_json::from_slice(&sample("store/hard_state.json")).unwrap();
    assert_eq!(serde_json::to_value(full_state()).unwrap(), json);
}

#[tokio::test]
async fn a_vote_file_keeps_its_format() {
    let folder = Folder::new();
    let path = folder.join("a.vote");
    let (mut store, _) = FileStore::open(&path, id("a"), "orders").unwrap();
    let state = full_state();
    poll_fn(|cx| Pin::new(&mut store).poll_save(cx, &state))
        .await
        .unwrap();
    drop(store);
    assert_sample("store/vote.hex", &fs::read(&path).unwrap());
    let (_, saved) = FileStore::open(&path, id("a"), "orders").unwrap();
    assert_eq!(saved, Some(state));
}

#[test]
fn stored_sessions_keep_their_format() {
    let limits = SessionLimits::default().sessions(7).answers(5);
    let mut sessions = Sessions::new(limits);
    let mut session = Session::new(3);
    let requests = ["x", "yy"].map(|data| session.request(data));
    let proposals = requests.each_ref().map(Bytes::from);
    let log = [Session::open(), Session::open()]
        .into_iter()
        .chain(proposals);
    for entry in Batch::of_proposals(2, 1, log).unwrap().entries() {
        sessions.apply(&entry, |data| data).unwrap();
    }
    assert_sample("store/sessions.hex", &sessions.encode());
    let stored = Sessions::decode(limits, &sample("store/sessions.hex")).unwrap();
    assert_eq!(stored, sessions);
    assert_eq!(stored.answer(&requests[1]).unwrap(), "yy");
}

/// Clients in other processes may be older or newer than the nodes.
#[test]
fn answers_for_remote_clients_keep_their_format() {
    let errors = [
        ClientError::NotLeader { leader: None },
        ClientError::Transferring { to: id("b") },
        ClientError::TooLarge { len: 300, max: 200 },
        ClientError::Busy,
        ClientError::OutOfIndices,
        ClientError::Unknown {
            leader: Some(id("b")),
        },
        ClientError::NotApplied,
        ClientError::AheadOfLog { applied: 7 },
        ClientError::Stopped,
        ClientError::Session(SessionError::Expired),
        ClientError::Session(SessionError::Settled),
        ClientError::Session(SessionError::NotRun),
        ClientError::Session(SessionError::Invalid("x".to_owned())),
    ];
    let answers = errors.into_iter().map(Err);
    let answers: Vec<Result<Bytes, ClientError>> =
        answers.chain([Ok(Bytes::from("yes"))]).collect();
    let bytes = postcard::to_vec(&answers).unwrap();
    assert_sample("payloads/client_answers.hex", &bytes);
}

type Item = Result<(NodeId, Message), Infallible>;

/// Node a's access to its witness, whose register is this row.
fn witnessed(row: &Row) -> Witnessed<impl Stream<Item = Item> + Sink<(NodeId, Message)> + Unpin> {
    let config = Config::new("a", ["a", "b"]).unwrap();
    let config = config.cluster("demo").witness(id("witness"));
    let nobody = Both::new(futures::stream::pending::<Item>(), futures::sink::drain());
    Witnessed::new(nobody, &config, row.clone())
}

/// The witness reads its register, promises the leader its vote, and writes that.
#[tokio::test(start_paused = true)]
async fn the_register_of_a_witness_keeps_its_format() {
    let row = Row::new(sample("store/register.hex"));
    let mut witnessed = witnessed(&row);
    let heartbeat = MessageKind::Heartbeat {
        round: 1,
        succession: None,
        lease_ms: 700,
    };
    let term = 920_524_161_137;
    let heartbeat = Message::new(term, MembershipVersion::new(term, 3), heartbeat)
        .with_cluster(ClusterTag::new("demo"))
        .with_origin(4_066_131_939, 762_648_623);
    let sent = witnessed.send((id("witness"), heartbeat)).await;
    assert!(sent.is_ok());
    let answer = timeout(Duration::from_secs(60), witnessed.next()).await;
    let written = row.0.lock().unwrap().clone();
    assert_eq!(written.len(), 2, "{answer:?}");
    assert_sample("store/register_promised.hex", &written[1]);
}

/// An operator may delete data that is called damaged, although it is only newer.
#[tokio::test(start_paused = true)]
async fn data_of_a_newer_release_is_never_called_damaged() {
    let mut newer = sample("store/register.hex");
    newer[0] = 2;
    let (log, _listening) = support::traces::listen(Level::WARN);
    let row = Row::new(newer.clone());
    let _ = timeout(Duration::from_secs(1), witnessed(&row).next()).await;
    assert_eq!(
        log.count("a newer release wrote the register in format version 2"),
        1
    );
    assert_eq!(*row.0.lock().unwrap(), [newer], "it stays");

    // The database has a version of its own, in two places.
    let folder = unpacked("3335a9c");
    let path = folder.join("kv-1/log");
    let mut database = fs::read(&path).unwrap();
    (database[64], database[192]) = (4, 4);
    fs::write(&path, database).unwrap();
    let error = DiskLog::open(folder.join("kv-1"), &1_u64, "kv").unwrap_err();
    assert!(
        matches!(error, DiskLogError::Version { found: 4, .. }),
        "{error}"
    );
    assert!(
        error.to_string().contains("a newer release wrote the"),
        "{error}"
    );
}

/// Data that programs of this commit have stored.
fn unpacked(commit: &str) -> Folder {
    let folder = Folder::new();
    support::sample::unpack(commit, &folder);
    folder
}

/// Opens the log of a node and reads all of it: what it recovers, the number of entries, and the snapshot.
async fn read_log(folder: &Path, node: u64) -> (Recovered<u64>, usize, Vec<u8>) {
    let mut log = DiskLog::open(folder.join(format!("kv-{node}")), &node, "kv").unwrap();
    let recovered = log.recovered();
    let (mut entries, mut next) = (0, recovered.purged.index + 1);
    while next <= recovered.last {
        let batch = poll_fn(|cx| log.poll_read(cx, next, 1_000)).await.unwrap();
        next = batch.last() + 1;
        entries += batch.len();
    }
    let mut snapshot = Vec::new();
    loop {
        let offset = snapshot.len() as u64;
        let part = poll_fn(|cx| log.poll_read_snapshot(cx, offset, 1_000)).await;
        let part = part.unwrap();
        if part.is_empty() {
            break;
        }
        snapshot.extend(part);
    }
    (recovered, entries, snapshot)
}

/// The folders of today's format hold a database, a journal with entries, a count of flushes and a snapshot. Those of 0f01ebe have
/// no journal, and their hard states have an earlier form.
#[tokio::test]
async fn stored_logs_open_whole() {
    let (log, _listening) = support::traces::listen(Level::INFO);
    let terms = [920_576_148_922, 920_524_153_044, 1];
    let cases = [
        ("591148c", terms[0], [0, 1, 0], 40, (2_563, 0x365e_5db2)),
        ("3335a9c", terms[1], [0, 1, 0], 12, (2_107, 0x6a92_f5e7)),
        ("0f01ebe", terms[2], [0, 1, 0], 0, (2_563, 0xbd02_6ade)),
    ];
    for (commit, term, campaigns, purged, (len, checksum)) in cases {
        let folder = unpacked(commit);
        let at = |index| LogPosition::new(if index == 0 { 0 } else { term }, index);
        // The second time, the log has today's format.
        for node in [1, 2, 3, 1, 2, 3] {
            let (recovered, entries, snapshot) = read_log(&folder, node).await;
            let hard_state = recovered.hard_state.unwrap();
            let campaigns = campaigns[usize::try_from(node).unwrap() - 1];
            assert_eq!(hard_state.term(), term + campaigns);
            assert_eq!(hard_state.membership().voters, [1, 2, 3]);
            assert_eq!((recovered.purged, recovered.last), (at(purged), 62));
            assert_eq!(recovered.terms, [at(purged + 1)]);
            assert_eq!(entries as u64, 62 - purged);
            assert_eq!(
                recovered.snapshot,
                Some(Snapshot::new(at(40), len, checksum))
            );
            assert_eq!(snapshot.len() as u64, len);
            assert_eq!(crc32fast::hash(&snapshot), checksum);
        }
    }
    assert_eq!(log.count("upgraded the log"), 3);
}

/// The switch to rules 1 is an entry of its own, and the snapshot has the newer form of sessions.
#[tokio::test]
async fn a_stored_log_under_rules_1_opens_whole() {
    for commit in releases::since("aa73668") {
        log_under_rules_1_opens_whole(&commit).await;
    }
}

/// The term and the checksum that the release has put into the name of its snapshot, `snapshot-TERM-42-CHECKSUM`.
fn term_and_checksum(node: &Path) -> (u64, u32) {
    let parse = |file: fs::DirEntry| {
        let name = file.file_name().into_string().ok()?;
        let (term, checksum) = name.strip_prefix("snapshot-")?.split_once("-42-")?;
        Some((term.parse().ok()?, u32::from_str_radix(checksum, 16).ok()?))
    };
    let mut files = fs::read_dir(node).unwrap().flatten();
    files.find_map(parse).expect("a snapshot at index 42")
}

async fn log_under_rules_1_opens_whole(commit: &str) {
    let folder = unpacked(commit);
    let (term, checksum) = term_and_checksum(&folder.join("kv-1"));
    let at = |index| LogPosition::new(term, index);
    for node in [1, 2, 3] {
        let (recovered, entries, snapshot) = read_log(&folder, node).await;
        assert_eq!(recovered.hard_state.unwrap().membership().voters, [1, 2, 3]);
        // The nodes of one sample did not all stop at the same entry.
        let (last, count) = match (commit, node) {
            ("d15a140", 2 | 3) => (64, 22),
            _ => (63, 21),
        };
        assert_eq!(
            (recovered.purged, recovered.last, entries),
            (at(42), last, count)
        );
        assert_eq!(
            recovered.snapshot,
            Some(Snapshot::new(at(42), 2_918, checksum))
        );
        assert_eq!(crc32fast::hash(&snapshot), checksum);
    }
}

/// The example would also answer if only two of its three logs were whole.
#[tokio::test]
async fn each_stored_log_of_the_example_settings_opens_whole() {
    let folders = Vec::from_iter(
        releases::since("591148c")
            .into_iter()
            .map(|it| (unpacked(&it), it)),
    );
    let logs = |folder| ["a", "b", "c"].map(|name| (folder, name));
    for ((folder, commit), name) in folders.iter().flat_map(logs) {
        let path = folder.join(format!("settings/{name}.node"));
        let mut log = DiskLog::open(path, &id(name), "settings").unwrap();
        let recovered = log.recovered();
        let hard_state = recovered.hard_state.unwrap();
        assert_eq!(hard_state.membership().voters, ["a", "b", "c"].map(id));
        let batch = poll_fn(|cx| log.poll_read(cx, 1, 100_000)).await.unwrap();
        // The leader's first entry, a session, and eight settings. One follower was stopped before it had the last one.
        let expected = match (commit.as_str(), name) {
            ("d15a140", "b") => (9, 9),
            _ => (10, 10),
        };
        assert_eq!((recovered.last, batch.len()), expected);
    }
}

/// The format of commit 0f01ebe has no disks and no cluster ids. Its version numbers are the same as today's.
#[tokio::test(start_paused = true)]
async fn the_votes_of_0f01ebe_open_and_go_on() {
    let folder = unpacked("0f01ebe");
    let path = |name: &str| folder.join(format!("node/{name}.vote"));
    let (log, _listening) = support::traces::listen(Level::INFO);
    let mut nodes = Vec::new();
    for (name, voted_for) in [("a", "a"), ("b", "b"), ("c", "a")] {
        let (_, saved) = FileStore::open(path(name), id(name), "").unwrap();
        let state = saved.unwrap();
        assert_eq!((state.term(), state.voted_for()), (1, Some(&id(voted_for))));
        assert_eq!(state.membership().voters, ["a", "b", "c"].map(id));

        // The second time, the file has today's format. A node can continue with it: its first state is saved.
        let (store, saved) = FileStore::open(path(name), id(name), "").unwrap();
        assert_eq!(saved, Some(state));
        // This format never compared the configured list, so a different list requests no change.
        let config = Config::new(name, ["a", "b", "c", "d"]).unwrap();
        let node = TinyRaft::new(config.clone().restore(saved)).unwrap();
        let mut node = node.durable(store);
        assert!(node.next().await.unwrap().is_ok());
        drop(node);
        let (_, saved) = FileStore::open(path(name), id(name), "").unwrap();
        nodes.push(Election::new(config.restore(saved), Instant::now()).unwrap());
    }
    assert_eq!(log.count("upgraded the vote file"), 3);
    let membership = elect(&mut nodes);
    for nodes in [&membership.voters, &membership.target] {
        assert_eq!(*nodes, ["a", "b", "c"].map(id));
    }
    assert!(membership.cluster_id != 0 && membership.disks.iter().all(|disk| *disk != 0));
    assert_eq!(membership.disks.len(), 3);
}

/// Lets the nodes talk until one leads and has listed the disks of all voters. Returns its membership.
fn elect(nodes: &mut [Election]) -> Arc<Membership<NodeId>> {
    let mut now = Instant::now();
    for _ in 0..1_000 {
        loop {
            let sent = nodes.iter_mut().find_map(|node| {
                let from = node.node_id().clone();
                let mut outputs = std::iter::from_fn(|| node.poll_output());
                outputs.find_map(|output| match output {
                    MsgRouter::ToNode(to, message) => Some((to, from.clone(), message)),
                    _ => None,
                })
            });
            let Some((to, from, message)) = sent else {
                break;
            };
            let receiver = nodes.iter_mut().find(|node| *node.node_id() == to);
            let input = Inbound::FromNode(from, message);
            receiver.unwrap().handle(now, input).unwrap();
        }
        let leader = nodes.iter().find(|node| node.state().is_leader_at(now));
        let membership = leader.map(|leader| leader.state().hard_state().membership());
        if let Some(membership) = membership.filter(|membership| !membership.disks.is_empty()) {
            return Arc::clone(membership);
        }
        let next = nodes.iter().filter_map(Election::poll_timeout).min();
        now = now.max(next.unwrap());
        nodes.iter_mut().for_each(|node| node.handle_timeout(now));
    }
    panic!("no leader has listed the disks: {nodes:#?}");
}

/// The test replays a connection of commit 3335a9c, in both directions.
#[tokio::test]
async fn a_mesh_understands_the_first_release_and_speaks_as_it_did() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mesh = Mesh::builder("orders", id("a"))
        .peer(id("b"), listener.local_addr().unwrap())
        .service("http://a.orders:80")
        .max_frame_len(70_000);
    let mut mesh = mesh.build().unwrap();
    let heartbeat = sample("wire/heartbeat.hex");
    let message: Message = MessageCodec::new()
        .decode(&mut BytesMut::from(&heartbeat[..]))
        .unwrap()
        .unwrap();
    mesh.send((id("b"), message.clone())).await.unwrap();
    let peer = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        let hello = support::sample::without_process(frame(&mut socket).await);
        assert_sample("payloads/hello_of_a_mesh.hex", &hello);
        let mut hello = sample("wire/hello.hex");
        *hello.last_mut().unwrap() = b'b'; // the id
        socket.write_all(&hello).await.unwrap();
        assert_eq!(frame(&mut socket).await, heartbeat);
        socket.write_all(&heartbeat).await.unwrap();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = peer => {}
        item = mesh.next() => assert_eq!(item.unwrap().unwrap(), (id("b"), message)),
    }
}

/// The next frame, with its length.
async fn frame(socket: &mut TcpStream) -> Vec<u8> {
    let len = socket.read_u32().await.unwrap();
    let mut body = vec![0; len as usize];
    socket.read_exact(&mut body).await.unwrap();
    [&len.to_be_bytes()[..], &body].concat()
}

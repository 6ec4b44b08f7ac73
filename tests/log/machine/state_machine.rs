//! A state that the log keeps equal on all nodes, and its clients in other processes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use streamraft::raft::{
    Client, ClientError, LeaderFinder, LogLimits, LogStoreError, Session, SessionError, Sessions,
};
use support::sample::{assert_sample, sample};
use tokio::sync::watch;

use crate::ms;
use crate::node::Group;

type Log = Vec<String>;

/// Appends the command. The answer is its place.
fn append(log: &mut Log, command: &[u8]) -> String {
    log.push(String::from_utf8_lossy(command).into_owned());
    log.len().to_string()
}

/// Gives a new state machine to a node.
fn start(group: &mut Group, id: u64) -> watch::Receiver<Log> {
    let node = group.nodes.get_mut(&id).unwrap();
    let (log, applying) = node.state_machine(Log::new(), append);
    tokio::spawn(applying);
    log
}

#[tokio::test(start_paused = true)]
async fn a_remote_client_runs_each_command_once_although_answers_and_the_leader_are_lost() {
    let mut group = Group::new(3, LogLimits::default());
    let logs = [1, 2, 3].map(|id| (id, start(&mut group, id)));
    let logs = BTreeMap::from(logs);
    let clients: BTreeMap<u64, Client<u64>> = [1, 2, 3]
        .map(|id| (id, group.client(id)))
        .into_iter()
        .collect();
    let requests = Cell::new(0);
    let exchange = async |id, request: Bytes| {
        let read = |place: &[u8]| {
            let place: usize = String::from_utf8_lossy(place).parse().unwrap();
            logs[&id].borrow()[place].clone()
        };
        let answer = clients[&id].serve(request, read).await;
        requests.set(requests.get() + 1);
        if requests.get() % 5 == 0 {
            return Err(io::Error::from(io::ErrorKind::ConnectionReset));
        }
        Ok(answer)
    };
    let mut leader = LeaderFinder::new([3, 2, 1]).unwrap();
    let mut session = group.until(leader.session(exchange)).await.unwrap();
    for place in 1..=40 {
        if place == 20 {
            group.nodes.remove(leader.target());
        }
        let request = session.request(format!("command {place}"));
        let answer = group.until(leader.run(&request, exchange)).await;
        assert_eq!(answer, Ok(place.to_string().into()));
        let read = leader.read((place - 1).to_string(), exchange);
        let read = group.until(read).await;
        assert_eq!(read, Ok(format!("command {place}").into()));
    }
    assert!(requests.get() > 100, "some were repeated");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_request_of_a_remote_client_is_refused_and_not_proposed() {
    let mut group = Group::new(1, LogLimits::default());
    let log = start(&mut group, 1);
    group.run(ms(200)).await;
    let (client, last) = (group.client(1), group.nodes[&1].log().last());
    let truncated = Bytes::from(&Session::new(7).request("")).slice(..20);
    for request in [
        &b""[..],
        b"x",
        &[0xf8, 1],
        &[0xf9; 25],
        &[0xfa; 3],
        &truncated,
    ] {
        let answer = client.serve(request.to_vec(), |_| "");
        let answer = group.until(answer).await;
        let answer: Result<Bytes, ClientError<u64>> = postcard::from_bytes(&answer).unwrap();
        let is_refused = matches!(answer, Err(ClientError::Session(SessionError::Invalid(_))));
        assert!(is_refused, "{request:?}: {answer:?}");
    }
    assert_eq!(group.nodes[&1].log().last(), last);
    let stranger = Session::new(7).request("x");
    let answer = group.until(client.run(&stranger)).await;
    assert_eq!(answer, Err(ClientError::Session(SessionError::Expired)));
    assert!(log.borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_state_machine_makes_snapshots_and_restores_its_state_and_sessions() {
    let mut group = Group::new(1, LogLimits::default().trailing(0).cache(0));
    let log = start(&mut group, 1);
    group.run(ms(200)).await;
    let client = group.client(1);
    let mut session = group.until(client.session()).await.unwrap();
    let requests: Vec<_> = (0..50)
        .map(|_| session.request("x".repeat(50_000)))
        .collect();
    for request in &requests {
        group.until(client.run(request)).await.unwrap();
    }
    group.run(ms(1_000)).await;
    let core = group.nodes[&1].log();
    assert!(core.snapshot().is_some() && core.purged().index > 20);

    let restored = start(&mut group, 1);
    let answer = group.until(client.run(&requests[3])).await;
    assert_eq!(answer, Ok("4".into()), "it does not run again");
    assert_eq!(restored.borrow().len(), 50);
    assert!(*restored.borrow() == *log.borrow());
}

/// A node of a later release must read what this one has stored.
#[tokio::test(start_paused = true)]
async fn the_snapshots_of_a_state_machine_keep_their_format() {
    let state = (vec!["one", "two"], Sessions::default().encode());
    let snapshot = postcard::serialize_with_flavor(&state, vec![1]).unwrap();
    assert_sample("store/state_machine.hex", &snapshot);

    let mut group = Group::new(1, LogLimits::default().trailing(0).cache(0));
    group.run(ms(200)).await;
    let client = group.client(1);
    let index = group.until(client.propose(Session::open())).await.unwrap();
    let compacted = client.compact(index, sample("store/state_machine.hex"));
    assert_eq!(group.until(compacted).await, Ok(()));
    let log = start(&mut group, 1);
    assert_eq!(group.until(client.read()).await, Ok(index));
    assert_eq!(*log.borrow(), ["one", "two"]);

    // The next format.
    group.until(client.propose(Session::open())).await.unwrap();
    let newer = client.compact(index + 1, vec![2, 0]);
    assert_eq!(group.until(newer).await, Ok(()));
    let _log = start(&mut group, 1);
    group.run(ms(100)).await;
    assert_failed(&group, "a newer release");
}

fn assert_failed(group: &Group, reason: &str) {
    assert_eq!(group.ended, [1]);
    let [(1, LogStoreError::NotApplied(cause))] = &group.failures[..] else {
        panic!("{:?}", group.failures);
    };
    assert!(cause.to_string().contains(reason), "{cause}");
}

/// Proposals that no release creates.
const STRAY: [&[u8]; 7] = [
    b"",
    b"x = 1",
    &[0xf7],
    &[0xf8, 1],
    &[0xf9; 25],
    &[0xfa; 3],
    &[0xfc],
];

/// Proposals that a newer release may create, and what the error says about them.
const NEWER: [(&[u8], &str); 3] = [
    (&[0xfb], "first byte 0xfb"),
    (&[0xff, 1], "first byte 0xff"),
    (&[0xfc, 1, 0, 0, 0, 0, 0, 0, 0], "rules 1"),
];

#[tokio::test(start_paused = true)]
async fn a_proposal_without_a_session_does_not_enter_the_log_of_a_state_machine() {
    let mut group = Group::new(1, LogLimits::default());
    let client = group.client(1);
    let log = start(&mut group, 1);
    group.run(ms(200)).await;
    let last = group.nodes[&1].log().last();
    for proposal in STRAY.into_iter().chain(NEWER.map(|(it, _)| it)) {
        for client in [client.clone(), client.bulk()] {
            let error = group.until(client.propose(proposal)).await.unwrap_err();
            assert!(error.to_string().contains("Session::request"), "{error}");
        }
    }
    assert_eq!(group.nodes[&1].log().last(), last);

    let mut session = group.until(client.session()).await.unwrap();
    let request = session.request("x = 1");
    group.until(client.propose(&request)).await.unwrap();
    group.until(client.propose(session.close())).await.unwrap();
    assert_eq!(*log.borrow(), ["x = 1"]);

    drop(group.nodes.get_mut(&1).unwrap().applied(0));
    group.until(client.propose("x = 1")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stored_proposals_without_a_session_are_skipped_with_a_warning() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = Group::new(1, LogLimits::default());
    group.run(ms(200)).await;
    let client = group.client(1);
    let mut session = group.until(client.session()).await.unwrap();
    for proposal in STRAY {
        group.until(client.propose(proposal)).await.unwrap();
        let request = session.request("kept");
        group.until(client.propose(&request)).await.unwrap();
    }
    let log = start(&mut group, 1);
    group.until(client.read()).await.unwrap();
    assert_eq!(*log.borrow(), ["kept"; STRAY.len()]);
    assert_eq!(traced.count("skipped"), STRAY.len());
}

#[tokio::test(start_paused = true)]
async fn a_node_ends_if_its_log_is_no_longer_applied() {
    for (proposal, reason) in NEWER {
        let mut group = Group::new(1, LogLimits::default());
        group.run(ms(200)).await;
        let client = group.client(1);
        group.until(client.propose(proposal)).await.unwrap();
        let _log = start(&mut group, 1);
        group.run(ms(100)).await;
        assert_failed(&group, reason);
        assert_eq!(client.read().await, Err(ClientError::Stopped));
    }

    // The future was dropped.
    let mut group = Group::new(1, LogLimits::default());
    let node = group.nodes.get_mut(&1).unwrap();
    drop(node.state_machine(Log::new(), append));
    group.run(ms(200)).await;
    assert_failed(&group, "dropped");
}

/// A snapshot that cannot be restored once replaced the log, and the next start failed.
#[tokio::test(start_paused = true)]
async fn a_state_that_no_snapshot_can_restore_loses_nothing() {
    #[derive(Default, Serialize, Deserialize)]
    struct Owned {
        #[serde(skip_serializing_if = "String::is_empty")]
        owner: String,
        commands: u64,
    }
    let run = |state: &mut Owned, _: &[u8]| {
        state.owner.clear();
        state.commands += 1;
        ""
    };
    let limits = LogLimits::default().trailing(0).cache(0);
    let mut group = Group::new(1, limits);
    let node = group.nodes.get_mut(&1).unwrap();
    tokio::spawn(node.state_machine(Owned::default(), run).1);
    group.run(ms(200)).await;
    assert_failed(&group, "serde has skipped the field `owner`");

    // Only a later state has the fault.
    let mut group = Group::new(1, limits);
    let node = group.nodes.get_mut(&1).unwrap();
    let state = || Owned {
        owner: "nobody".to_owned(),
        commands: 0,
    };
    tokio::spawn(node.state_machine(state(), run).1);
    group.run(ms(200)).await;
    let client = group.client(1);
    let mut session = group.until(client.session()).await.unwrap();
    for _ in 0..5 {
        let request = session.request("x".repeat(600_000));
        group.until(client.run(&request)).await.unwrap();
    }
    let node = group.nodes.get_mut(&1).unwrap();
    let (restored, applying) = node.state_machine(state(), run);
    tokio::spawn(applying);
    group.until(client.read()).await.unwrap();
    assert_eq!(restored.borrow().commands, 5);
}

/// Without a refusal, clients would retry these commands forever. Only an answer to them frees the place of the other
/// commands.
#[tokio::test(start_paused = true)]
async fn commands_beyond_the_limits_of_their_session_are_refused() {
    let mut group = Group::new(1, LogLimits::default());
    let node = group.nodes.get_mut(&1).unwrap();
    let (count, applying) = node.state_machine(0, |count: &mut usize, _| {
        *count += 1;
        "a long answer".repeat(100)
    });
    tokio::spawn(applying);
    group.run(ms(100)).await;
    let client = group.client(1);
    let exchange = async |_, request: Bytes| Ok(client.serve(request, |_| "").await);
    let mut leader = LeaderFinder::new([1]).unwrap();
    let mut session = group.until(leader.session(exchange)).await.unwrap();
    let requests: Vec<_> = (0..100).map(|_| session.request("")).collect();
    let commands = requests.iter().map(|request| {
        let mut leader = leader.clone();
        async move { leader.run(request, exchange).await }
    });
    let answers = group.until(futures::future::join_all(commands)).await;
    let refused = ClientError::Session(SessionError::NotRun);
    let run = answers.iter().filter(|answer| answer.is_ok()).count();
    let is_known =
        |answer: &Result<Bytes, _>| answer.as_ref().err().is_none_or(|it| *it == refused);
    assert!(
        answers.iter().all(is_known) && (1..100).contains(&run),
        "{answers:?}"
    );
    assert_eq!(*count.borrow(), run);

    drop(requests);
    let request = session.request("");
    let answer = group.until(leader.run(&request, exchange)).await;
    assert!(answer.is_ok(), "{answer:?}");
}

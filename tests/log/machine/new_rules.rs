//! New rules begin at the same entry on all replicas, and only when all members allow them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use futures::StreamExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use streamraft::agreement::Note;
use streamraft::codec::Wire;
use streamraft::raft::{
    Applied, Batch, ClientError, LogLimits, Raft, RaftMessage, Session, SessionError,
    SessionLimits, Sessions,
};
use support::seeds::seeds;
use support::traces::listen;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::Level;

use crate::ms;
use crate::node::{Group, Node, config};

/// The rules by which each command has run.
type History = watch::Receiver<Vec<u32>>;

const SWITCH: [u8; 9] = [0xfc, 1, 0, 0, 0, 0, 0, 0, 0];

/// Restarts a node from its store, or starts a new one.
pub(crate) fn restart(group: &mut Group, id: u64, limits: LogLimits) -> &mut Node {
    let store = group.nodes.remove(&id).map(Node::into_store);
    let config = match store {
        Some(_) => config(id, 3.max(id)),
        None => streamraft::Config::with_id(id, 1..=3.max(id))
            .unwrap()
            .seed(100 + id)
            .election_timeout(ms(150))
            .heartbeat_interval(ms(40)),
    };
    let node = Raft::new(config.first_term(1), limits, store.unwrap_or_default()).unwrap();
    group.nodes.entry(id).or_insert(node)
}

pub(crate) fn release(node: &mut Node, newest: u32, allowed: u32) -> History {
    let (history, applying) =
        node.state_machine_with_rules(Vec::new(), newest, |history: &mut Vec<u32>, rules, _| {
            history.push(rules);
            rules.to_string()
        });
    tokio::spawn(applying);
    node.client().allow_rules(allowed);
    history
}

/// Runs a command at the leader, in a new session.
pub(crate) async fn write(group: &mut Group, command: &str) -> Option<Bytes> {
    let client = group.client(group.leader()?);
    let written = async { client.run(&client.session().await?.request(command)).await };
    let answer = group.until(timeout(ms(300), written)).await.ok()?;
    assert_ne!(answer, Err(SessionError::Expired.into()));
    answer.ok()
}

#[tokio::test(start_paused = true)]
async fn the_leader_names_the_member_that_holds_the_switch_back() {
    let (log, _guard) = listen(Level::INFO);
    let limits = LogLimits::default();
    let mut group = Group::new(3, limits);
    for (id, node) in &mut group.nodes {
        release(node, 1, u32::from(*id != 3));
    }
    group.run(ms(3_000)).await;
    assert_eq!(write(&mut group, "").await.unwrap(), "0");
    assert_eq!(log.count("rules 1 are waiting for the members {3}"), 1);

    let client = group.client(1);
    let answer = group.until(client.serve(SWITCH.to_vec(), |_| "")).await;
    let answer: Result<Bytes, ClientError<u64>> = postcard::from_bytes(&answer).unwrap();
    assert!(answer.is_err(), "a remote client cannot switch");

    // Node 2 has allowed the rules, but may come back with any release.
    group.deaf = Some(2);
    group.run(ms(500)).await;
    group.client(3).allow_rules(1);
    group.run(ms(500)).await;
    assert_eq!(write(&mut group, "").await.unwrap(), "0");
    group.deaf = None;
    group.run(ms(500)).await;
    assert_eq!(write(&mut group, "").await.unwrap(), "1");

    release(restart(&mut group, 3, limits), 0, 0);
    group.run(ms(500)).await;
    let error = group.failures[0].1.to_string();
    assert!(error.contains("run a release with rules 1"), "{error}");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn waiting_rules_are_a_warning_only_after_the_time_that_an_update_takes() {
    let (log, _guard) = listen(Level::WARN);
    let mut group = Group::new(2, LogLimits::default());
    for (id, node) in &mut group.nodes {
        release(node, 1, u32::from(*id != 2));
    }
    for _ in 0..59 {
        group.run(ms(10_000)).await;
    }
    assert_eq!(log.lines(), [""; 0]);
    for _ in 0..6 {
        group.run(ms(10_000)).await;
    }
    assert_eq!(log.count("rules 1 are waiting for the members {2}"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_about_to_join_holds_the_switch_back() {
    let (log, _guard) = listen(Level::INFO);
    let mut group = Group::new(3, LogLimits::default());
    for node in group.nodes.values_mut() {
        release(node, 1, 0);
    }
    group.run(ms(500)).await;
    for (nodes, rules) in [(1..=4, "0"), (1..=3, "1")] {
        group.nodes.get_mut(&1).unwrap().set_nodes(nodes).unwrap();
        group.run(ms(500)).await;
        (1..=3).for_each(|id| group.client(id).allow_rules(1));
        group.run(ms(500)).await;
        assert_eq!(write(&mut group, "").await.unwrap(), rules);
    }
    assert_eq!(log.count("rules 1 are waiting for the members"), 1);
}

fn is_report(message: &RaftMessage<u64>) -> bool {
    matches!(crate::note_in(message), Some(Note::Answer(_)))
}

#[tokio::test(start_paused = true)]
async fn a_report_of_another_round_term_or_cluster_allows_nothing() {
    let mut group = Group::new(2, LogLimits::default());
    for (id, node) in &mut group.nodes {
        release(node, 1, u32::from(*id == 1));
    }
    group.run(ms(1_000)).await;
    for [round, term, cluster] in [[1, 0, 0], [0, 1, 0], [0, 0, 1], [0, 0, 0]] {
        let mut caught = None;
        let mut is_other = |_, message: &RaftMessage<u64>| {
            if is_report(message) {
                caught = Some(message.clone());
            }
            caught.is_none()
        };
        poll_fn(|cx| group.poll_while(cx, &mut is_other)).await;
        let mut report = caught.unwrap();
        crate::alter_note(&mut report, |note| {
            let Note::Answer(it) = note else {
                unreachable!()
            };
            (it.rules, it.round, it.term) =
                (1, it.round - u64::from(round), it.term - u64::from(term));
        });
        if let RaftMessage::Note(envelope) = &mut report {
            envelope.header.cluster_id ^= cluster;
        }
        let leader = group.nodes.get_mut(&1).unwrap();
        leader.on_receive(2, report);
        let rules = u32::from(round + term + cluster == 0).to_string();
        assert_eq!(write(&mut group, "").await.unwrap(), rules);
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_session_of_a_new_cluster_gets_the_allowed_rules() {
    let mut group = Group::new(3, LogLimits::default());
    for node in group.nodes.values_mut() {
        release(node, 1, 1);
    }
    // The first reports are lost with the rest of their messages.
    let is_other = |_, message: &RaftMessage<u64>| !is_report(message);
    poll_fn(|cx| group.poll_while(cx, is_other)).await;
    let client = group.client(1);
    assert!(group.until(client.session()).await.unwrap().id() >= 1 << 52);
}

#[tokio::test(start_paused = true)]
async fn clients_of_a_new_cluster_do_not_wait_once_the_rules_are_agreed() {
    for rules in [0, 1] {
        let mut group = Group::new(3, LogLimits::default());
        for node in group.nodes.values_mut() {
            release(node, rules, rules);
        }
        group.run(ms(100)).await;
        let client = group.client(1);
        let opened = group.until(timeout(ms(100), client.session())).await;
        assert!(matches!(opened, Ok(Ok(_))), "rules {rules}: {opened:?}");
    }
}

/// A mesh closes a peer's new connection if the first message names no cluster, and the old connection still delivers its backlog.
#[tokio::test(start_paused = true)]
async fn a_report_names_its_cluster_to_the_mesh() {
    let mut group = Group::new(3, LogLimits::default());
    for node in group.nodes.values_mut() {
        release(node, 0, 0);
    }
    let is_other = |_, message: &RaftMessage<u64>| {
        let is_report = is_report(message);
        assert!(!is_report || message.cluster_id().is_some(), "{message:?}");
        !is_report
    };
    poll_fn(|cx| group.poll_while(cx, is_other)).await;
}

#[tokio::test(start_paused = true)]
async fn only_old_formats_are_stored_until_new_rules_are_allowed() {
    let mut group = Group::new(1, LogLimits::default());
    release(group.nodes.get_mut(&1).unwrap(), 1, 0);
    group.run(ms(1_000)).await;
    write(&mut group, "").await.unwrap();
    let mut applied = group.nodes.get_mut(&1).unwrap().applied(0);
    let limits = SessionLimits::default();
    let (mut old, mut new) = (Sessions::new(limits), Sessions::new(limits.rules(1)));
    for kind in [0xf8, 0xf9] {
        let Some(Applied::Entry(entry)) = group.until(applied.next()).await else {
            panic!("no entry")
        };
        assert_eq!(entry.data[0], kind);
        assert_eq!(
            old.apply(&entry, |data| data),
            new.apply(&entry, |data| data)
        );
    }
    assert_eq!(group.nodes[&1].log().last().index, 3);
    assert_eq!(old.encode(), new.encode());

    // Later releases must keep these bytes and this id.
    let batch = Batch::of_proposals(4, 1, [SWITCH.to_vec().into(), Session::open()]).unwrap();
    assert!(
        old.apply(&batch.entries().next().unwrap(), |data| data)
            .is_err()
    );
    for entry in batch.entries() {
        new.apply(&entry, |data| data).unwrap();
    }
    assert!(new.contains(2) && new.contains(0x1a_2dec_8902_5cc6));
    assert_eq!(new.encode()[..9], [2, 1, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(Sessions::decode(limits.rules(1), &new.encode()), Ok(new));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn replicas_switch_together_under_random_faults() {
    for seed in seeds(8) {
        random_update(&mut StdRng::seed_from_u64(seed)).await;
    }
}

/// Nodes go back and forth between releases, but never to one without the rules that they have allowed. So none may end.
async fn random_update(rng: &mut StdRng) {
    let limits = LogLimits::default().trailing(0).cache(0);
    let mut group = Group::new(3, limits);
    let mut histories = BTreeMap::new();
    for id in 1..=3 {
        histories.insert(id, release(restart(&mut group, id, limits), 0, 0));
    }
    group.run(ms(500)).await;
    let mut allowed = BTreeMap::from([(1, 0), (2, 0), (3, 0)]);
    let mut seen = BTreeSet::new();
    for _ in 0..80 {
        let id = rng.random_range(1..=allowed.len() as u64);
        let common = *allowed.values().min().unwrap();
        match (rng.random_range(0..10), group.leader()) {
            (0..=4, _) => {
                let newest = rng.random_range(allowed[&id]..=common + 2);
                let rules = rng.random_range(common..=newest + 1);
                allowed.insert(id, allowed[&id].max(rules.min(newest)));
                histories.insert(id, release(restart(&mut group, id, limits), newest, rules));
            }
            (5, _) => group.deaf = group.deaf.xor(Some(id)),
            (6, Some(leader)) => group.nodes.get_mut(&leader).unwrap().resign(),
            (7, Some(leader)) if allowed.len() == 3 && group.deaf.is_none() => {
                if group
                    .nodes
                    .get_mut(&leader)
                    .unwrap()
                    .set_nodes(1..=4)
                    .is_ok()
                {
                    allowed.insert(4, common);
                    histories.insert(4, release(restart(&mut group, 4, limits), common, 0));
                    group.deaf = rng.random_bool(0.5).then_some(4);
                    group.run(ms(500)).await;
                }
            }
            _ => drop(write(&mut group, "").await),
        }
        let time = ms(rng.random_range(0..400));
        let lossy = poll_fn(|cx| {
            while group
                .poll_while(cx, |_, _| !rng.random_bool(0.02))
                .is_ready()
            {}
            Poll::<()>::Pending
        });
        let _ = timeout(time, lossy).await;
        assert!(group.failures.is_empty(), "{:?}", group.failures);
        for (id, history) in &histories {
            assert!(history.borrow().last() <= allowed.values().min());
            assert_eq!(group.nodes[id].differing().count(), 0);
            seen.insert(history.borrow().clone());
        }
    }
    group.deaf = None;
    for (id, history) in &mut histories {
        *history = release(restart(&mut group, *id, limits), 999, 999);
    }
    group.run(ms(3_000)).await;
    assert_eq!(write(&mut group, "").await.unwrap(), "999");
    group.run(ms(500)).await;
    let all = histories[&1].borrow().clone();
    assert!(all.is_sorted() && seen.iter().all(|part| all.starts_with(part)));
    for id in group.nodes[&1].state().voters() {
        assert_eq!(*histories[id].borrow(), all);
    }
}

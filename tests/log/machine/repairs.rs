//! The repairs of the guide: after a lost cluster, for replicas that differ, and for a command that panics.

use std::collections::{HashMap, HashSet};
use std::future::poll_fn;

use bytes::Bytes;
use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use streamraft::agreement::Note;
use streamraft::raft::{
    Applied, AppliedStream, LeaderFinder, LogLimits, Raft, RaftMessage, Session, SessionError,
};
use support::traces::listen;
use tracing::Level;

use crate::machine::new_rules::{release, restart, write};
use crate::ms;
use crate::node::{Group, Node, Troubled, config};

#[tokio::test(start_paused = true)]
async fn a_session_of_a_lost_cluster_gets_no_answer_of_another_client() {
    for rules in [0, 1] {
        let mut earlier: Option<Session> = None;
        for first_term in [1_000, 2_000] {
            let config = config(1, 1).first_term(first_term);
            let node = Raft::new(config, LogLimits::default(), Troubled::default());
            let mut group = Group::default();
            release(group.nodes.entry(1).or_insert(node.unwrap()), rules, rules);
            let client = group.client(1);
            let exchange = async |_, request: Bytes| Ok(client.serve(request, |_| "").await);
            let mut leader = LeaderFinder::new([1]).unwrap();
            let mut session = group.until(leader.session(exchange)).await.unwrap();
            if rules > 0 {
                // New ids also protect a client that knows only the id.
                session = Session::new(session.id());
            }
            if let Some(mut lost) = earlier {
                group.until(client.run(&session.request(""))).await.unwrap();
                let (request, expired) = (lost.request(""), Err(SessionError::Expired.into()));
                assert_eq!(group.until(leader.run(&request, exchange)).await, expired);
                assert_eq!(group.until(client.run(&request)).await, expired);
                group.until(client.run(&session.request(""))).await.unwrap();
            }
            earlier = Some(session);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_that_only_the_lost_majority_knew_has_expired_under_rules_1() {
    let mut group = Group::new(3, LogLimits::default());
    for node in group.nodes.values_mut() {
        release(node, 1, 1);
    }
    group.run(ms(500)).await;
    group.deaf = Some(3);
    let (old, new) = (group.client(1), group.client(3));
    group.until(old.session()).await.unwrap();
    let mut lost = group.until(old.session()).await.unwrap();
    group.nodes.retain(|id, _| *id == 3);
    group.run(ms(1_000)).await;
    group.nodes.get_mut(&3).unwrap().force_nodes([3]).unwrap();
    group.run(ms(1_000)).await;
    let mut other = group.until(new.session()).await.unwrap();
    assert_ne!(other.id(), lost.id());
    group.until(new.run(&other.request(""))).await.unwrap();
    let answer = group.until(new.run(&lost.request(""))).await;
    assert_eq!(answer, Err(SessionError::Expired.into()));
}

#[tokio::test(start_paused = true)]
async fn a_client_counts_from_1_and_a_repeated_request_gets_the_same_answer() {
    let mut group = Group::new(1, LogLimits::default());
    release(group.nodes.get_mut(&1).unwrap(), 0, 0);
    group.run(ms(200)).await;
    let client = group.client(1);
    let serve = async |_, request: Bytes| Ok(client.serve(request, |_| "").await);
    let mut leader = LeaderFinder::new([1]).unwrap();
    let mut session = group.until(leader.session(serve)).await.unwrap();
    let request = session.request("");
    assert_eq!(request.serial(), 1);
    let answer = group.until(leader.run(&request, serve)).await.unwrap();
    assert_eq!(group.until(leader.run(&request, serve)).await, Ok(answer));
}

/// A state whose order differs on every node. With the fault, the command "odd" has another effect.
fn hashed(node: &mut Node, has_fault: bool) {
    let run = move |state: &mut HashMap<usize, HashSet<u8>>, command: &[u8]| {
        let end = 20 + u8::from(has_fault && command == b"odd");
        state.insert(state.len(), (0..end).collect());
        ""
    };
    tokio::spawn(node.state_machine(HashMap::new(), run).1);
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_replica_that_differs_is_named_and_an_empty_folder_repairs_it() {
    for (faulty, is_busy) in [(1, false), (3, true)] {
        let (log, _guard) = listen(Level::ERROR);
        let mut group = Group::new(3, LogLimits::default());
        for (id, node) in &mut group.nodes {
            hashed(node, *id == faulty);
        }
        for step in 0..160 {
            group.run(ms(100)).await;
            if step == 70 {
                assert_eq!(log.count("differ"), 0);
                write(&mut group, "odd").await.unwrap();
            } else if is_busy || step < 10 {
                write(&mut group, "").await.unwrap();
            }
        }
        let (named, entry) = group.nodes[&1].differing().next().unwrap();
        assert_eq!(*named, faulty);
        assert_eq!(log.count(&format!("replicas [{faulty}] differ from")), 1);
        assert_eq!(log.count(&format!("at entry {entry}:")), 1);

        group.nodes.remove(&faulty);
        hashed(restart(&mut group, faulty, LogLimits::default()), false);
        group.run(ms(7_000)).await;
        assert!(
            group
                .nodes
                .values()
                .all(|node| node.differing().count() == 0)
        );
        write(&mut group, "").await.unwrap();
    }
}

/// Nodes whose state machines wait at the first comparison. The test reports their states.
async fn comparing(count: u64) -> (Group, Vec<AppliedStream>) {
    let mut group = Group::new(count, LogLimits::default());
    let nodes = group.nodes.values_mut();
    let mut streams: Vec<_> = nodes.map(|node| node.applied_with_rules(0, 0)).collect();
    for item in group
        .until(join_all(streams.iter_mut().map(StreamExt::next)))
        .await
    {
        assert_eq!(item, Some(Applied::Compare(1)));
    }
    (group, streams)
}

/// Two nodes that have committed the no-op and a proposal, and the leader's question for the state after the no-op. Node 2 has no state machine yet.
async fn asking(limits: LogLimits) -> (Group, AppliedStream, RaftMessage<u64>) {
    let mut group = Group::new(2, limits);
    let applied = group.nodes.get_mut(&1).unwrap().applied_with_rules(0, 0);
    group.run(ms(500)).await;
    assert!(group.client(1).propose("x").now_or_never().is_none());
    group.run(ms(500)).await;
    let mut question = None;
    let mut is_other = |_, message: &RaftMessage<u64>| {
        if let Some(Note::Question(_)) = crate::note_in(message) {
            question = Some(message.clone());
        }
        question.is_none()
    };
    poll_fn(|cx| group.poll_while(cx, &mut is_other)).await;
    let mut question = question.unwrap();
    crate::alter_note(&mut question, |note| {
        let Note::Question(it) = note else {
            unreachable!()
        };
        it.subject.index = 1;
    });
    group.client(1).compare_states(false);
    (group, applied, question)
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_can_ask_for_a_state_and_also_after_a_no_op() {
    for asker in [1, 3] {
        // From the store, both entries come in one batch.
        let (mut group, _leader, question) = asking(LogLimits::default().cache(0)).await;
        let node = group.nodes.get_mut(&2).unwrap();
        let mut applied = node.applied_with_rules(0, 0);
        node.on_receive(asker, question);
        let first = group.until(applied.next()).await;
        assert_eq!(first == Some(Applied::Compare(1)), asker == 1, "{first:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_state_is_compared_between_the_parts_of_a_snapshot() {
    let limits = LogLimits::default().trailing(0).cache(0).message(4_096);
    let (mut group, _leader, question) = asking(limits).await;
    let client = group.client(2);
    group
        .until(client.compact(2, vec![0; 400_000]))
        .await
        .unwrap();
    group.run(ms(500)).await;
    let mut applied = group.nodes.get_mut(&2).unwrap().applied_with_rules(1, 0);
    let mut question = Some(question);
    loop {
        match group.until(applied.next()).await {
            Some(Applied::Snapshot(part)) if part.end() == part.snapshot.len => break,
            Some(Applied::Snapshot(_)) => {}
            other => panic!("{other:?}"),
        }
        if let Some(question) = question.take() {
            group.nodes.get_mut(&2).unwrap().on_receive(1, question);
        }
    }
}

fn differing(group: &Group) -> Vec<u64> {
    group.nodes[&1].differing().map(|(id, _)| *id).collect()
}

#[tokio::test(start_paused = true)]
async fn a_healthy_replica_is_not_named_because_other_digests_are_late() {
    for (count, faulty) in [(3, vec![3]), (5, vec![4, 5])] {
        let (log, _guard) = listen(Level::ERROR);
        let (mut group, _streams) = comparing(count).await;
        let early = |id: &u64| *id == 1 || faulty.contains(id);
        let (early, late): (Vec<_>, Vec<_>) = (1..=count).partition(early);
        for (ids, named) in [(early, &[][..]), (late, &faulty)] {
            for id in ids {
                group.client(id).report_state(1, &faulty.contains(&id));
            }
            group.run(ms(1_000)).await;
            assert_eq!(differing(&group), named, "{:#?}", log.lines());
        }
        // Nor is it named while a healthy replica is away.
        group.nodes.remove(&2);
        group.run(ms(15_000)).await;
        assert_eq!((differing(&group), log.lines().len()), (faulty, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn replicas_that_differ_are_named_although_a_digest_never_comes() {
    let (log, _guard) = listen(Level::ERROR);
    let (mut group, _streams) = comparing(3).await;
    for id in [1, 3] {
        group.client(id).report_state(1, &id);
    }
    group.run(ms(15_000)).await;
    assert_eq!(differing(&group), [1, 3]);
    assert_eq!((log.count("the members {2}"), log.count("restore")), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_slow_digest_is_made_less_often() {
    for applies_meanwhile in [false, true] {
        let mut group = Group::new(2, LogLimits::default());
        let mut applied = group.nodes.get_mut(&1).unwrap().applied_with_rules(0, 0);
        assert_eq!(group.until(applied.next()).await, Some(Applied::Compare(1)));
        let client = group.client(1);
        assert!(client.propose("x").now_or_never().is_none());
        if applies_meanwhile {
            // Another thread makes the digest, from a copy of the state.
            group.until(applied.next()).await;
            assert!(applied.next().now_or_never().is_none());
        }
        group.run(ms(400)).await;
        let reported = tokio::time::Instant::now();
        client.report_state(1, &());
        if !applies_meanwhile {
            group.until(applied.next()).await;
        }
        assert_eq!(group.until(applied.next()).await, Some(Applied::Compare(2)));
        assert!(reported.elapsed() >= ms(20_000));
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_that_panics_is_named_and_a_release_that_refuses_it_goes_on() {
    let mut store = Troubled::default();
    let mut session = Session::new(2);
    let requests = [[5], [0], [2]].map(|divisor| session.request(divisor));
    for is_fixed in [false, false, true] {
        let mut node = Raft::new(config(1, 1), LogLimits::default(), store).unwrap();
        let (_, applying) = node.state_machine(100, move |number: &mut u8, command| {
            if is_fixed && command == [0] {
                return "refused".to_owned();
            }
            *number /= command[0];
            number.to_string()
        });
        let (applying, client) = (tokio::spawn(applying), node.client());
        let commands = async {
            tokio::time::sleep(ms(1_000)).await;
            client.session().await.unwrap();
            join_all(requests.iter().map(|request| client.run(request))).await
        };
        let mut errors = (&mut node).filter_map(|item| std::future::ready(item.err()));
        tokio::select! {
            biased;
            Some(error) = errors.next() => {
                assert!(!is_fixed && error.to_string().contains("entry 4: the command panicked"), "{error}");
                assert!(applying.await.unwrap_err().is_panic());
            }
            answers = commands => {
                assert!(is_fixed, "the panic is not reported: {answers:?}");
                assert_eq!(answers, ["20", "refused", "10"].map(|answer| Ok(answer.into())));
            }
        }
        store = node.into_store();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_replica_that_differs_now_and_then_does_not_flood_the_log_and_is_named_if_that_lasts() {
    let (log, _guard) = listen(Level::WARN);
    let mut group = Group::new(3, LogLimits::default());
    for (id, node) in &mut group.nodes {
        let has_fault = *id == 3;
        let run = move |state: &mut bool, command: &[u8]| {
            *state = has_fault && command == b"odd";
            ""
        };
        tokio::spawn(node.state_machine(false, run).1);
    }
    group.run(ms(1_000)).await;
    for command in ["odd", "even"].into_iter().cycle().take(21) {
        write(&mut group, command).await.unwrap();
        group.run(ms(6_000)).await;
    }
    assert_eq!(log.count("the replicas"), 16, "{:#?}", log.lines());
    log.take();
    for _ in 0..26 {
        group.run(ms(5_000)).await;
    }
    assert_eq!(log.count("replicas [3] differ"), 1, "{:#?}", log.lines());
}

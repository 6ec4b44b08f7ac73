//! The view of a group's leadership for other parts of a program: when it shows a leader, what extends it, and how it ends.

use std::cell::RefCell;
use std::future::{Future, pending};
use std::pin::pin;
use std::task::{Context, Poll};

use futures::{FutureExt, SinkExt, StreamExt};
use futures_test::task::new_count_waker;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use streamraft::{Command, Leadership, NodeType};

use crate::cluster::ms;
use crate::groups::hand::{ELECTION, HEARTBEAT, LEASE, Machine, alone, config, hear, poll, shown};
use crate::groups::membership::joining;
use crate::groups::world::{World, now};
use crate::node::hand::{drain, heartbeat};
use crate::one::ask_vote_marked;

/// Three machines at rest with these groups, and a view of group 0, which machine 1 leads.
async fn led() -> (World<Machine>, Leadership<u64>) {
    let mut world = World::with(3, 0..9);
    world.rest(0..9).await;
    let view = world.machine(1).leadership(&0).expect("it is there");
    assert!(view.is_leader());
    (world, view)
}

#[tokio::test(start_paused = true)]
async fn group_leadership_is_visible_only_after_the_owner_polls_again() {
    let mut machine = alone([1, 2]);
    let early = machine.leadership(&1).expect("it is there");
    let Poll::Ready(Some(item)) = poll(&mut machine) else {
        panic!("it leads at once");
    };
    let (first, state) = shown(&item).expect("a state");
    assert_eq!(state.node_type(), NodeType::Leader);
    let second = 3 - first;
    let [taken, waiting] =
        [first, second].map(|key| machine.leadership(&key).expect("it is there"));
    assert!(
        !early.is_leader() && !taken.is_leader(),
        "its owner may be saving that state at this moment"
    );
    assert!(!waiting.is_leader(), "nobody has seen its state yet");
    assert!(machine.is_leader(&first), "it was elected all the same");

    assert!(poll(&mut machine).is_ready());
    assert!(taken.is_leader() && !waiting.is_leader());
    assert!(poll(&mut machine).is_pending());
    assert!(waiting.is_leader() && early.is_leader());
    assert_eq!(waiting.token().map(streamraft::Token::get), Some(1));
    let late = machine.leadership(&second).expect("it is there");
    assert_eq!(
        late.token(),
        waiting.token(),
        "and by a view that is made now"
    );
}

#[tokio::test(start_paused = true)]
async fn an_unknown_group_has_no_view_and_a_followers_view_no_lease() {
    let mut machine = alone([]);
    assert!(machine.leadership(&1).is_none());
    machine.insert(1, config(1, 3)).expect("a new key");
    let view = machine.leadership(&1).expect("it is there");
    hear(&mut machine, 1, 2, 5, heartbeat(0));
    drain(&mut machine);
    assert!(!view.is_leader() && view.lease().is_none() && view.token().is_none());
    assert_eq!(view.state().leader(), Some(&2));
}

#[tokio::test(start_paused = true)]
async fn link_heartbeats_alone_keep_extending_a_group_lease() {
    let (mut world, view) = led().await;
    let token = view.token().expect("it leads");
    let mut lost = pin!(view.lost(token));
    world.spoke.clear();
    for _ in 0..600 {
        world.run(HEARTBEAT).await;
        assert!(lost.as_mut().now_or_never().is_none());
        let lease = view.lease().expect("it leads") - now();
        assert!(
            lease <= LEASE && lease >= LEASE - 2 * HEARTBEAT,
            "{lease:?}"
        );
        assert_eq!(
            view.lease(),
            world.machines[&1].state(&0).and_then(|state| state.lease())
        );
    }
    assert_eq!(
        (view.token(), world.spoke.len()),
        (Some(token), 0),
        "no group has said a word"
    );
}

#[tokio::test(start_paused = true)]
async fn group_leadership_ends_with_the_lease_though_nobody_polls() {
    let (mut world, view) = led().await;
    let token = view.token().expect("it leads");
    world.run(ms(1_234)).await;
    let end = view.lease().expect("it leads");
    view.lost(token).await;
    let late = now().checked_duration_since(end);
    assert!(
        late.is_some_and(|late| late <= ms(2)),
        "a timer's resolution: {late:?}"
    );
    assert!(!view.is_leader() && view.lease().is_none() && view.token().is_none());
    // The machine is polled again before its leadership expires, and the waiting heartbeats are answered.
    world.run(ELECTION).await;
    assert!(world.machines[&1].is_leader(&0));
    assert!(
        view.is_leader(),
        "as far as the machine leads, so does the view"
    );
}

#[tokio::test(start_paused = true)]
async fn an_unpolled_sole_voter_leads_its_group_until_a_second_voter_joins() {
    let mut world = World::new(2);
    world.insert(now(), 1, 0, config(1, 1));
    world.run(ELECTION).await;
    let view = world.machine(1).leadership(&0).expect("it is there");
    let token = view.token().expect("it leads");
    let mut lost = pin!(view.lost(token));
    tokio::time::advance(10 * LEASE).await;
    assert!(lost.as_mut().now_or_never().is_none());
    assert!(world.machines[&1].is_leader(&0));

    world.insert(now(), 2, 0, joining(2));
    let grown = world.machine(1).set_nodes(&0, 1..=2);
    grown.expect("a good list");
    world
        .until("two vote", |world| {
            assert!(lost.as_mut().now_or_never().is_none());
            let state = world.machines[&2].state(&0).expect("it is there");
            state.voters().len() == 2
        })
        .await;
    world.rest(0..1).await;
    assert!(lost.as_mut().now_or_never().is_none());
    tokio::time::advance(LEASE).await;
    assert!(lost.now_or_never().is_some(), "the second one may lead");
    assert!(!world.machines[&1].is_leader(&0));
}

#[tokio::test(start_paused = true)]
async fn a_group_view_shows_a_loss_before_the_state_is_polled() {
    type Loss = (&'static str, fn(&mut Machine));
    let losses: [Loss; 8] = [
        ("removal", |machine| {
            drop(machine.remove(&0).expect("it is there"));
        }),
        ("resign", |machine| {
            let sent = machine.send((0, Command::Resign).into()).now_or_never();
            sent.expect("ready").expect("allowed");
        }),
        ("stop in the group", |machine| {
            let sent = machine.send((0, Command::Stop).into()).now_or_never();
            sent.expect("ready").expect("allowed");
        }),
        ("transfer", |machine| {
            machine.transfer(&0, 2).expect("allowed");
        }),
        ("stop", Machine::stop),
        ("a vote in a higher term, by transfer", |machine| {
            hear(machine, 0, 2, 99, ask_vote_marked());
        }),
        ("a leader in a higher term", |machine| {
            hear(machine, 0, 2, 99, heartbeat(0));
        }),
        ("a refusal in a higher term", |machine| {
            let kind = streamraft::MessageKind::VoteResponse {
                granted: false,
                leader: None,
            };
            hear(machine, 0, 2, 99, kind);
        }),
    ];
    for (name, lose) in losses {
        let (mut world, view) = led().await;
        let token = view.token().expect("it leads");
        let other = world.machine(1).leadership(&3).expect("it is there");
        let copy = view.clone();
        lose(world.machine(1));
        assert!(
            !view.is_leader() && view.lease().is_none() && copy.token().is_none(),
            "{name}"
        );
        assert!(view.lost(token).now_or_never().is_some(), "{name}");
        assert!(other.is_leader() != (name == "stop"), "{name}");
        // Later heartbeat responses restore nothing.
        world.run(ELECTION / 4).await;
        assert!(view.token() != Some(token), "{name}");
        world.run(4 * ELECTION).await;
        assert!(view.token() != Some(token), "{name}");
    }
    let (mut world, view) = led().await;
    drop(world.kill(1));
    assert!(!view.is_leader(), "who is gone does not lead");
}

#[tokio::test(start_paused = true)]
async fn a_view_ends_for_good_when_its_group_is_removed() {
    let (mut world, mut view) = led().await;
    assert!(view.next().now_or_never().flatten().is_some());
    world.machine(1).remove(&0).expect("it is there");
    assert_eq!(
        view.next().now_or_never(),
        Some(None),
        "nobody tells it anything any more"
    );
    world.insert(now(), 1, 0, config(1, 3).leader_priority(1));
    let new = world.machine(1).leadership(&0).expect("it is there again");
    world
        .until("it leads again", |world| world.leader(now(), 0) == Some(1))
        .await;
    world.settle(now());
    assert!(new.is_leader() && !view.is_leader());
}

#[tokio::test(start_paused = true)]
async fn elected_and_run_follow_a_single_group() {
    let mut world = World::with(3, 0..9);
    let view = world.machine(1).leadership(&0).expect("it is there");
    let mut states = view.clone();
    let (waker, wakes) = new_count_waker();
    let cx = &mut Context::from_waker(&waker);
    let mut lead = pin!(view.elected());
    assert!(lead.as_mut().poll(cx).is_pending());
    assert_eq!(
        states
            .next()
            .now_or_never()
            .flatten()
            .map(|state| state.term()),
        Some(0)
    );
    world.rest(0..9).await;
    assert!(wakes.get() > 0);
    let token = lead.now_or_never().expect("it leads");
    assert_eq!(Some(token), view.token());

    let mut work = pin!(view.run(|_| pending::<()>()));
    assert!(work.as_mut().poll(cx).is_pending());
    world.run(20 * ELECTION).await;
    assert!(
        work.as_mut().poll(cx).is_pending(),
        "for as long as beats prolong it"
    );
    let latest = states
        .next()
        .now_or_never()
        .flatten()
        .expect("it has changed");
    assert_eq!(latest.node_type(), NodeType::Leader);
    let before = wakes.get();
    let resigned = world.machine(1).send((0, Command::Resign).into()).await;
    assert_eq!(resigned, Ok(()));
    assert!(wakes.get() > before);
    assert_eq!(work.now_or_never(), Some(None));
}

/// Only the responses are lost, so that no follower campaigns. The leadership expires later than the lease.
#[tokio::test(start_paused = true)]
async fn elected_wakes_when_an_expired_lease_is_replaced() {
    let tune = |config: streamraft::Config<u64>| config.leadership_timeout(5 * ELECTION);
    let mut world = World::tuned(3, tune).filled(0..9, |config, _| tune(config));
    world.rest(0..9).await;
    let view = world.machine(1).leadership(&0).expect("it is there");
    let token = view.token().expect("it leads");
    world.cut.extend([(2, 1), (3, 1)]);
    world.run(2 * ELECTION).await;
    assert!(!view.is_leader());
    let (waker, wakes) = new_count_waker();
    let mut lead = pin!(view.elected());
    assert!(
        lead.as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
    );
    world.cut.clear();
    world.run(2 * HEARTBEAT).await;
    assert!(wakes.get() > 0, "or it would wait for ever");
    let next = lead.now_or_never();
    assert!(
        next > Some(token),
        "the same leader, elected again: {next:?}"
    );
    let mut work = pin!(view.run(|_| pending::<()>()));
    assert!(work.as_mut().now_or_never().is_none());
    world.rest(0..9).await;
    assert!(work.now_or_never().is_none() && view.is_leader());
}

/// The group's links stay active for other groups.
#[tokio::test(start_paused = true)]
async fn link_heartbeats_do_not_extend_the_lease_of_a_detached_group() {
    let (mut world, view) = led().await;
    for follower in [2, 3] {
        world.machine(follower).remove(&0).expect("it is there");
    }
    // The followers report the removal in their next heartbeat responses. Heartbeats that were sent before still count.
    let last = now() + HEARTBEAT;
    for _ in 0..40 {
        world.run(HEARTBEAT / 2).await;
        if let Some(end) = view.lease() {
            assert!(
                end <= last + LEASE,
                "prolonged by {:?}",
                end - (last + LEASE)
            );
        }
    }
    assert!(!view.is_leader() && !world.machines[&1].is_leader(&0));
    assert!(world.machines[&1].is_leader(&3), "the link was heard");
}

#[tokio::test(start_paused = true)]
async fn one_attached_follower_is_enough_to_extend_a_group_lease() {
    let (mut world, view) = led().await;
    world.machine(2).remove(&0).expect("it is there");
    for _ in 0..40 {
        world.run(HEARTBEAT / 2).await;
        assert!(view.is_leader());
    }
    world.cut.extend([(3, 1), (1, 3)]);
    world.run(LEASE).await;
    assert!(!view.is_leader(), "and no more when that one is silent");
    assert!(world.machines[&1].is_leader(&3), "by machine 2");
}

/// Two readers compute the lease extension from link heartbeats: elections when they need it, and views at any time.
#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_view_never_shows_a_longer_lease_than_its_node() {
    for count in [3, 5] {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(count);
        let mut world = World::with(count, 0..10);
        world.delay = ms(25);
        let mut views = Vec::new();
        for (id, machine) in &mut world.machines {
            for key in 0..10 {
                views.push((*id, key, machine.leadership(&key).expect("it is there")));
            }
        }
        let mut shown = 0;
        for _ in 0..1_000 {
            world.run(ms(rng.random_range(0..20))).await;
            for (id, key, view) in &views {
                if let Some(end) = view.lease() {
                    let lease = world.machines[id]
                        .state(key)
                        .and_then(|state| state.lease());
                    assert!(
                        lease.is_some_and(|lease| end <= lease),
                        "{id}, {key}: {end:?}, {lease:?}"
                    );
                    shown += 1;
                }
            }
            let one = rng.random_range(1..=count);
            let other = rng.random_range(1..=count);
            match rng.random_range(0..100) {
                0..4 => drop(world.cut.insert((one, other))),
                4..6 => world.cut.clear(),
                6 => {
                    let command = Command::SetPriority(rng.random_range(0..3));
                    let key = rng.random_range(0..10);
                    world
                        .machine(one)
                        .send((key, command).into())
                        .await
                        .expect("it is there");
                }
                _ => {}
            }
        }
        assert!(shown > 4_000, "{shown} looks at a leader");
        // A lease needs the responses of a quorum. One response is not enough.
        world.cut.clear();
        world.run(20 * ELECTION).await;
        let leader = world.leader(now(), 0).expect("it is led");
        let (_, _, view) = views
            .iter()
            .find(|(id, key, _)| (*id, *key) == (leader, 0))
            .expect("one of all");
        assert!(view.is_leader());
        let heard = 1 + leader % count;
        let others = (1..=count).filter(|id| *id != leader && *id != heard);
        world.cut.extend(others.map(|id| (id, leader)));
        world.run(LEASE + HEARTBEAT).await;
        assert_eq!(view.is_leader(), count == 3, "{count}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_work_of_a_group_is_tried_again_with_another_token() {
    let (mut world, view) = led().await;
    let tokens = RefCell::new(Vec::new());
    let mut job = pin!(view.try_each(async |term| {
        tokens.borrow_mut().push(term.token());
        Err("no connection".into())
    }));
    for _ in 0..50 {
        assert!(job.as_mut().now_or_never().is_none());
        world.run(ms(100)).await;
    }
    let tokens = tokens.borrow();
    assert_eq!(tokens.len(), 3, "at once, after 1 s and after 3 s");
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert!(view.is_leader());
}

#[tokio::test(start_paused = true)]
async fn a_gate_outlasts_quiescence_and_warns_that_a_group_does_not_drain() {
    let (mut world, view) = led().await;
    let (log, _listening) = support::traces::listen(tracing::Level::WARN);
    let (mut sender, receiver) = futures::channel::mpsc::channel(1);
    let mut terms = view.terms();
    let mut gate = terms.next().await.expect("it leads").gate(receiver);
    tokio::select! {
        () = world.run(20 * ELECTION) => {}
        _ = gate.next() => unreachable!("shared heartbeats extend the lease"),
    }
    for _ in 0..2 {
        sender.try_send(()).expect("there is room");
    }
    let (term, ()) = gate.next().await.expect("an item");
    assert_eq!(view.token(), Some(term.token()));

    world.machine(1).resign(&0);
    world.settle(now());
    assert!(term.is_ending() && gate.next().await.is_none());
    assert_eq!(log.count("had not finished"), 1, "{:?}", log.lines());
    assert_eq!(log.count("`drain_timeout` is zero"), 1, "{:?}", log.lines());

    world.run(2 * ELECTION).await;
    let successor = world.leader(now(), 0).expect("another node leads");
    let transfer = world.machine(successor).transfer(&0, 1);
    transfer.expect("a voter");
    world.run(2 * ELECTION).await;
    let next = terms.next().now_or_never().flatten().expect("a new term");
    assert!(next.token() > term.token());
}

//! A voter comes back with an empty disk: it gets the log and its vote again.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use streamraft::raft::{LogLimits, MemoryLog, Raft, RaftMessage, Recovered, Replication};
use streamraft::sim::{Cluster, Conditions, Failure, LogInput, LogNode, World};
use streamraft::{Command, Config, MessageKind};

use crate::ms;
use crate::protocol::one::One;
use support::seeds::seeds;
use support::traces::listen;

const LIMIT: Duration = Duration::from_secs(30);

fn last(world: &World<LogNode<u64>>, id: u64) -> Option<u64> {
    Some(world.node(&id)?.raft().last().index)
}

/// Whether this node has the whole log, and all three can vote.
fn is_whole(world: &World<LogNode<u64>>, id: u64) -> bool {
    let Some(leader) = world.settled_leader() else {
        return false;
    };
    let membership = world.state(leader).map(streamraft::NodeState::voters);
    membership == Some(&[1, 2, 3]) && last(world, id) == last(world, *leader)
}

#[test]
fn a_voter_with_an_empty_disk_regains_its_log_and_vote() {
    for seed in seeds(4) {
        let mut cluster = Cluster::logs(1..=3_u64).build(seed).unwrap();
        for round in 0..3 {
            let leader = cluster.settle(LIMIT).unwrap();
            let write = LogInput::ProposeMany(seed, 5);
            cluster.ask(&leader, write.clone()).unwrap();
            cluster.run(Duration::from_secs(1)).unwrap();
            // The leader can lose its disk too.
            let lost = (leader + seed + round) % 3 + 1;
            cluster.wipe(&lost).unwrap();
            cluster.start(&lost).unwrap();
            let took = cluster
                .run_until(LIMIT, |world| is_whole(world, lost))
                .unwrap();
            assert!(
                took.is_some(),
                "seed {seed}, node {lost}:\n{}",
                cluster.chart()
            );

            // After another node crashes, a majority needs the node with the new disk.
            let leader = cluster.settle(LIMIT).unwrap();
            let other = (1..=3).find(|id| *id != lost && *id != leader).unwrap();
            cluster.crash(&other).unwrap();
            let leader = cluster.settle(LIMIT).unwrap();
            let before = cluster.world().node(&leader).unwrap().raft().commit();
            cluster.ask(&leader, write).unwrap();
            let commits = |world: &World<LogNode<u64>>| {
                world
                    .node(&leader)
                    .is_some_and(|node| node.raft().commit() > before)
            };
            let took = cluster.run_until(LIMIT, commits).unwrap();
            assert!(took.is_some(), "seed {seed}, node {lost} does not vote");
            cluster.start(&other).unwrap();
        }
    }
}

/// One voter is cut off, another loses its disk, and the leader fails for a while. Together the first two are a quorum without the
/// newest entries, so they must not elect a leader.
fn entries_survive(cluster: &mut Cluster<LogNode<u64>>) -> Result<(), Failure> {
    let leader = cluster.settle(LIMIT)?;
    let lost = if leader == 3 { 2 } else { 3 };
    cluster.isolate(&(6 - leader - lost));
    cluster.ask(&leader, LogInput::ProposeMany(1, 5))?;
    cluster.run(ms(60))?;
    cluster.wipe(&lost)?;
    cluster.crash(&leader)?;
    cluster.heal();
    cluster.start(&lost)?;
    cluster.run(ms(3_000))?;
    cluster.start(&leader)?;
    cluster.run(ms(3_000))
}

#[test]
fn a_voter_that_was_late_for_the_founding_cannot_vote_from_a_new_disk() {
    for seed in seeds(4) {
        let is_new = Rc::new(Cell::new(true));
        let is_founding = Rc::clone(&is_new);
        let mut cluster = Cluster::logs(1..=3_u64)
            .config(move |config| match is_founding.get() {
                true => config.bootstrap(),
                false => config,
            })
            .build(seed)
            .unwrap();
        cluster.isolate(&3);
        cluster.run(ms(2_000)).unwrap();
        is_new.set(false);
        cluster.heal();
        cluster.run(ms(1_000)).unwrap();
        let kept = entries_survive(&mut cluster);
        kept.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

#[test]
fn a_voter_cannot_vote_from_a_new_disk_after_force_nodes() {
    for seed in seeds(4) {
        let mut cluster = Cluster::logs(1..=6_u64).build(seed).unwrap();
        cluster.run(ms(2_000)).unwrap();
        for id in 4..=6 {
            cluster.crash(&id).unwrap();
        }
        cluster.run(ms(1_000)).unwrap();
        let force = Command::ForceNodes(vec![1, 2, 3]);
        cluster.ask(&1, LogInput::Command(force)).unwrap();
        cluster.run(ms(3_000)).unwrap();
        let kept = entries_survive(&mut cluster);
        kept.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

/// Two of three disks are lost. The survivor either requests the others at once, as `recover_from` does, or merely restarts.
#[test]
fn a_forced_cluster_grows_back_whenever_its_survivor_crashes() {
    for seed in seeds(8) {
        let mut cluster = Cluster::logs(1..=3_u64).build(seed).unwrap();
        cluster.settle(LIMIT).unwrap();
        cluster.run(ms(1_000)).unwrap();
        for id in [2, 3] {
            cluster.wipe(&id).unwrap();
        }
        let force = Command::ForceNodes(vec![1]);
        cluster.ask(&1, LogInput::Command(force)).unwrap();
        if seed % 2 == 0 {
            let regrow = Command::SetNodes(vec![1, 2, 3]);
            cluster.ask(&1, LogInput::Command(regrow)).unwrap();
        }
        for id in [2, 3] {
            cluster.start(&id).unwrap();
        }
        cluster.run(ms(100 + seed % 16 * 150)).unwrap();
        if seed % 2 == 1 {
            assert_eq!(cluster.world().state(&1).unwrap().target(), [1]);
        }
        cluster.crash(&1).unwrap();
        cluster.start(&1).unwrap();
        let took = cluster.run_until(LIMIT, |world| is_whole(world, 2) && is_whole(world, 3));
        assert!(took.unwrap().is_some(), "seed {seed}:\n{}", cluster.chart());
    }
}

/// A learner has all entries, and loses its disk just before it gets its vote. Nothing is written meanwhile, so only heartbeats show
/// the new disk.
#[test]
fn a_learner_with_a_new_disk_gets_its_vote_only_after_its_log() {
    let conditions = Conditions::good().delay(ms(22), ms(30));
    for seed in seeds(4) {
        let cluster = Cluster::logs(1..=3_u64).joiners([4, 5]);
        let mut cluster = cluster.conditions(conditions).build(seed).unwrap();
        let leader = cluster.settle(LIMIT).unwrap();
        cluster.run(ms(1_000)).unwrap();
        let away = leader % 3 + 1;
        cluster.crash(&away).unwrap();
        let ask = |cluster: &mut Cluster<_>, input| cluster.ask(&leader, input).unwrap();
        ask(&mut cluster, LogInput::ProposeMany(seed, 5));
        cluster.run(ms(500)).unwrap();
        let commit = cluster.world().node(&leader).unwrap().raft().commit();
        let set = |nodes| LogInput::Command(Command::SetNodes(nodes));
        ask(&mut cluster, set(vec![1, 2, 3, 4, 5]));
        let voters = |world: &World<LogNode<u64>>| world.state(&leader).unwrap().voters().to_vec();
        let grown = cluster.run_until(LIMIT, |world| voters(world).len() == 4);
        grown.unwrap().expect("one of the two has its vote");
        let learner = if voters(cluster.world()).contains(&4) {
            5
        } else {
            4
        };
        cluster.wipe(&learner).unwrap();
        cluster.run(ms(1_000)).unwrap();
        ask(&mut cluster, set(vec![leader, away, learner]));
        cluster.start(&learner).unwrap();
        let promoted = cluster.run_until(LIMIT, |world| voters(world).contains(&learner));
        promoted.unwrap().expect("it comes back");
        assert!(
            last(cluster.world(), learner) >= Some(commit),
            "seed {seed}"
        );
    }
}

/// These voters answer all messages. Each voter is an id with the disk from which it answers. Returns what the node sends then.
fn answer(
    node: &mut One,
    said: &[(u64, RaftMessage<u64>)],
    voters: &[(u64, u32)],
) -> Vec<(u64, RaftMessage<u64>)> {
    let mut more = Vec::new();
    for (to, message) in said {
        let RaftMessage::Election(message) = message else {
            continue;
        };
        let kind = match message.kind {
            MessageKind::PreVoteRequest { round, .. } => {
                let (granted, leader) = (true, None);
                MessageKind::PreVoteResponse {
                    round,
                    granted,
                    leader,
                }
            }
            MessageKind::VoteRequest { .. } => {
                let (granted, leader) = (true, None);
                MessageKind::VoteResponse { granted, leader }
            }
            MessageKind::Heartbeat { round, .. } => {
                let (position, priority) = (node.raft.last(), Some(0));
                MessageKind::HeartbeatResponse {
                    round,
                    position,
                    priority,
                }
            }
            _ => continue,
        };
        for (from, disk) in voters.iter().filter(|(id, _)| id == to) {
            let cluster = node.raft.state().hard_state().membership().cluster_id;
            let answer = node.message(message.term, kind.clone());
            more.extend(node.receive(*from, answer.with_origin(cluster, *disk)));
        }
    }
    more
}

#[test]
fn a_late_founder_keeps_the_disk_from_which_it_answered_first() {
    let limits = LogLimits::default();
    let mut node = One::tuned(5, MemoryLog::new(), limits, |config| {
        config.bootstrap().restore(None)
    });
    let founders = [(2, 102), (3, 103)];
    let membership = |node: &One| node.raft.state().hard_state().membership().clone();
    let mut said = node.settle();
    for _ in 0..1_000 {
        if membership(&node).version.number > 1 {
            break;
        }
        said.extend(node.wait(ms(1)));
        said = answer(&mut node, &said, &founders);
    }
    assert_eq!(membership(&node).disks[3..], [0, 0]);
    // Node 4 answers before there is a quorum, and loses its disk at once.
    answer(&mut node, &said, &[(4, 104), (4, 204)]);
    for _ in 0..100 {
        said = answer(&mut node, &said, &founders);
        said.extend(node.wait(ms(1)));
        assert_ne!(membership(&node).disks.get(3), Some(&204));
    }
    assert!(membership(&node).version.number > 2, "it lists the disk");
}

#[tokio::test(start_paused = true)]
async fn only_a_replication_with_peers_warns_that_restore_is_missing() {
    let (log, _guard) = listen(tracing::Level::WARN);
    let of = |size| Config::with_id(1_u64, 1..=size).unwrap();
    let start = |config, hard_state| {
        let mut recovered = Recovered::default();
        recovered.hard_state = hard_state;
        Replication::new(config, LogLimits::default(), recovered, Instant::now()).unwrap()
    };
    let saved = |config| Some(start(config, None).state().hard_state().clone());
    let (with_disk, without_disk) = (saved(of(3).restore(None)), saved(of(3)));
    for (config, hard_state, warnings) in [
        (of(2), None, 1),
        (Config::join(1), None, 1),
        (of(3), with_disk.clone(), 1),
        (of(3), without_disk, 1),
        (of(1), None, 0),
        (of(3).restore(None), None, 0),
        (of(3).restore(None), with_disk, 0),
    ] {
        log.take();
        let case = format!("{config:?} with {hard_state:?}");
        start(config, hard_state);
        let count = log.count("`Config::restore` was not called");
        assert_eq!(count, warnings, "{case}");
    }
    log.take();
    let _node = Raft::new(of(3), LogLimits::default(), MemoryLog::new()).unwrap();
    assert_eq!(log.take(), [""; 0]);
}

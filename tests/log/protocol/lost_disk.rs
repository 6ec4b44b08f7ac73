//! A voter comes back with an empty disk: it gets the log and its vote again.

use std::time::{Duration, Instant};

use streamraft::raft::{LogLimits, LogStore, MemoryLog, RaftMessage, Recovered, Replication};
use streamraft::sim::{Cluster, Conditions, Failure, LogInput, LogNode, World};
use streamraft::{Command, Config, MessageKind, MsgRouter};

use crate::ms;
use crate::protocol::one::One;
use support::seeds::seeds;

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
        cluster.run(ms(1_000)).unwrap();
        let force = Command::ForceNodes(vec![1]);
        assert_eq!(
            cluster.ask(&1, LogInput::Command(force)).unwrap(),
            Some(true)
        );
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
fn a_late_voter_keeps_the_disk_from_which_it_answered_first() {
    let limits = LogLimits::default();
    let mut node = One::tuned(3, MemoryLog::new(), limits, |config| config.restore(None));
    let membership = |node: &One| node.raft.state().hard_state().membership().clone();
    let run_until = |node: &mut One, voters: &[(u64, u32)], number| {
        let mut said = node.settle();
        for _ in 0..1_000 {
            if membership(node).version.number >= number {
                break;
            }
            said.extend(node.wait(ms(1)));
            said = answer(node, &said, voters);
        }
        said
    };
    run_until(&mut node, &[(2, 102), (3, 103)], 2);
    // The disks of the two forced voters are unknown.
    let mut node = node.restart();
    node.wait(ms(200));
    let force = Command::ForceNodes(vec![1, 2, 3, 4, 5]);
    node.raft.command(node.now, force).unwrap();
    let founders = [(2, 102), (3, 103)];
    let mut said = run_until(&mut node, &founders, 3);
    assert_eq!(membership(&node).disks[3..], [0, 0]);
    // Node 4 answers before there is a quorum, and loses its disk at once.
    answer(&mut node, &said, &[(4, 104), (4, 204)]);
    for _ in 0..100 {
        said = answer(&mut node, &said, &founders);
        said.extend(node.wait(ms(1)));
        assert_ne!(membership(&node).disks.get(3), Some(&204));
    }
    assert!(membership(&node).version.number > 3, "it lists the disk");
}

/// Runs three nodes with immediate flushes for five seconds, while one of them may be unreachable.
fn run_plain(
    nodes: &mut [(Replication<usize>, MemoryLog<usize>)],
    now: &mut Instant,
    cut_off: Option<usize>,
) {
    for _ in 0..500 {
        *now += ms(10);
        let mut mail = Vec::new();
        for (from, (node, store)) in nodes.iter_mut().enumerate() {
            node.handle_timeout(*now);
            node.write_to(store);
            if node.wants_flush() {
                node.begin_flush(*now);
                node.flushed_at(*now);
            }
            while let Some(output) = node.poll_output() {
                if let MsgRouter::ToNode(to, message) = output {
                    mail.push((from, to, message));
                }
            }
            let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
            node.read_from(store, cx).unwrap();
        }
        for (from, to, message) in mail {
            if cut_off != Some(from) && cut_off != Some(to) {
                nodes[to].0.receive(*now, &from, message);
            }
        }
    }
}

#[test]
fn a_replication_with_a_plain_config_keeps_a_committed_entry_when_a_disk_is_lost() {
    let start = |id, now| {
        let (config, mut store) = (Config::with_id(id, 0..3).unwrap(), MemoryLog::new());
        let node = Replication::new(config, LogLimits::default(), store.recovered(), now);
        (node.unwrap(), store)
    };
    let mut now = Instant::now();
    let mut nodes = [0, 1, 2].map(|id| start(id, now));
    run_plain(&mut nodes, &mut now, None);
    let leads = |id: &usize| nodes[*id].0.state().lease().is_some();
    let leader = (0..3).find(leads).unwrap();
    let (loser, laggard) = ((leader + 1) % 3, (leader + 2) % 3);
    let index = nodes[leader].0.propose(b"x = 1").unwrap();
    let term = nodes[leader].0.term_at(index);
    run_plain(&mut nodes, &mut now, Some(laggard));
    assert_eq!(nodes[leader].0.commit(), index);
    nodes[loser] = start(loser, now);
    for cut_off in [Some(leader), None, None] {
        run_plain(&mut nodes, &mut now, cut_off);
    }
    for (node, _) in &nodes {
        assert!(node.commit() >= index && node.term_at(index) == term);
    }
}

#[test]
fn a_replication_refuses_a_seed_without_a_first_term() {
    let start = |config| {
        Replication::new(
            config,
            LogLimits::default(),
            Recovered::default(),
            Instant::now(),
        )
    };
    let config = Config::with_id(1_u64, 1..=3).unwrap().seed(7);
    let error = start(config.clone()).unwrap_err().to_string();
    assert!(
        error.starts_with("seed: 7:") && error.contains("set first_term"),
        "{error}"
    );
    let disk = |term| {
        start(config.clone().first_term(term))
            .unwrap()
            .state()
            .hard_state()
            .disk()
    };
    assert_eq!(disk(5), disk(5));
    assert_ne!(disk(5), disk(6));
}

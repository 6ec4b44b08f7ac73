//! New nodes that do not catch up, or that the leader cannot reach.

use std::time::{Duration, Instant};

use streamraft::raft::{LogLimits, MemoryLog, RaftMessage, Recovered, Replication};
use streamraft::sim::{Cluster, LogInput, LogNode, World};
use streamraft::{Command, Config, MsgRouter};
use support::seeds::seeds;

const LIMIT: Duration = Duration::from_secs(30);

/// Node 2 gets no entries, and its slow disk delays its first answer by `delay` steps. Returns the voters at the end.
fn voters_after(delay: u32) -> Vec<u64> {
    const JOIN: u32 = 300;
    let mut now = Instant::now();
    let mut nodes = [1_u64, 2, 3].map(|id| {
        let config = Config::with_id(id, 1..=if id == 1 { 1 } else { 3 }).unwrap();
        let (config, limits) = (config.restore(None), LogLimits::default());
        let node = Replication::new(config, limits, Recovered::default(), now);
        (id, node.unwrap(), MemoryLog::new())
    });
    for step in 0..JOIN + 150 {
        now += Duration::from_millis(10);
        if step == JOIN - 50 {
            let grow = Command::SetNodes(vec![1, 2, 3]);
            nodes[0].1.command(now, grow).unwrap();
        }
        let mut sent = Vec::new();
        for (id, node, store) in &mut nodes {
            node.handle_timeout(now);
            node.write_to(store);
            if node.wants_flush() && (*id != 2 || step >= JOIN + delay) {
                node.begin_flush(now);
                node.flushed_at(now);
            }
            while let Some(output) = node.poll_output() {
                if let MsgRouter::ToNode(to, message) = output {
                    sent.push((*id, to, message));
                }
            }
        }
        for (from, to, message) in sent {
            let is_lost = step < JOIN || to == 2 && !matches!(message, RaftMessage::Election(_));
            if !is_lost {
                let (_, node, _) = nodes.iter_mut().find(|it| it.0 == to).unwrap();
                node.receive(now, &from, message);
            }
        }
    }
    nodes[0].1.state().voters().to_vec()
}

#[test]
fn a_learner_that_has_only_just_answered_is_not_promoted_in_place_of_one_that_has_caught_up() {
    let outcomes: Vec<_> = (0..50).map(voters_after).collect();
    assert!(outcomes.iter().all(|it| !it.contains(&2)), "{outcomes:?}");
    assert!(outcomes.contains(&vec![1, 3]), "{outcomes:?}");
}

/// Asks the leader to replace itself by node 4, which it cannot reach. Returns that leader and the new voters.
fn replace_leader(cluster: &mut Cluster<LogNode<u64>>) -> (u64, Vec<u64>) {
    let leader = cluster.settle(LIMIT).unwrap();
    cluster.cut(&leader, &4);
    cluster.cut(&4, &leader);
    let target: Vec<_> = (1..=4).filter(|id| *id != leader).collect();
    let replace = LogInput::Command(Command::SetNodes(target.clone()));
    assert_eq!(cluster.ask(&leader, replace).unwrap(), Some(true));
    (leader, target)
}

#[test]
fn a_leader_that_cannot_reach_its_replacement_hands_over() {
    for seed in seeds(8) {
        let mut cluster = Cluster::logs(1..=3_u64).joiners([4]).build(seed).unwrap();
        let leader = cluster.settle(LIMIT).unwrap();
        // An unfit successor is better than none.
        for id in (1..=3).filter(|id| *id != leader && seed % 2 == 1) {
            let unfit = LogInput::Command(Command::SetFit(false));
            cluster.ask(&id, unfit).unwrap();
        }
        cluster.run(Duration::from_secs(1)).unwrap();
        let (_, target) = replace_leader(&mut cluster);
        let is_done = |it: &World<_>| it.state(&4).is_some_and(|it| it.voters() == target);
        let took = cluster.run_until(LIMIT, is_done).unwrap();
        assert!(took.is_some(), "{}", cluster.chart());
    }
}

#[test]
fn a_leader_that_waits_for_its_replacement_gives_up_on_successors_that_never_lead() {
    let only_one_leads = |config: Config<u64>| {
        let can_lead = *config.node_id() == 1;
        config.can_lead(can_lead)
    };
    let nodes = Cluster::logs(1..=3_u64).joiners([4]).config(only_one_leads);
    let mut cluster = nodes.build(0).unwrap();
    let (leader, _) = replace_leader(&mut cluster);
    cluster.run(LIMIT).unwrap();
    let is_disturbed = |it: &World<_>| it.lease_holders().all(|(id, _)| *id != leader);
    assert_eq!(cluster.run_until(LIMIT, is_disturbed).unwrap(), None);
}

//! New nodes that do not catch up, or that the leader cannot reach.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use streamraft::raft::{LogLimits, LogStore, MemoryLog, RaftMessage, Replication};
use streamraft::sim::{Cluster, LogInput, LogNode, World};
use streamraft::{Command, Config, MsgRouter, NodeType};
use support::seeds::seeds;

const LIMIT: Duration = Duration::from_secs(30);

/// A sender, a receiver and their message.
type Letter = (u64, u64, RaftMessage<u64>);

/// Nodes with ids from 1, whose test decides which messages arrive.
struct Nodes {
    now: Instant,
    all: BTreeMap<u64, (Replication<u64>, MemoryLog<u64>)>,
    /// This node's disk does not flush.
    stalled: Option<u64>,
    starts: u64,
}

impl Nodes {
    /// Each node lists the ids up to its number in `lists`.
    fn new(lists: &[u64]) -> Self {
        let mut nodes = Self {
            now: Instant::now(),
            all: BTreeMap::new(),
            stalled: None,
            starts: 0,
        };
        for (id, listed) in (1..).zip(lists) {
            nodes.start(id, *listed, MemoryLog::new());
        }
        nodes
    }

    /// Only node 1 can lead.
    fn start(&mut self, id: u64, listed: u64, mut store: MemoryLog<u64>) {
        self.starts += 1;
        let config = Config::with_id(id, 1..=listed).unwrap().can_lead(id == 1);
        let config = config.seed(self.starts).first_term(1);
        let node = Replication::new(config, LogLimits::default(), store.recovered(), self.now);
        self.all.insert(id, (node.unwrap(), store));
    }

    fn leader(&mut self) -> &mut Replication<u64> {
        &mut self.all.get_mut(&1).unwrap().0
    }

    fn grow_to(&mut self, last: u64) {
        let (now, grow) = (self.now, Command::SetNodes((1..=last).collect()));
        self.leader().command(now, grow).unwrap();
    }

    /// Takes steps of 10 ms, and returns the messages that were held back.
    fn run(&mut self, steps: u32, is_held: impl Fn(&Letter) -> bool) -> Vec<Letter> {
        let mut held = Vec::new();
        for _ in 0..steps {
            self.now += Duration::from_millis(10);
            let mut sent = Vec::new();
            for (id, (node, store)) in &mut self.all {
                node.handle_timeout(self.now);
                node.write_to(store);
                if node.wants_flush() && self.stalled != Some(*id) {
                    node.begin_flush(self.now);
                    node.flushed_at(self.now);
                }
                while let Some(output) = node.poll_output() {
                    if let MsgRouter::ToNode(to, message) = output {
                        sent.push((*id, to, message));
                    }
                }
            }
            held.extend(sent.extract_if(.., |it| is_held(it)));
            self.deliver(sent);
        }
        held
    }

    fn deliver(&mut self, letters: Vec<Letter>) {
        for (from, to, message) in letters {
            if let Some((node, _)) = self.all.get_mut(&to) {
                node.receive(self.now, &from, message);
            }
        }
    }
}

fn is_log_for(id: u64, (_, to, message): &Letter) -> bool {
    *to == id && !matches!(message, RaftMessage::Election(_))
}

/// Node 2 gets no entries, and its slow disk delays its first answer by `delay` steps. Returns the voters at the end.
fn voters_after(delay: u32) -> Vec<u64> {
    let mut nodes = Nodes::new(&[1, 3, 3]);
    nodes.stalled = Some(2);
    nodes.run(250, |_| true);
    nodes.grow_to(3);
    nodes.run(50, |_| true);
    nodes.run(delay, |it| is_log_for(2, it));
    nodes.stalled = None;
    nodes.run(150 - delay, |it| is_log_for(2, it));
    nodes.leader().state().voters().to_vec()
}

fn three_voters() -> Nodes {
    let mut nodes = Nodes::new(&[3, 3, 3]);
    nodes.run(300, |_| false);
    assert_eq!(nodes.leader().commit(), 1);
    nodes
}

#[test]
fn a_new_disk_gets_its_log_and_vote_while_listed_nodes_have_not_started() {
    let mut nodes = three_voters();
    nodes.grow_to(5);
    nodes.run(50, |_| false);
    nodes.start(2, 5, MemoryLog::new());
    nodes.run(200, |_| false);
    let node = &nodes.all[&2].0;
    assert_eq!(
        (node.commit(), node.state().node_type()),
        (1, NodeType::Follower)
    );
    assert_eq!(nodes.leader().state().waiting_for(), [4, 5]);
}

#[test]
fn a_truncated_list_evicts_nobody_although_its_node_has_no_entry_yet() {
    let mut nodes = Nodes::new(&[3, 3, 3]);
    nodes.run(300, |it| is_log_for(2, it));
    assert_eq!((nodes.leader().commit(), nodes.all[&2].0.commit()), (1, 0));
    let (node, store) = nodes.all.get_mut(&2).unwrap();
    let config = Config::with_id(2, [2]).unwrap();
    *node = Replication::new(config, LogLimits::default(), store.recovered(), nodes.now).unwrap();
    nodes.run(50, |it| is_log_for(2, it));
    nodes.run(300, |_| false);
    let state = nodes.leader().state();
    assert_eq!([state.target(), state.voters()], [[1, 2, 3]; 2]);
}

/// The log allows a step for the demotion of node 2. The answer from its old disk cancels the demotion, and completes the quorum that the
/// next step needs.
#[test]
fn a_lagging_learner_is_not_promoted_in_place_of_a_cancelled_demotion() {
    let mut nodes = three_voters();
    let old_disk = nodes.all[&2].1.clone();
    nodes.start(2, 3, MemoryLog::new());
    nodes.start(4, 4, MemoryLog::new());
    nodes.grow_to(4);
    let is_held = |it: &Letter| it.1 == 3 || is_log_for(4, it);
    nodes.run(8, is_held);
    assert_ne!(nodes.leader().election().stats().other_disks, 0);
    nodes.start(2, 3, old_disk);
    nodes.run(100, is_held);
    let state = nodes.leader().state();
    assert_eq!((state.term(), state.voters()), (1, &[1, 2, 3][..]));
    assert_eq!(state.waiting_for(), [4]);
}

#[test]
fn a_late_acknowledgement_from_a_lost_disk_earns_the_new_disk_no_vote() {
    for delay in 150..160 {
        let mut nodes = three_voters();
        nodes.leader().propose(b"x").unwrap();
        let late = nodes.run(3, |it| it.0 == 2 && is_log_for(1, it));
        assert!(!late.is_empty());
        nodes.start(2, 3, MemoryLog::new());
        nodes.run(delay, |it| is_log_for(2, it));
        assert_eq!(nodes.leader().state().learners(), [2]);
        nodes.deliver(late);
        nodes.run(50, |it| is_log_for(2, it));
        assert_eq!(nodes.leader().state().voters(), [1, 3], "{delay}");
        nodes.run(50, |_| false);
        assert_eq!(nodes.leader().state().voters(), [1, 2, 3], "{delay}");
    }
}

#[test]
fn a_late_message_from_another_disk_does_not_void_the_acknowledgements_of_a_voter() {
    let mut nodes = three_voters();
    let is_held = |it: &Letter| it.0 == 2 && !is_log_for(1, it);
    let Some((.., RaftMessage::Election(mut late))) = nodes.run(20, is_held).pop() else {
        panic!("node 2 has answered no heartbeat");
    };
    nodes.run(50, |_| false);
    late.disk ^= 1;
    nodes.deliver(vec![(2, 1, late.into())]);
    let index = nodes.leader().propose(b"x").unwrap();
    nodes.run(10, |it| it.0 == 3 || is_held(it));
    assert_eq!(nodes.leader().commit(), index);
}

#[test]
fn a_learner_gets_the_log_although_its_first_heartbeat_responses_are_lost() {
    let mut nodes = three_voters();
    nodes.start(4, 4, MemoryLog::new());
    nodes.grow_to(4);
    nodes.run(50, |it| it.0 == 4 && !is_log_for(1, it));
    assert_eq!(nodes.all[&4].0.commit(), 1);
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

//! Clusters driven step by step: what each fault does, and what an observer sees.

use streamraft::sim::{Cluster, Conditions, World};
use streamraft::{
    Command, Election, Inbound, LogPosition, MembershipVersion, Message, MessageKind, NodeType,
};

use crate::cluster::ms;

fn three() -> Cluster<Election<u64>> {
    Cluster::elections([1, 2, 3]).build(3).unwrap()
}

#[test]
fn a_cluster_on_a_good_network_elects_a_leader_and_keeps_it() {
    let mut cluster = three();
    let leader = cluster.settle(ms(400)).unwrap();
    let term = cluster.world().state(&leader).unwrap().term();
    cluster.run(ms(60_000)).unwrap();
    let (holder, state) = cluster.world().lease_holders().next().unwrap();
    assert_eq!((*holder, state.term()), (leader, term));
    assert_eq!(cluster.world().summary().elections, 1);
}

#[test]
fn a_paused_leaders_lease_expires_by_its_own_clock() {
    let mut cluster = three();
    let leader = cluster.settle(ms(400)).unwrap();
    let holds = |cluster: &Cluster<Election<u64>>| {
        let mut holders = cluster.world().lease_holders();
        holders.any(|(id, _)| *id == leader)
    };
    cluster.pause(&leader, ms(1_000));
    cluster.run(ms(90)).unwrap();
    assert!(holds(&cluster), "its application goes on reading it");
    cluster.run(ms(100)).unwrap();
    assert!(!holds(&cluster));
    let state = cluster.world().state(&leader).unwrap().node_type();
    assert_eq!(state, NodeType::Leader, "it does not know yet");
    cluster.run(ms(300)).unwrap();
    assert_eq!(cluster.world().leaders().count(), 2, "another leads by now");
    cluster.run(ms(600)).unwrap();
    assert_eq!(cluster.world().leaders().count(), 1);
}

#[test]
fn a_one_way_cut_blocks_only_one_direction() {
    let mut cluster = three();
    let leader = cluster.settle(ms(400)).unwrap();
    let follower = if leader == 1 { 2 } else { 1 };
    let start = cluster.world().now();
    cluster.cut(&leader, &follower);
    cluster.run(ms(300)).unwrap();
    let world = cluster.world();
    let arrived = |from, to| world.last_arrival(from, to).unwrap();
    assert!(arrived(&leader, &follower) < start + ms(10));
    assert!(
        arrived(&follower, &leader) > start + ms(100),
        "it asks for votes"
    );
    assert_eq!(world.connected_for(&leader, &follower), ms(0));
    assert!(world.connected_for(&follower, &leader) > ms(300));
}

#[test]
fn a_voter_with_a_stalled_disk_sends_no_vote() {
    let mut cluster = three();
    let leader = cluster.settle(ms(400)).unwrap();
    let (voter, candidate) = (1 + leader % 3, 1 + (leader + 1) % 3);
    let term = cluster.world().state(&voter).unwrap().term();
    cluster.crash(&leader).unwrap();
    cluster.stall(&voter, ms(800));
    cluster.run(ms(500)).unwrap();
    let world = cluster.world();
    assert!(world.is_writing(&voter), "it has a vote to save");
    let saved = world.saved(&voter).unwrap().as_ref().unwrap();
    assert_eq!(saved.term(), term, "nothing is on the disk yet");
    assert_eq!(world.leader(), None, "its vote has not left");
    cluster.run(ms(1_500)).unwrap();
    assert!(!cluster.world().is_writing(&voter));
    let leader = cluster.world().leader().unwrap();
    assert!([voter, candidate].contains(leader));
}

#[test]
fn saved_state_survives_a_restart_but_not_a_wipe() {
    let mut cluster = three();
    let leader = cluster.settle(ms(400)).unwrap();
    let saved = cluster.world().saved(&leader).unwrap().clone();
    cluster.restart(&leader).unwrap();
    let restored = cluster
        .world()
        .node(&leader)
        .unwrap()
        .state()
        .hard_state()
        .clone();
    assert_eq!(Some(restored), saved);
    cluster.wipe(&leader).unwrap();
    assert_eq!(cluster.world().saved(&leader), Some(&None));
    assert_eq!(cluster.world().disks(&leader), 2);
    // Without its disk, the node does not vote until a leader tells it that it is a voter.
    cluster.start(&leader).unwrap();
    assert_eq!(
        cluster.world().state(&leader).unwrap().node_type(),
        NodeType::Learner
    );
    cluster.settle(ms(2_000)).unwrap();
    cluster.run(ms(500)).unwrap();
    assert_eq!(
        cluster.world().state(&leader).unwrap().node_type(),
        NodeType::Follower
    );
}

#[test]
fn a_spare_replaces_a_node_that_lost_its_disk() {
    let mut cluster = Cluster::elections([1_u64, 2, 3])
        .spares([9])
        .build(1)
        .unwrap();
    let leader = cluster.settle(ms(400)).unwrap();
    // A cluster cannot be founded without one of its founders.
    cluster.run(ms(100)).unwrap();
    assert!(cluster.world().node(&9).is_none());
    cluster.lose_disk(&leader).unwrap();
    assert!(cluster.world().is_gone(&leader) && cluster.world().node(&9).is_some());
    // Without a second disk, there would be no quorum that remembers the votes.
    let other = if leader == 1 { 2 } else { 1 };
    cluster.lose_disk(&other).unwrap();
    assert!(!cluster.world().is_gone(&other));
    let mut nodes = vec![1, 2, 3, 9];
    nodes.retain(|id| *id != leader);
    let next = cluster.settle(ms(2_000)).unwrap();
    let taken = cluster
        .ask(&next, Command::SetNodes(nodes.clone()))
        .unwrap();
    assert_eq!(taken, Some(true));
    cluster.run(ms(2_000)).unwrap();
    assert_eq!(cluster.world().state(&9).unwrap().voters(), nodes);
    cluster.recover().unwrap();
    assert!(cluster.world().node(&leader).is_none(), "gone is gone");
}

#[test]
fn clocks_run_at_their_own_rates() {
    let mut cluster = three();
    cluster.set_rate(&1, 50_000);
    cluster.set_rate(&2, -50_000);
    let at = |cluster: &Cluster<Election<u64>>, id| {
        let world = cluster.world();
        world.clock_at(&id, world.now()).unwrap()
    };
    let before = [1, 2, 3].map(|id| at(&cluster, id));
    cluster.run(ms(1_000)).unwrap();
    let passed = [0, 1, 2].map(|i| at(&cluster, i as u64 + 1) - before[i]);
    assert_eq!(passed, [ms(1_050), ms(950), ms(1_000)]);
    let time = cluster.world().time_when(&1, before[0] + ms(525)).unwrap();
    assert_eq!(time, ms(500));
}

#[test]
fn calls_to_nodes_that_are_not_running_do_nothing() {
    let mut cluster = three();
    cluster.crash(&1).unwrap();
    assert_eq!(cluster.ask(&1, Command::Resign).unwrap(), None);
    assert_eq!(cluster.ask(&7, Command::Resign).unwrap(), None);
    assert_eq!(cluster.call(&7, |_, _| ()).unwrap(), None);
    cluster.start(&7).unwrap();
    cluster.pause(&7, ms(5));
    cluster.cut(&7, &1);
    assert_eq!(cluster.world().well_for(&7), ms(0));
    assert!(cluster.world().state(&1).is_none());
}

#[test]
fn messages_are_lost_at_the_configured_rate() {
    let mut cluster = Cluster::elections([1_u64, 2]).build(2).unwrap();
    cluster.settle(ms(400)).unwrap();
    let count = |cluster: &Cluster<Election<u64>>| cluster.world().summary().clone();
    let before = count(&cluster);
    cluster.set_conditions(Conditions::good().loss(250));
    cluster.run(ms(120_000)).unwrap();
    let after = count(&cluster);
    let share = (after.lost - before.lost) as f64 / (after.messages - before.messages) as f64;
    assert!((0.23..0.27).contains(&share), "{share}");
}

#[test]
fn a_chart_shows_arrows_states_and_losses() {
    let mut cluster = three();
    let leader = cluster.settle(ms(400)).unwrap();
    cluster.crash(&leader).unwrap();
    cluster.run(ms(20)).unwrap();
    cluster.set_conditions(Conditions::good().loss(1_000));
    cluster.run(ms(60)).unwrap();
    let chart = cluster.chart();
    println!("{chart}");
    for part in [
        "leader, term 1",
        "▶",
        "Heartbeat, term 1",
        "(sent ",
        "crashes",
        "follower of",
    ] {
        assert!(chart.contains(part), "{part} is missing in\n{chart}");
    }
    cluster.run(ms(300)).unwrap();
    assert!(cluster.chart().contains("✗"), "{}", cluster.chart());
    assert!(cluster.chart().lines().count() <= 41);
}

/// A node that lost its disk learns its membership from a leader. If it restarts before, it takes the list in its settings, and may
/// show that to others.
#[test]
fn a_wiped_node_may_answer_before_it_hears_of_its_membership() {
    let mut cluster = three();
    let leader = cluster.settle(ms(400)).unwrap();
    let wiped = 1 + leader % 3;
    cluster.run(ms(100)).unwrap();
    cluster.wipe(&wiped).unwrap();
    cluster.start(&wiped).unwrap();
    let has_saved = |world: &World<Election<u64>>| world.saved(&wiped) != Some(&None);
    assert!(cluster.run_until(ms(100), has_saved).unwrap().is_some());
    cluster.restart(&wiped).unwrap();
    // A request from before the cluster was founded arrives late.
    let kind = MessageKind::VoteRequest {
        position: LogPosition::default(),
        transfer: false,
    };
    let late = Message::new(1, MembershipVersion::new(0, 1), kind);
    let taken = cluster.call(&wiped, |node, now| {
        node.handle(now, Inbound::FromNode(leader, late))
    });
    assert_eq!(taken.unwrap(), Some(Ok(())));
    cluster.run(ms(1_000)).unwrap();
    let state = cluster.world().state(&wiped).unwrap();
    assert_eq!(state.node_type(), NodeType::Follower);
}

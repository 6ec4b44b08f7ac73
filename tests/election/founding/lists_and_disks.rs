//! Operators edit lists, lose disks and clone machines.

use std::time::Instant;

use streamraft::{
    Command, Config, Election, HardState, Inbound, Membership, MembershipVersion, Message,
    MessageKind, MsgRouter, NodeType,
};
use tracing::Level;

use crate::cluster::ms;
use crate::founding::world::{Act, Host, MS, SECOND, World};
use crate::one::{
    HEARTBEAT, One, config, heartbeat_response, held, pre_vote, round, unfit_response, vote,
};

/// An action of the operator on one node.
enum Step {
    Start(&'static [u64]),
    Stop,
    /// The node's volume is lost, and it gets an empty one.
    LoseDisk,
    /// The node gets its first volume back.
    FirstDisk,
}
use Step::{FirstDisk, LoseDisk, Start, Stop};

/// Plays the steps, and returns the world as it is at second `until`.
fn play(steps: &[(u64, u64, Step)], until: u64) -> World {
    let mut world = World::new(1, 7, 1, false);
    for (second, id, step) in steps {
        let (at, when) = (*id as usize - 1, second * SECOND);
        match step {
            Start(list) => {
                world.plan(when, Act::Stop(at));
                world.plan(when, Act::Start(at, Some(list.to_vec())));
            }
            Stop => world.plan(when, Act::Stop(at)),
            LoseDisk => world.plan(when, Act::SwapDisk(at, None)),
            FirstDisk => world.plan(when, Act::SwapDisk(at, Some(0))),
        }
    }
    world.run(until * SECOND).expect("one leader at most");
    world
}

/// The voters of the only leader.
fn voters(world: &World) -> Vec<u64> {
    world
        .leader()
        .membership()
        .expect("it leads")
        .voters
        .clone()
}

/// The first replica was down while two more were started with the longer list. They founded a cluster of their own.
#[test]
fn new_replicas_wait_for_the_original_node_to_return() {
    let grown: &[u64] = &[1, 2, 3];
    let mut steps = vec![(0, 1, Start(&[1])), (3, 1, Stop)];
    steps.extend([(4, 2, Start(grown)), (4, 3, Start(grown))]);
    let world = play(&steps, 9);
    assert!(world.leaders().is_empty(), "they wait for node 1");

    steps.push((10, 1, Start(grown)));
    assert_eq!(voters(&play(&steps, 15)), [1, 2, 3]);
}

#[test]
fn three_replicas_grow_to_five_in_a_rolling_restart() {
    let (three, five): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 3, 4, 5]);
    let world = play(
        &[
            (0, 1, Start(three)),
            (0, 2, Start(three)),
            (0, 3, Start(three)),
            (5, 4, Start(five)),
            (5, 5, Start(five)),
            (7, 3, Start(five)),
            (9, 2, Start(five)),
            (11, 1, Start(five)),
        ],
        16,
    );
    assert_eq!(voters(&world), [1, 2, 3, 4, 5]);
}

/// The new list was ignored in silence (hashicorp/raft 532). So the next failure left the cluster without a leader.
#[test]
fn a_node_is_replaced_by_editing_the_list() {
    let (old, new): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 4]);
    let mut steps = vec![(0, 1, Start(old)), (0, 2, Start(old)), (0, 3, Start(old))];
    steps.extend([
        (5, 3, Stop),
        (6, 4, Start(new)),
        (10, 1, Start(new)),
        (15, 2, Start(new)),
    ]);
    assert_eq!(voters(&play(&steps, 20)), [1, 2, 4]);

    steps.push((22, 1, Stop));
    assert_eq!(voters(&play(&steps, 27)), [1, 2, 4]);
}

/// An old replica that only restarts still has its old list.
#[test]
fn a_restart_with_the_old_list_does_not_undo_the_new_one() {
    let (old, new): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 3, 4]);
    let mut steps = vec![(0, 1, Start(old)), (0, 2, Start(old)), (0, 3, Start(old))];
    steps.extend([(5, 4, Start(new)), (5, 1, Start(new)), (10, 2, Start(old))]);
    assert_eq!(voters(&play(&steps, 15)), [1, 2, 3, 4]);
}

/// The first node of a cluster came back with an empty disk and the list of its first day (openraft 2002).
#[test]
fn the_first_node_rejoins_with_an_empty_disk_and_its_old_list() {
    let grown: &[u64] = &[1, 2, 3];
    for back in [10, 15] {
        let world = play(
            &[
                (0, 1, Start(&[1])),
                (3, 1, Start(grown)),
                (3, 2, Start(grown)),
                (3, 3, Start(grown)),
                (10, 1, LoseDisk),
                (back, 1, Start(&[1])),
            ],
            back + 7,
        );
        assert_eq!(voters(&world), [1, 2, 3], "back after {} s", back - 10);
    }
}

/// Discovery showed each node only those that had started before it (etcd 5909).
#[test]
fn nodes_that_list_only_earlier_nodes_form_one_cluster() {
    let world = play(
        &[
            (0, 1, Start(&[1])),
            (5, 2, Start(&[1, 2])),
            (10, 3, Start(&[1, 2, 3])),
            (20, 1, Start(&[1, 2, 3])),
        ],
        27,
    );
    assert_eq!(voters(&world), [1, 2, 3]);
}

/// A node with an empty folder no longer votes, and neither does one whose old folder returns.
#[test]
fn a_voter_rejoins_without_its_volume_and_again_with_it() {
    let all: &[u64] = &[1, 2, 3];
    let mut steps = vec![(0, 1, Start(all)), (0, 2, Start(all)), (0, 3, Start(all))];
    steps.extend([(5, 2, LoseDisk), (5, 2, Start(all))]);
    let before = play(&steps, 9);
    assert_eq!(voters(&before), all);
    steps.extend([(10, 2, FirstDisk), (10, 2, Start(all))]);
    let after = play(&steps, 15);
    assert_eq!(voters(&after), all);
    let disk = |world: &World| {
        let leader = world.leaders()[0];
        world.hosts[leader].membership().expect("it leads").disks[1]
    };
    assert_ne!(disk(&before), disk(&after), "its vote went with its disk");
}

/// After a restart, a node knows the disks of its peers only from its saved membership. Disk 0 means that the peer has no store.
#[test]
fn a_restarted_node_counts_votes_only_from_the_listed_disk() {
    for (disk, counts) in [(11, true), (13, false), (0, false)] {
        let mut membership = Membership::initial([1_u64, 2]);
        let version = MembershipVersion::new(5, 2);
        membership.version = version;
        (membership.cluster_id, membership.disks) = (7, [11, 12].into());
        let saved = HardState::new(5, None, membership).with_disk(12);
        let config = Config::with_id(2, [1, 2]).unwrap().restore(saved);
        let mut node = Election::new(config, Instant::now()).unwrap();
        let mut has_led = false;
        for _ in 0..20 {
            let now = node.poll_timeout().expect("a voter has a deadline");
            node.handle_timeout(now);
            while let Some(output) = node.poll_output() {
                let MsgRouter::ToNode(1, request) = output else {
                    continue;
                };
                let (granted, leader) = (true, None);
                let yes = match request.kind {
                    MessageKind::PreVoteRequest { round, .. } => MessageKind::PreVoteResponse {
                        round,
                        granted,
                        leader,
                    },
                    MessageKind::VoteRequest { .. } => {
                        MessageKind::VoteResponse { granted, leader }
                    }
                    _ => continue,
                };
                let yes = Message::new(request.term, version, yes).with_origin(7, disk);
                node.handle(now, Inbound::FromNode(1, yes)).unwrap();
            }
            has_led |= node.state().node_type() == NodeType::Leader;
        }
        assert_eq!(has_led, counts, "votes from disk {disk}");
    }
}

/// Node 1, just elected in term 6. The votes of nodes 1 to 3 are tied to these disks, where 0 matches any disk.
/// Node 2 has voted from disk 12.
fn leader_with_disks(disks: [u32; 3]) -> One {
    let mut membership = Membership::initial(1..=3);
    membership.version = MembershipVersion::new(5, 2);
    (membership.cluster_id, membership.disks) = (7, disks.into());
    let saved = HardState::new(5, None, membership).with_disk(11);
    let mut node = One::new(config(1, 3).restore(saved));
    let out = node.wait(HEARTBEAT * 30);
    let round = out.round_asked().expect("it campaigns");
    answer(&mut node, (2, 12), 5, pre_vote(round, true));
    answer(&mut node, (2, 12), 6, vote(true));
    assert_eq!(node.state().node_type(), NodeType::Leader);
    node
}

/// Delivers a message from a member that runs on this disk.
fn answer(node: &mut One, (from, disk): (u64, u32), term: u64, kind: MessageKind<u64>) {
    let message = Message::new(term, held(node).version, kind).with_origin(7, disk);
    let input = Inbound::FromNode(from, message);
    node.election.handle(node.now, input).unwrap();
    node.drain();
}

/// Responses can be delayed and reordered, so only the response to the newest heartbeat shows which disk a voter runs on.
#[test]
fn a_voter_loses_its_vote_only_if_its_newest_response_comes_from_another_disk() {
    // The responses of node 3 in their order of arrival, each with its disk, term and round.
    for (responses, expected) in [
        (&[(23, 6, 100_000), (13, 6, 0)][..], &[1, 2][..]),
        (&[(23, 6, 0), (13, 6, 100_000)], &[1, 2, 3]),
        (&[(23, 5, 100_000)], &[1, 2, 3]),
    ] {
        let mut node = leader_with_disks([11, 12, 13]);
        node.wait(HEARTBEAT);
        for &(disk, term, round) in responses {
            answer(&mut node, (3, disk), term, heartbeat_response(round));
        }
        answer(&mut node, (2, 12), 6, heartbeat_response(100_000));
        assert_eq!(node.state().voters(), expected, "{responses:?}");
    }
}

/// Requests the voters 1 to `last`. Returns the round of the heartbeat that carries the new membership.
fn grow(node: &mut One, last: u64) -> u64 {
    node.wait(ms(1));
    let command = Command::SetNodes((1..=last).collect());
    round(&node.command(command).expect("a good list"))
}

#[test]
fn an_unlisted_voter_stays_tied_to_the_disk_it_voted_from_when_the_membership_changes() {
    for (disk, counts) in [(12, true), (22, false)] {
        let mut node = leader_with_disks([11, 0, 13]);
        let round = grow(&mut node, 4);
        answer(&mut node, (2, disk), 6, heartbeat_response(round));
        assert_eq!(node.leads(), counts, "a response from disk {disk}");
    }
}

/// A member without a store limits the lease to an election timeout. The membership does not list the disks of learners.
#[test]
fn a_membership_change_keeps_a_long_lease_if_the_learner_has_a_store() {
    let mut node = leader_with_disks([11, 12, 13]);
    answer(&mut node, (2, 12), 6, unfit_response(0));
    // The leader stalls until just before its lease expires, so it asks for a longer one.
    node.wait(HEARTBEAT);
    node.now += ms(340);
    let round = grow(&mut node, 4);
    answer(&mut node, (4, 14), 6, heartbeat_response(round));
    let round = grow(&mut node, 5);
    answer(&mut node, (2, 12), 6, heartbeat_response(round));
    assert_eq!(node.state().learners(), [4, 5]);
    let left = node.state().lease().expect("it leads") - node.now;
    assert!(left > ms(3_000), "{left:?}");
}

/// moby/swarmkit#1148: a follower's machine was cloned, and both run. The leader reaches one of them, then the other.
#[test]
fn a_cloned_follower_does_not_depose_the_leader() {
    let all: &[u64] = &[1, 2, 3];
    let steps = vec![(0, 1, Start(all)), (0, 2, Start(all)), (0, 3, Start(all))];
    let mut world = play(&steps, 5);
    let leader = world.leaders()[0];
    let term = |world: &World| world.hosts[leader].hard_state().map(HardState::term);
    let before = term(&world);
    let follower = (leader + 1) % 3;
    let id = world.hosts[follower].id;
    let clone = world.clone_host(follower);
    world.plan(world.now, Act::Start(clone, None));
    for second in 6..60 {
        let reached = if second % 2 == 0 { clone } else { follower };
        for at in 0..3 {
            world.plan(world.now, Act::Misdirect(at, id, reached));
        }
        world.run(second * SECOND).expect("one leader at most");
        assert_eq!((world.leaders(), term(&world)), (vec![leader], before));
    }
}

/// A new leader would need a promise that the lost voters made.
#[test]
fn no_node_leads_after_two_of_three_disks_are_lost() {
    let all: &[u64] = &[1, 2, 3];
    let mut steps = vec![(0, 1, Start(all)), (0, 2, Start(all)), (0, 3, Start(all))];
    steps.extend([
        (5, 1, LoseDisk),
        (5, 2, LoseDisk),
        (6, 1, Start(all)),
        (6, 2, Start(all)),
    ]);
    assert!(play(&steps, 15).leaders().is_empty());
    // Now no disk is left that a new cluster could contradict.
    steps.extend([(16, 3, LoseDisk), (16, 3, Start(all))]);
    steps.extend([
        (16, 1, LoseDisk),
        (16, 1, Start(all)),
        (16, 2, LoseDisk),
        (16, 2, Start(all)),
    ]);
    assert_eq!(voters(&play(&steps, 22)), all);
}

/// Three nodes have a leader, and the two others get empty disks at second 5. Returns the world and the leader's position.
fn two_disks_lost() -> (World, usize) {
    let all: &[u64] = &[1, 2, 3];
    let steps = [(0, 1, Start(all)), (0, 2, Start(all)), (0, 3, Start(all))];
    let mut world = play(&steps, 5);
    let last = world.leaders()[0];
    for at in (0..3).filter(|at| *at != last) {
        world.plan(world.now, Act::SwapDisk(at, None));
        world.plan(world.now, Act::Start(at, None));
    }
    (world, last)
}

/// Pods have no volumes, and their machines are replaced in turn or at once. Once, no leader was elected any more: the first
/// two pods had taken over the list of a cluster without a quorum, so they no longer counted as new.
#[test]
fn nodes_found_a_new_cluster_after_the_leader_was_the_last_to_lose_its_disk() {
    for later in [1, 20, 100, 500, 2_000, 10_000] {
        let (mut world, last) = two_disks_lost();
        let old = world.hosts[last].hard_state().expect("it runs").clone();
        if later >= 500 {
            // The date was wrong when the first cluster was founded, and is right now. But the others have heard of the first
            // cluster's last term.
            world.date = 0;
        }
        let lost = world.now + later * MS;
        world.plan(lost, Act::SwapDisk(last, None));
        world.plan(lost + SECOND, Act::Start(last, None));
        world.run(lost + 8 * SECOND).expect("one leader at most");
        assert_eq!(voters(&world), [1, 2, 3], "{later} ms later");
        let new = world.leader().hard_state().expect("it leads");
        assert_ne!(new.membership().cluster_id, old.membership().cluster_id);
        assert!(
            new.term() > old.term(),
            "{later} ms later, the tokens go on"
        );
    }
}

/// A volume was not lost, only not mounted. The nodes on empty disks must not have founded another cluster meanwhile.
#[test]
fn a_cluster_goes_on_when_one_of_the_lost_disks_returns() {
    let (mut world, last) = two_disks_lost();
    world.run(15 * SECOND).expect("one leader at most");
    assert!(
        world.leaders().is_empty(),
        "one of three disks is no quorum"
    );
    let survivor = &world.hosts[last];
    let cluster = survivor.cluster();
    // The leader may have taken away one node's vote before it lost its quorum.
    let voters_left = &survivor.membership().expect("it runs").voters;
    let back = voters_left.iter().find(|id| **id != survivor.id);
    let back = *back.expect("it is no quorum") as usize - 1;
    world.plan(world.now, Act::SwapDisk(back, Some(0)));
    world.plan(world.now, Act::Start(back, None));
    world.run(22 * SECOND).expect("one leader at most");
    assert_eq!(voters(&world), [1, 2, 3]);
    assert_eq!(world.leader().cluster(), cluster);
}

/// Two deployments use the same names. A follower's name resolves to either of them.
#[test]
fn a_second_deployment_under_the_same_names_founds_no_second_cluster() {
    let all: &[u64] = &[1, 2, 3];
    let steps = [(0, 1, Start(all)), (0, 2, Start(all)), (0, 3, Start(all))];
    let mut world = play(&steps, 5);
    world.has_one_list = true;
    let leader = world.leaders()[0];
    let cluster = world.hosts[leader].cluster();
    for at in 0..3 {
        let twin = world.clone_host(at);
        world.plan(world.now, Act::SwapDisk(twin, None));
        world.plan(world.now, Act::Start(twin, None));
    }
    for second in 6..60 {
        for (from, to) in (0..6).flat_map(|from| (0..3).map(move |to| (from, to))) {
            let is_second = to != leader && (second + to as u64).is_multiple_of(3);
            let reached = if is_second { to + 3 } else { to };
            world.plan(world.now, Act::Misdirect(from, to as u64 + 1, reached));
        }
        world.run(second * SECOND).expect("one leader at most");
        let mut known = world.hosts.iter().filter_map(Host::cluster);
        assert!(known.all(|known| Some(known) == cluster));
    }
    assert_eq!(world.leaders(), [leader]);
}

#[test]
fn the_last_voter_with_its_disk_says_what_to_do() {
    let (traced, _guard) = support::traces::listen(Level::WARN);
    let (mut world, last) = two_disks_lost();
    world.run(15 * SECOND).expect("one leader at most");
    let lines = traced.lines();
    let lines = lines
        .iter()
        .filter(|line| line.contains("lost their disks"));
    let lines: Vec<_> = lines.collect();
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(
        lines[0].contains("restart this node on an empty disk as well")
            && lines[0].contains(&format!("node={}", last + 1))
    );
}

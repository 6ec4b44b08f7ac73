//! Rules that must hold in every state, and events that a run must have seen to prove anything.

use streamraft::{Membership, MessageKind};

use crate::bounds::Bounds;
use crate::clocks::Drift;
use crate::cluster::World;
use crate::letters::Letter;
use crate::node::{Fault, Node};

/// An event that a step can show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sight {
    Leader,
    /// Another node leads in a later term.
    LaterLeader,
    LeaderAfterRestart,
    Transfer,
    Lease,
    /// A lease ends and another begins.
    NextLease,
    FourVoters,
    /// A new voter has replaced one of three.
    OtherThree,
    Founded,
    FoundedAfterLoss,
}

impl From<Sight> for u32 {
    fn from(sight: Sight) -> Self {
        sight as Self
    }
}

/// Checks what a step has done to one node.
pub(crate) fn look(bounds: &Bounds, before: &World, after: &mut World, was: &Node) {
    let Some(node) = after.node(was.id) else {
        return;
    };
    let nodes = after.nodes.iter().flatten();
    // Only leases rely on clocks that run at similar rates.
    let leases = bounds.drift != Drift::Any && nodes.filter(|node| node.holds_lease()).count() > 1;
    let is_changed = node.membership() != was.membership();
    let is_back = node.holds_lease() && !was.holds_lease() && node.term() == before.leased;
    let apart = is_changed && !quorums_overlap(after);
    let clusters = is_changed && has_two_clusters(after);
    after.fault = after
        .fault
        .or(leases.then_some(Fault::TwoLeases))
        .or(is_back.then_some(Fault::TokenTwice))
        .or(apart.then_some(Fault::QuorumsApart))
        .or(clusters.then_some(Fault::TwoClusters))
        .or(judge_vote(after, was, node));
    if node.leads() {
        after.fault = after.fault.or(judge_leader(before, was, node));
        see_leader(before, after, was, node);
    }
}

/// Checks whether new letters contradict any letter in flight. Letters stay in flight, so a contradiction
/// is found when the second letter is sent.
pub(crate) fn look_at_letters(world: &mut World, sent: &[&'static Letter]) {
    let clashes =
        |letter: &&'static Letter| world.post.iter().find_map(|other| clash(letter, other));
    world.fault = world.fault.or(sent.iter().find_map(clashes));
}

/// Checks that a new vote goes to a candidate whose membership is at least as new as the voter's. A voter may repeat an
/// old vote later, when it knows more.
fn judge_vote(world: &World, was: &Node, node: &Node) -> Option<Fault> {
    let (old, new) = (&was.body.disk, &node.body.disk);
    let candidate = world.node(*new.voted_for()?)?;
    let is_new = (old.term(), old.voted_for()) != (new.term(), new.voted_for());
    (is_new && candidate.membership_version() < node.membership_version())
        .then_some(Fault::VoteForOlder)
}

/// Checks that a leader had the right to lead, and to change its voters.
fn judge_leader(before: &World, was: &Node, node: &Node) -> Option<Fault> {
    let membership = node.membership();
    if !was.leads() || was.term() != node.term() {
        // The votes of this term are still in flight.
        let voted = |id: &&u8| {
            let own = **id == node.id;
            own || before.post.iter().any(|letter| {
                let granted = matches!(
                    letter.message.kind,
                    MessageKind::VoteResponse { granted: true, .. }
                );
                granted
                    && letter.message.term == node.term()
                    && (letter.from, letter.to) == (**id, node.id)
            })
        };
        let votes = membership.voters.iter().filter(voted).count();
        return (votes < membership.quorum()).then_some(Fault::NoQuorum);
    }
    // A quorum of the old voters must hold the old list, in this term (logless section 4).
    let old = was.membership();
    let holds = |id: &&u8| {
        let other = before.node(**id);
        other.is_some_and(|other| {
            other.term() >= was.term() && other.membership_version() >= old.version
        })
    };
    let confirmed = old.voters.iter().filter(holds).count() >= old.quorum();
    (old.voters != membership.voters && !confirmed).then_some(Fault::StepTooEarly)
}

fn see_leader(before: &World, after: &mut World, was: &Node, node: &Node) {
    let sights = &mut after.sights;
    let others = before
        .nodes
        .iter()
        .flatten()
        .filter(|other| other.id != node.id);
    if !was.leads() || was.term() != node.term() {
        sights.add(Sight::Leader);
        let led_before = |letter: &&'static Letter| {
            matches!(letter.message.kind, MessageKind::Heartbeat { .. }) && letter.from != node.id
        };
        let is_other =
            before.post.iter().any(led_before) || others.clone().any(|other| other.leads());
        if is_other {
            sights.add(Sight::LaterLeader);
        }
        if before.restarts > 0 {
            sights.add(Sight::LeaderAfterRestart);
        }
        let by_order = |letter: &&'static Letter| {
            let marked = matches!(
                letter.message.kind,
                MessageKind::VoteRequest { transfer: true, .. }
            );
            marked && letter.from == node.id && letter.message.term == node.term()
        };
        // A leader whose own transfer has failed also campaigns with `transfer` set.
        let led_just_before = |letter: &&'static Letter| {
            let heartbeat = matches!(letter.message.kind, MessageKind::Heartbeat { .. });
            heartbeat && letter.from == node.id && letter.message.term + 1 == node.term()
        };
        if is_other && before.post.iter().any(by_order) && !before.post.iter().any(led_just_before)
        {
            sights.add(Sight::Transfer);
        }
    }
    if node.holds_lease() && node.term() > before.leased {
        after.leased = node.term();
        sights.add(Sight::Lease);
        if before.leased > 0 {
            sights.add(Sight::NextLease);
        }
    }
    if node.cluster() != 0 && was.cluster() == 0 {
        sights.add(Sight::Founded);
        if before.losses > 0 {
            sights.add(Sight::FoundedAfterLoss);
        }
    }
    let membership = node.membership();
    if membership.voters.len() == 4 {
        sights.add(Sight::FourVoters);
    }
    if membership.voters.len() == 3 && membership.is_voter(&4) {
        sights.add(Sight::OtherThree);
    }
}

/// How two messages contradict each other, if they do. A node that has lost its disk counts as another node.
pub(crate) fn clash(one: &Letter, other: &Letter) -> Option<Fault> {
    let election = |letter: &Letter| (letter.message.cluster_id, letter.message.term);
    if election(one) != election(other) {
        return None;
    }
    let leads = |letter: &Letter| matches!(letter.message.kind, MessageKind::Heartbeat { .. });
    let sender = |letter: &Letter| (letter.from, letter.message.disk);
    if leads(one) && leads(other) && sender(one) != sender(other) {
        return Some(Fault::TwoLeaders);
    }
    let (mine, other) = (vote(one)?, vote(other)?);
    (mine.0 == other.0 && mine.1 != other.1).then_some(Fault::TwoVotes)
}

/// The voter in a message, the voter's disk, and the candidate. A node that asks for votes has voted for itself.
fn vote(letter: &Letter) -> Option<((u8, u32), u8)> {
    let voter = (letter.from, letter.message.disk);
    match letter.message.kind {
        MessageKind::VoteResponse { granted: true, .. } => Some((voter, letter.to)),
        MessageKind::VoteRequest { .. } => Some((voter, letter.from)),
        _ => None,
    }
}

/// Whether nodes permanently belong to different clusters, although all were started as one cluster.
fn has_two_clusters(world: &World) -> bool {
    let clusters = world.nodes.iter().flatten().map(|node| node.cluster());
    let mut founded = clusters.filter(|cluster| *cluster != 0);
    let first = founded.next();
    founded.any(|other| Some(other) != first)
}

/// Whether all quorums of all memberships that can still act overlap. This makes membership changes without a log safe
/// (logless section 4). A membership can act while a quorum of its voters holds nothing newer.
fn quorums_overlap(world: &World) -> bool {
    let can_act = |membership: &Membership<u8>| {
        let unaware = |id: &&u8| {
            world
                .node(**id)
                .is_some_and(|node| node.membership_version() <= membership.version)
        };
        let count = membership.voters.iter().filter(unaware).count();
        count >= membership.quorum() && !membership.voters.is_empty()
    };
    let held = world
        .nodes
        .iter()
        .flatten()
        .map(|node| &**node.membership());
    let held: Vec<_> = held.filter(|membership| can_act(membership)).collect();
    held.iter()
        .all(|one| held.iter().all(|other| overlap(one, other)))
}

/// Whether every quorum of one membership overlaps every quorum of the other.
fn overlap(one: &Membership<u8>, other: &Membership<u8>) -> bool {
    let shared = one.voters.iter().filter(|id| other.is_voter(id)).count();
    let from_shared = |side: &Membership<u8>| {
        let own = side.voters.len() - shared;
        side.quorum().saturating_sub(own)
    };
    from_shared(one) + from_shared(other) > shared
}

#[test]
fn overlap_compares_the_quorums_of_two_memberships() {
    let members = |voters: &[u8]| Membership::initial(voters.iter().copied());
    assert!(overlap(&members(&[1, 2, 3]), &members(&[1, 2, 3])));
    assert!(overlap(&members(&[1, 2, 3]), &members(&[1, 2, 3, 4])));
    assert!(overlap(&members(&[1, 2]), &members(&[1, 2, 3])));
    assert!(!overlap(&members(&[1, 2, 3]), &members(&[1, 2, 4, 5])));
    assert!(!overlap(&members(&[1, 2, 3]), &members(&[1, 4, 3, 2, 5])));
    assert!(!overlap(&members(&[1]), &members(&[2, 3])));
}

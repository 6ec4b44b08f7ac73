//! Rules that must hold in every state, and events that a run must have seen to prove anything.

use streamraft::NodeType;

use crate::log::disk::Held;
use crate::log::node::{Body, Node};
use crate::log::world::World;
use crate::tables::Sights;

/// Violations that no run may find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fault {
    TwoLeaders,
    /// A message says something that was not saved.
    SaidUnsaved,
    AckedUnsaved,
    /// Two logs have an entry in common, but differ before it.
    LogsApart,
    /// A leader drops a part of its log.
    Rewritten,
    /// A leader lacks an entry that was committed before its term.
    Incomplete,
    /// Two nodes have committed different entries at one index.
    AppliedApart,
    /// A committed entry is not on the disks of a quorum.
    NotOnQuorum,
    /// A learner gets its vote without an entry that was committed before it became a learner.
    PromotedEarly,
    /// A voter that may not lead has a lease, or accepts a request.
    TieBreakerServes,
    /// A voter stands in although no voter needs its log, and the voters need not change.
    NeedlessStandIn,
    /// A voter forgets that its log is needed before it retries a lost ballot.
    NeedForgotten,
    /// A stand-in removes a voter while a learner is pending.
    RemovedEarly,
    /// An empty log is elected without a permission, or without all voters.
    EmptyLeader,
    /// A truncated list has changed the target.
    MajorityEvicted,
    StaleRead,
    CommitFell,
    /// A node is wrong about the writes that it has handed over.
    StoreApart,
    /// A node cannot start from the disk that a crash has left.
    Damaged,
}

/// An event that a step can show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sight {
    /// A proposal is committed.
    Commit,
    /// A leader commits an entry of an older term, by committing one of its own term.
    OlderCommit,
    /// An entry is replaced by another.
    Truncated,
    /// An append is refused.
    Refusal,
    /// A node is elected while a leader of an older term still believes that it leads.
    TwoTerms,
    /// A crash keeps a part of what was not flushed.
    Torn,
    /// A node that has crashed receives a committed entry.
    Mended,
    /// A restarted node raises its commit index to the stored one.
    Replayed,
    Compacted,
    /// A part of a snapshot is sent.
    Part,
    /// A snapshot from a leader is installed.
    Installed,
    /// A read waits for a quorum.
    ReadWaits,
    Answered,
    /// A read that waited is answered.
    Confirmed,
    /// A leader gives up leadership because of its disk.
    GaveUp,
    /// Leadership is handed over.
    Transferred,
    /// The voters have changed.
    Changed,
    /// A leader turns a voter into a learner, while another learner has an empty log.
    Demoted,
    /// A leader gives a learner its vote.
    Promoted,
    /// A stand-in commits an entry.
    StandInCommit,
    /// A voter takes over from a stand-in, on its order.
    TakenOver,
    /// The turns of a voter that may not lead pass while no stand-in is needed.
    TieBreakerWaits,
    /// A voter whose log is needed loses a ballot, and retries without being asked again.
    StandInRetries,
    /// A node drops the request that its truncated list has made.
    ListIgnored,
}

impl From<Sight> for u32 {
    fn from(sight: Sight) -> Self {
        sight as Self
    }
}

/// Adds the events of one step of one node.
pub(crate) fn see(sights: &mut Sights, before: &Body, after: &Body, has_heard: bool) {
    let is_same_start = after.has_run_since(before);
    sights.add_if(
        Sight::Truncated,
        is_same_start && after.has_truncated(before),
    );
    sights.add_if(
        Sight::Installed,
        has_heard && after.snapshot() > before.snapshot(),
    );
    let (were, are) = (before.waiting_reads(), after.waiting_reads());
    let leads = after.raft.state().node_type() == NodeType::Leader;
    sights.add_if(Sight::Confirmed, has_heard && are < were && leads);
    sights.add_if(Sight::ReadWaits, are > were);
    let has_committed = after.raft.commit() > before.raft.commit();
    sights.add_if(Sight::StandInCommit, has_committed && after.stands_in());
}

/// A committed entry, and the term in which the commit was first known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Committed {
    pub(crate) held: Held,
    pub(crate) in_term: u64,
}

/// Checks what a step has done to one node, and records what it committed.
pub(crate) fn look(keeps_voters: bool, after: &mut World, was: &Node) -> Sights {
    let mut sights = Sights::default();
    let Some(node) = after.node(was.id) else {
        return sights;
    };
    note_commits(after, was, node, &mut sights);
    judge_voters(after, was, node, &mut sights);
    let nodes = || after.nodes.iter().flatten().copied();
    let leaders = || nodes().filter(|other| other.leads && other.id != node.id);
    let leads_anew = node.leads && !(was.leads && was.term == node.term);
    sights.add_if(Sight::TwoTerms, leads_anew && leaders().next().is_some());
    sights.add_if(
        Sight::Changed,
        !was.voters.is_empty() && was.voters != node.voters,
    );
    let led = &mut [0; crate::log::world::MOST_TERMS];
    led.clone_from(&after.led);
    let mut fault = None;
    if leads_anew {
        let by = &mut led[usize::try_from(node.term).expect("few terms")];
        if *by != 0 {
            fault = Some(Fault::TwoLeaders);
        }
        *by = node.id;
        let is_empty = was.log.last().position.index == 0;
        if let Some(is_permitted) = node.body.is_permitted.filter(|_| is_empty)
            && !(is_permitted && nodes().all(|other| other.term == node.term))
        {
            fault = Some(Fault::EmptyLeader);
        }
    }
    let misses = |leader: &Node| {
        let mut before = after
            .committed
            .iter()
            .filter(|one| one.in_term <= leader.term);
        leader.leads && before.any(|one| !leader.log.covers(one.held))
    };
    let fault = fault
        .or(nodes().any(misses).then_some(Fault::Incomplete))
        .or(nodes()
            .any(|other| !match_up(node, other))
            .then_some(Fault::LogsApart))
        .or(applied_apart(after, node).then_some(Fault::AppliedApart));
    let lacks_quorum = |one: &Committed| {
        let voters = &node.voters;
        let has = |id: &&u8| {
            after
                .node(**id)
                .is_some_and(|other| other.voting_disk(node).covers(one.held))
        };
        voters.iter().filter(has).count() <= voters.len() / 2
    };
    // If the voters can change, only a leader that commits is checked.
    let is_judge = keeps_voters || node.leads && node.commit > was.commit;
    let lost = is_judge && after.committed.iter().any(lacks_quorum);
    let fault = fault.or(lost.then_some(Fault::NotOnQuorum));
    after.led = *led;
    after.fault = after.fault.or(fault);
    sights
}

/// Checks the voters that a leader has added or removed. A learner may lack the newest entries, but the first one is older than every change.
fn judge_voters(after: &mut World, was: &Node, node: &Node, sights: &mut Sights) {
    if !(was.leads && node.leads) || was.voters == node.voters {
        return;
    }
    let lags = |id: &u8| {
        let pair = after.node(*id).zip(after.committed.first());
        pair.is_some_and(|(it, first)| !it.voting_disk(node).covers(first.held))
    };
    let learners = || node.body.raft.state().learners().iter();
    let is_demotion = learners().any(|id| was.voters.contains(id));
    let joiner_lags = learners().any(|id| !was.voters.contains(id) && lags(id));
    sights.add_if(Sight::Demoted, is_demotion && joiner_lags);
    let promoted = node.voters.iter().find(|id| !was.voters.contains(id));
    sights.add_if(Sight::Promoted, promoted.is_some());
    let fault = promoted.is_some_and(lags).then_some(Fault::PromotedEarly);
    let is_removed = |id| !node.voters.contains(id) && !learners().any(|it| it == id);
    let is_early = learners().next().is_some() && was.voters.iter().any(is_removed);
    let fault = fault.or((is_early && node.body.stands_in()).then_some(Fault::RemovedEarly));
    after.fault = after.fault.or(fault);
}

/// Records the entries that this node is the first to know as committed.
fn note_commits(after: &mut World, was: &Node, node: &Node, sights: &mut Sights) {
    let known = after.committed.len() as u64;
    let is_news = |held: &Held| held.position.index > known && held.position.index <= node.commit;
    let news: Vec<_> = node.log.all().filter(is_news).collect();
    for held in &news {
        sights.add_if(
            Sight::Commit,
            held.position.index > 1 && held.position.term == node.term,
        );
        sights.add_if(Sight::OlderCommit, held.position.term < node.term);
    }
    let has_it = |one: &Committed| node.log.covers(one.held) && !was.log.covers(one.held);
    sights.add_if(
        Sight::Mended,
        node.body.has_crashed() && after.committed.iter().any(has_it),
    );
    if !news.is_empty() {
        let in_term = node.term;
        let news = news.into_iter().map(|held| Committed { held, in_term });
        after.committed = after.committed.iter().copied().chain(news).collect();
    }
}

/// Log matching: if two logs have an entry in common, all entries before it are the same (paper figure 3).
fn match_up(one: &Node, other: &Node) -> bool {
    one.log.all().all(|held| {
        let same = other.log.at(held.position.index);
        same.is_none_or(|same| same.position != held.position || same.digest == held.digest)
    })
}

/// State machine safety: whether the node may have applied anything else than what was committed.
fn applied_apart(world: &World, node: &Node) -> bool {
    let differs = |held: Held| {
        let at = usize::try_from(held.position.index).expect("few entries");
        let committed = at.checked_sub(1).and_then(|at| world.committed.get(at));
        held.position.index > 0 && committed.map(|one| one.held) != Some(held)
    };
    let applied = |held: &Held| held.position.index <= node.commit;
    node.log.all().filter(applied).any(differs) || differs(node.log.snapshot)
}

//! The rules that a node must keep after every call, with one function per rule.

use std::collections::BTreeSet;
use std::time::Instant;

use streamraft::{Election, Error, Message, MessageKind, NodeState, NodeType};

use super::script::TERM_LIMIT;
use super::watch::{Call, Deed, Watch};

/// The role of the node fits the membership, and its state shows nothing that belongs to another role.
pub(crate) fn shape(me: u8, state: &NodeState<u8>) {
    let is_voter = state.voters().contains(&me);
    assert_eq!(
        is_voter,
        state.node_type() != NodeType::Learner,
        "a learner is who has no vote: {state:?}"
    );
    let leads = state.node_type() == NodeType::Leader;
    let campaigns = state.node_type() == NodeType::Candidate;
    assert!(
        leads || state.lease().is_none() && state.transferring_to().is_none(),
        "{state:?}"
    );
    assert!(leads || state.followers().is_empty(), "{state:?}");
    assert!(
        leads || campaigns || state.waiting_for().is_empty(),
        "{state:?}"
    );
    assert_eq!(
        leads,
        state.leader() == Some(&me),
        "who leads knows it, and nobody else: {state:?}"
    );
    assert!(
        !leads || state.hard_state().voted_for() == Some(&me),
        "a leader has its own vote: {state:?}"
    );
    let is_member = |id: &u8| state.voters().contains(id) || state.learners().contains(id);
    assert!(
        state
            .followers()
            .iter()
            .all(|id| *id != me && is_member(id)),
        "{state:?}"
    );
    assert!(state.followers().is_sorted_by(|a, b| a < b), "{state:?}");
    for list in [state.voters(), state.learners(), state.target()] {
        assert!(list.is_sorted_by(|a, b| a < b), "{state:?}");
    }
    assert!(
        state.hard_state().membership().version.term <= state.term(),
        "a membership of a term to come: {state:?}"
    );
}

/// Refused calls, foreign messages and early timeouts change nothing.
pub(crate) fn idle_calls(
    now: Instant,
    before: &Election<u8>,
    call: &Call,
    outcome: &Result<(), Error>,
    after: &Election<u8>,
) {
    let is_due = before.poll_timeout().is_some_and(|at| at <= now);
    if is_due {
        return;
    }
    if outcome.is_err() || matches!(call, Call::Timeout) {
        assert!(before == after, "{call:?} changed something: {outcome:?}");
    }
    // An ignored message is counted, and has no other effect.
    let counts = |election: &Election<u8>| {
        let stats = election.stats();
        (stats.foreign_cluster, stats.strangers)
    };
    if let Some((_, message)) = call.message()
        && counts(before) != counts(after)
        && message.membership.is_none()
    {
        assert_eq!(before.state(), after.state());
        assert_eq!(before.poll_timeout(), after.poll_timeout());
    }
}

/// Timers do not keep the caller busy, and no voter sleeps forever.
pub(crate) fn timers(now: Instant, call: &Call, after: &Election<u8>) {
    let next = after.poll_timeout();
    if after.is_stopped() {
        assert_eq!(next, None, "a stopped node waits for nothing");
        return;
    }
    if matches!(call, Call::Timeout) {
        assert!(
            next.is_none_or(|at| at > now),
            "it wants to be called again at once"
        );
    }
    let state = after.state();
    let can_campaign = state.node_type() != NodeType::Learner && state.term() < TERM_LIMIT;
    assert!(
        next.is_some() || !can_campaign,
        "it waits for nothing: {state:?}"
    );
}

/// Terms and memberships never go back. A vote stays the same during its term.
pub(crate) fn order(deed: &Deed<'_>) {
    let (before, after) = (deed.before.hard_state(), deed.after.hard_state());
    assert!(
        after.term() >= before.term(),
        "the term goes back from {} to {}",
        before.term(),
        after.term()
    );
    if after.term() == before.term() && before.voted_for().is_some() {
        assert_eq!(
            before.voted_for(),
            after.voted_for(),
            "a second vote in term {}",
            after.term()
        );
    }
    let (old, new) = (before.membership(), after.membership());
    assert!(
        new.version >= old.version,
        "a membership goes back from {} to {}",
        old.version,
        new.version
    );
    assert!(
        new.version > old.version || new == old,
        "two memberships under {}",
        new.version
    );
}

/// A node campaigns only with a quorum of pre-votes, by a leader's order, or as a leader without a lease. It leads only with a quorum of votes.
pub(crate) fn elected(watch: &Watch, deed: &Deed<'_>) {
    let (before, after) = (deed.before, deed.after);
    // The quorum counts among the voters before the message, or among those that the message has brought.
    let are_quorum = |ids: &BTreeSet<u8>| {
        [before.voters(), after.voters()].into_iter().any(|voters| {
            let others = ids.iter().filter(|id| voters.contains(id)).count();
            others + 1 > voters.len() / 2
        })
    };
    let stands = after.term() > before.term() && after.hard_state().voted_for() == Some(&watch.me);
    if stands {
        let message = deed.call.message().map(|(_, message)| message);
        let follows = |term: u64| after.term() - 1 == term.max(before.term());
        let is_ordered =
            message.is_some_and(|it| it.kind == MessageKind::TimeoutNow && follows(it.term));
        let is_next = after.term() == before.term() + 1;
        let has_lease = before.lease().is_some_and(|end| deed.now < end);
        let renews = is_next && before.node_type() == NodeType::Leader && !has_lease;
        let is_alone = are_quorum(&BTreeSet::new());
        let has_pre_votes = is_alone || watch.pre_votes.values().any(are_quorum);
        // The only voter can learn of a later term and win the next one in a single call.
        let catches_up = is_alone
            && message.is_some_and(|it| {
                let membership = it.membership.as_ref();
                follows(it.term) || membership.is_some_and(|it| follows(it.version.term))
            });
        assert!(
            is_ordered || renews || catches_up || is_next && has_pre_votes,
            "it stands without being asked to: {deed:?}"
        );
    }
    let led = before.node_type() == NodeType::Leader && before.term() == after.term();
    if after.node_type() == NodeType::Leader && !led {
        assert!(
            are_quorum(&watch.grants),
            "too few votes make a leader: {deed:?}"
        );
    }
}

/// Neither a lease nor leadership lasts longer than a quorum has confirmed. The time that it takes to save a new
/// membership does not count against leadership, but it does count against the lease.
pub(crate) fn trusted(watch: &Watch, deed: &Deed<'_>) {
    if !watch.is_clock_sane {
        return;
    }
    if let Some(end) = deed.after.lease() {
        let most = watch.confirmed.map(|sent| sent + watch.lease_span);
        assert!(
            most.is_some_and(|most| end <= most),
            "a lease that nobody has confirmed: {:?}",
            deed.after
        );
    }
    let looks_at_the_clock = matches!(deed.call, Call::Input(_) | Call::Timeout);
    if let Some(since) = watch.leads_since
        && looks_at_the_clock
        && deed.after.voters().len() > 1
    {
        let trusted = watch.confirmed.max(watch.excused);
        let trusted = trusted.map_or(since, |at| at.max(since));
        assert!(
            deed.now < trusted + watch.leadership_timeout,
            "it leads on and nobody answers"
        );
    }
}

/// A leader gives up its lease for a successor that responds, and keeps it while the successor is silent.
pub(crate) fn transfers(watch: &Watch, deed: &Deed<'_>) {
    let (before, after) = (deed.before, deed.after);
    let Some(to) = after.transferring_to() else {
        return;
    };
    let is_order = |it: Message<u8>| it.kind == MessageKind::TimeoutNow && it.term == after.term();
    let is_new = before.transferring_to().is_none() && watch.is_clock_sane;
    let is_follower = after.followers().contains(to);
    let is_recent = |sent: &Instant| deed.now <= *sent + watch.election_timeout;
    let responds = is_follower && watch.answered.get(to).is_some_and(is_recent);
    if watch.asked(*to).is_some_and(is_order) || is_new && responds {
        assert_eq!(after.lease(), None, "a lease is given up first: {deed:?}");
    } else if is_new && !is_follower && before.lease().is_some_and(|end| deed.now < end) {
        assert!(
            after.lease().is_some(),
            "a lease is given up in vain: {deed:?}"
        );
    }
}

/// A follower that hears its leader votes for no other node. A leader with a valid lease votes for nobody.
pub(crate) fn withheld(watch: &Watch, deed: &Deed<'_>) {
    let Some((
        from,
        Message {
            kind: MessageKind::VoteRequest {
                transfer: false, ..
            },
            membership,
            ..
        },
    )) = deed.call.message()
    else {
        return;
    };
    let (before, after) = (deed.before, deed.after);
    // A membership of a later term was made by a later leader. So this leader's lease was no longer valid, or a peer lies.
    let of_later_leader = membership
        .as_ref()
        .is_some_and(|membership| membership.version.term > before.term());
    let withholds = if before.node_type() == NodeType::Leader {
        before.lease().is_some_and(|end| deed.now < end) && !of_later_leader
    } else {
        watch.withheld_until.is_some_and(|end| deed.now < end)
    };
    if !(withholds && watch.is_clock_sane) {
        return;
    }
    let vote = |state: &NodeState<u8>| (state.term(), state.hard_state().voted_for().copied());
    assert!(
        vote(before) == vote(after) || vote(after).1 != Some(from),
        "a vote that was to be withheld"
    );
    assert!(
        membership.is_some() || before.term() == after.term(),
        "the term of a vote that was withheld"
    );
}

/// No message leaves the node before the state that it depends on.
pub(crate) fn written_ahead(me: u8, shown: &NodeState<u8>, to: u8, message: &Message<u8>) {
    let saved = shown.hard_state();
    assert_eq!(
        message.term,
        saved.term(),
        "a term that was not shown: {message:?}"
    );
    let held = saved.membership();
    assert_eq!(
        message.membership_version, held.version,
        "a membership that was not shown"
    );
    if let Some(told) = &message.membership {
        let mut told = (**told).clone();
        if matches!(message.kind, MessageKind::HeartbeatResponse { .. }) {
            // The response contains a request, in the form of a membership with another target.
            told.target.clone_from(&held.target);
            told.edition = held.edition;
        }
        assert_eq!(told, **held, "a membership that was not shown");
    }
    match &message.kind {
        MessageKind::VoteResponse { granted: true, .. } => {
            assert_eq!(saved.voted_for(), Some(&to), "a vote that was not shown");
        }
        MessageKind::VoteRequest { .. } => {
            assert_eq!(shown.node_type(), NodeType::Candidate);
            assert_eq!(saved.voted_for(), Some(&me), "its own vote was not shown");
        }
        MessageKind::PreVoteRequest { .. } => assert_eq!(shown.node_type(), NodeType::Candidate),
        MessageKind::Heartbeat { .. } => assert_eq!(
            shown.node_type(),
            NodeType::Leader,
            "it heartbeats before it says that it leads"
        ),
        MessageKind::TimeoutNow => assert_eq!(
            shown.lease(),
            None,
            "it hands over what it has not given up"
        ),
        _ => {}
    }
}

/// Once all outputs are taken, the shown state is complete. Only the lease may have been extended since.
pub(crate) fn all_shown(shown: &NodeState<u8>, state: &NodeState<u8>) {
    assert_eq!(shown.hard_state(), state.hard_state());
    assert_eq!(shown.node_type(), state.node_type());
    assert_eq!(shown.leader(), state.leader());
    assert_eq!(shown.followers(), state.followers());
    assert_eq!(shown.transferring_to(), state.transferring_to());
    assert_eq!(shown.waiting_for(), state.waiting_for());
    assert_eq!(shown.lease().is_some(), state.lease().is_some());
    assert!(shown.lease() <= state.lease(), "a lease was shortened");
}

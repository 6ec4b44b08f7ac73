//! A node that hears a leader withholds its vote from others for the leader's `lease_duration` (thesis 4.2.3, 6.4.1).

use std::collections::HashMap;
use std::time::Instant;

use super::{Event, Invariant, from_fn};
use crate::election::Election;
use crate::sim::protocol::Protocol;
use crate::sim::world::World;
use crate::types::id::Id;
use crate::types::message::{Message, MessageKind};

/// After a heartbeat, a node votes and pre-votes for no other candidate until the leader's `lease_duration` has passed on the
/// node's clock.
///
/// This holds even across restarts. There are two exceptions: a candidate to which the leader transfers leadership, and a leader
/// whose process has certainly exited. A leader votes for nobody while it holds the lease.
struct Withholds<I> {
    /// By group and voter.
    heard: HashMap<(u64, I), Heard<I>>,
    /// The term and the number of the newest heartbeat of an election's own. An older one, or the same one once more, proves nothing.
    rounds: HashMap<(u64, I), (u64, u64)>,
}

/// The newest heartbeat that a node heard.
struct Heard<I> {
    leader: I,
    /// On the voter's clock.
    at: Instant,
    /// The number of the voter's disk.
    disk: u64,
    /// The voter's term and vote at that time.
    voted: (u64, Option<I>),
    /// The voter was waiting for its disk. A pre-vote that it sends afterwards may be from before the heartbeat.
    is_late: bool,
    /// The number of an election's own heartbeat, until the voter has answered it.
    open: Option<u64>,
}

impl<I: Id> Withholds<I> {
    /// Notes a heartbeat, unless its receiver follows another leader or is in another term.
    fn hears<P: Protocol<Id = I>>(
        &mut self,
        world: &World<P>,
        (group, from, to): (u64, &I, &I),
        term: u64,
        round: Option<u64>,
    ) {
        if let Some(round) = round {
            let newest = self.rounds.entry((group, to.clone())).or_default();
            if (term, round) <= *newest {
                return;
            }
            *newest = (term, round);
        }
        let election = world.election(to, group);
        let clock = world.clock_at(to, world.now());
        let (Some(election), Some(at)) = (election, clock) else {
            return;
        };
        let state = election.state();
        if state.leader() == Some(from) && state.term() == term {
            let heard = Heard {
                leader: from.clone(),
                at,
                disk: world.disks(to),
                voted: (term, state.hard_state().voted_for().cloned()),
                is_late: world.is_writing(to),
                open: round,
            };
            self.heard.insert((group, to.clone()), heard);
        }
    }

    /// Notes that a node has answered its leader. From now on, a lease may rely on this node.
    fn answers(&mut self, (group, from, to): (u64, &I, &I), answered: u64) {
        if let Some(heard) = self.heard.get_mut(&(group, from.clone()))
            && heard.leader == *to
        {
            heard.open = heard.open.filter(|round| *round > answered);
        }
    }

    /// A node learns that its leader's process has exited. No process is left that could act on a lease.
    fn exits<P: Protocol<Id = I>>(&mut self, world: &World<P>, leader: &I, follower: &I) {
        self.heard.retain(|(group, id), heard| {
            // The node may campaign at once, and then follows nobody any more. While it saves, it shows no new leader.
            let before = world.state_in(id, *group);
            let now = world.election(id, *group).map(Election::state);
            let mut states = before.into_iter().chain(now);
            id != follower
                || heard.leader != *leader
                    && !world.is_writing(id)
                    && states.all(|state| state.leader() != Some(leader))
        });
    }

    /// Checks whether the receiver of a vote request has just voted for the sender.
    fn receives<P: Protocol<Id = I>>(
        &self,
        world: &World<P>,
        (group, from, to): (u64, &I, &I),
        message: &Message<I>,
    ) -> Result<(), String> {
        let MessageKind::VoteRequest {
            transfer: false, ..
        } = message.kind
        else {
            return Ok(());
        };
        let Some(election) = world.election(to, group) else {
            return Ok(());
        };
        let hard_state = election.state().hard_state();
        let voted = (hard_state.term(), hard_state.voted_for().cloned());
        if voted != (message.term, Some(from.clone())) {
            return Ok(());
        }
        let saved = world.hard_state(to, group);
        let is_old =
            saved.is_some_and(|saved| (saved.term(), saved.voted_for()) == (voted.0, Some(from)));
        self.votes(world, (group, to, from), "vote", |heard| {
            heard.voted != voted && !is_old
        })
    }

    /// Checks a vote or pre-vote. `is_new` tells whether the voter gave it after a heartbeat.
    fn votes<P: Protocol<Id = I>>(
        &self,
        world: &World<P>,
        (group, voter, candidate): (u64, &I, &I),
        what: &str,
        is_new: impl Fn(&Heard<I>) -> bool,
    ) -> Result<(), String> {
        let Some(now) = world.clock_at(voter, world.now()) else {
            return Ok(());
        };
        // A vote that waited for the disk may be from before the lease.
        let has_waited = world.busy_since(voter) < world.now();
        let election = world.election(voter, group);
        if election.is_some_and(|election| election.state().is_leader_at(now)) && !has_waited {
            return Err(format!(
                "{voter:?} holds the lease, but gives its {what} to {candidate:?}"
            ));
        }
        let membership = election.map(|election| election.state().hard_state().membership());
        if membership.is_some_and(|membership| world.waits_for_vote(voter, membership)) {
            // Its vote was lost with its disk, so no lease relies on it.
            return Ok(());
        }
        let Some(heard) = self.heard.get(&(group, voter.clone())) else {
            return Ok(());
        };
        let silence = now.saturating_duration_since(heard.at);
        let must_withhold = silence < world.timing_of(&heard.leader).lease_duration
            && heard.leader != *candidate
            && heard.disk == world.disks(voter);
        if must_withhold && is_new(heard) {
            return Err(format!(
                "{voter:?} heard leader {:?} {silence:?} ago, but gives its {what} to {candidate:?}",
                heard.leader
            ));
        }
        Ok(())
    }
}

fn proves_exit<I>(message: &Message<I>) -> bool {
    matches!(message.kind, MessageKind::Disconnected { exited: true })
}

pub(super) fn invariant<P: Protocol>() -> impl Invariant<P> {
    let mut rule = Withholds::<P::Id> {
        heard: HashMap::new(),
        rounds: HashMap::new(),
    };
    from_fn::<P>("votes withheld after a heartbeat", move |event, world| {
        match event {
            Event::Received { from, to, message } => {
                if P::messages(message).any(|(_, message)| proves_exit(message)) {
                    rule.exits(world, from, to);
                }
                let heard = world.node(to).map(|node| node.heard(from, message));
                for (group, term) in heard.into_iter().flatten() {
                    let mut rounds = P::messages(message)
                        .filter(|(of, _)| *of == group)
                        .filter_map(|(_, message)| match message.kind {
                            MessageKind::Heartbeat { round, .. } => Some(round),
                            _ => None,
                        });
                    rule.hears(world, (group, from, to), term, rounds.next());
                }
                for (group, message) in P::messages(message) {
                    rule.receives(world, (group, from, to), message)?;
                }
            }
            Event::Sent { from, to, message } => {
                for (group, message) in P::messages(message) {
                    let link = (group, *from, *to);
                    match message.kind {
                        MessageKind::PreVoteResponse { granted: true, .. } => {
                            rule.votes(world, link, "pre-vote", |heard| !heard.is_late)?;
                        }
                        // The highest number answers no heartbeat.
                        MessageKind::HeartbeatResponse { round, .. } if round < u64::MAX => {
                            rule.answers(link, round);
                        }
                        _ => {}
                    }
                }
            }
            Event::Crashed { node } => {
                rule.rounds.retain(|(_, id), _| id != *node);
                // Without an answer, no lease relies on this node. An answer to shared heartbeats is sent at once, unless the disk is busy.
                rule.heard
                    .retain(|(_, id), heard| id != *node || !heard.is_late && heard.open.is_none());
            }
            Event::Drained { node } => {
                // This node now leads, so it no longer withholds its vote for the old leader.
                for (group, _) in world.led_by(node) {
                    rule.heard.remove(&(group, (*node).clone()));
                }
            }
            _ => {}
        }
        Ok(())
    })
}

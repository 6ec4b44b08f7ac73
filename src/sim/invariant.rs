//! The rules that must hold after every event, whatever fails. Each has its own file.

#[cfg(feature = "raft")]
mod committed_on_quorum;
mod elected;
#[cfg(feature = "raft")]
mod leader_append_only;
#[cfg(feature = "raft")]
mod leader_complete;
pub(super) mod leader_registered;
pub(super) mod leader_settles;
mod leader_stays;
mod leader_steps_down;
mod lease_backed;
mod leases_apart;
#[cfg(feature = "raft")]
mod log_settles;
#[cfg(feature = "raft")]
mod logs_match;
#[cfg(feature = "raft")]
mod logs_stay_small;
mod newest_membership;
mod one_leader;
pub(super) mod one_owner;
mod one_vote;
pub(super) mod outputs_bounded;
mod pre_voted;
mod quorums_overlap;
#[cfg(feature = "raft")]
mod reads_see_all;
mod runs_kept;
mod settles;
pub(super) mod shares_settle;
pub(super) mod slow_host_left;
mod terms_grow;
mod tokens_rise;
mod tokens_used_once;
mod withholds;
mod written_ahead;

use std::fmt;
use std::time::Duration;

use super::protocol::Protocol;
use super::world::World;

pub(super) use runs_kept::RunsKept;
pub(super) use settles::is_settled;

/// A rule that must hold after every event of a run.
///
/// Every cluster checks Raft's invariants. To check a custom one, implement this trait and register it with
/// [`Builder::invariant`](super::Builder::invariant).
///
/// ```
/// use streamraft::sim::{self, Cluster, Event, Invariant, Protocol, World};
///
/// /// No run needs more than a hundred terms.
/// #[derive(Debug)]
/// struct FewTerms;
///
/// impl<P: Protocol> Invariant<P> for FewTerms {
///     fn name(&self) -> &'static str {
///         "few terms"
///     }
///
///     fn check(&mut self, event: &Event<'_, P>, world: &World<P>) -> Result<(), String> {
///         match event {
///             Event::Drained { node } if world.state(node).is_some_and(|state| state.term() > 100) => {
///                 Err(format!("{node:?} is beyond term 100"))
///             }
///             _ => Ok(()),
///         }
///     }
/// }
///
/// Cluster::elections([1, 2, 3]).invariant(|| FewTerms).check(0..3)?;
/// # Ok::<(), sim::Failure>(())
/// ```
pub trait Invariant<P: Protocol>: fmt::Debug {
    /// Returns the name under which a [`Failure`](super::Failure) reports this invariant.
    fn name(&self) -> &'static str;

    /// Checks an event. `world` is the state of the cluster after the event.
    ///
    /// # Errors
    /// Returns a description of the violation, which appears in the report.
    fn check(&mut self, event: &Event<'_, P>, world: &World<P>) -> Result<(), String>;
}

/// An event in a simulated cluster, as an [`Invariant`] sees it.
#[non_exhaustive]
pub enum Event<'a, P: Protocol> {
    /// A node has started. It has not sent or saved anything yet.
    Started {
        /// The node.
        node: &'a P::Id,
    },
    /// A node has crashed.
    Crashed {
        /// The node.
        node: &'a P::Id,
    },
    /// A node is about to handle a request from its application.
    Asked {
        /// The node.
        node: &'a P::Id,
        /// The request.
        input: &'a P::Input,
    },
    /// A node has handled a message. It has not sent or saved anything in response yet.
    Received {
        /// The sender.
        from: &'a P::Id,
        /// The receiver.
        to: &'a P::Id,
        /// The message.
        message: &'a P::Message,
    },
    /// A node is waiting for its disk, and publishes no new state until the write completes.
    Saving {
        /// The node.
        node: &'a P::Id,
    },
    /// A node's disk has changed.
    Saved {
        /// The node.
        node: &'a P::Id,
    },
    /// A node has sent a message. The message may still get lost.
    Sent {
        /// The sender.
        from: &'a P::Id,
        /// The receiver.
        to: &'a P::Id,
        /// The message.
        message: &'a P::Message,
    },
    /// A node has no more output for now, and [`World::state`] shows its new state.
    Drained {
        /// The node.
        node: &'a P::Id,
    },
    /// The last fault of a random run is over.
    Recovered,
    /// A random run has ended.
    Ended,
}

impl<P: Protocol> fmt::Debug for Event<'_, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started { node } => write!(f, "{node:?} started"),
            Self::Crashed { node } => write!(f, "{node:?} crashed"),
            Self::Asked { node, input } => write!(f, "{node:?} was asked {input:?}"),
            Self::Received { from, to, message } => {
                write!(f, "{to:?} received {message:?} from {from:?}")
            }
            Self::Saving { node } => write!(f, "{node:?} is saving"),
            Self::Saved { node } => write!(f, "{node:?} saved"),
            Self::Sent { from, to, message } => write!(f, "{from:?} sent {message:?} to {to:?}"),
            Self::Drained { node } => write!(f, "{node:?} has no more output"),
            Self::Recovered => f.write_str("recovered"),
            Self::Ended => f.write_str("ended"),
        }
    }
}

/// An invariant whose state lives in the closure that checks each event.
fn from_fn<P: Protocol>(
    name: &'static str,
    check: impl FnMut(&Event<'_, P>, &World<P>) -> Result<(), String>,
) -> impl Invariant<P> {
    FromFn { name, check }
}

struct FromFn<F> {
    name: &'static str,
    check: F,
}

impl<P: Protocol, F> Invariant<P> for FromFn<F>
where
    F: FnMut(&Event<'_, P>, &World<P>) -> Result<(), String>,
{
    fn name(&self) -> &'static str {
        self.name
    }

    fn check(&mut self, event: &Event<'_, P>, world: &World<P>) -> Result<(), String> {
        (self.check)(event, world)
    }
}

impl<F> fmt::Debug for FromFn<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

/// The invariants of elections.
pub(super) fn of_elections<P: Protocol>() -> Vec<Box<dyn Invariant<P>>> {
    vec![
        Box::new(one_leader::invariant()),
        Box::new(one_vote::invariant()),
        Box::new(terms_grow::invariant()),
        Box::new(tokens_used_once::invariant()),
        Box::new(leases_apart::invariant()),
        Box::new(written_ahead::invariant()),
        Box::new(quorums_overlap::invariant()),
        Box::new(elected::invariant()),
        Box::new(pre_voted::invariant()),
        Box::new(newest_membership::invariant()),
        Box::new(withholds::invariant()),
        Box::new(lease_backed::invariant()),
        Box::new(leader_stays::invariant()),
        Box::new(leader_steps_down::invariant()),
        Box::new(settles::invariant()),
        Box::new(slow_host_left::invariant()),
    ]
}

/// The invariants of elections without stores.
pub(super) fn without_stores<P: Protocol>(
    max_skew: Duration,
    voters: &[P::Id],
) -> Vec<Box<dyn Invariant<P>>> {
    vec![
        Box::new(tokens_rise::invariant(max_skew)),
        Box::new(while_voters_are(voters.to_vec(), leases_apart::invariant())),
        Box::new(while_voters_are(voters.to_vec(), settles::invariant())),
    ]
}

/// Checks a rule until other voters are requested. From then on, nodes that restart with the first list can elect their own leader.
fn while_voters_are<P: Protocol>(
    voters: Vec<P::Id>,
    mut rule: impl Invariant<P>,
) -> impl Invariant<P> {
    let mut have_changed = false;
    from_fn::<P>(rule.name(), move |event, world| {
        let states = world.running().flat_map(|(_, node)| node.states());
        let mut targets = states.map(|(_, state)| state.target());
        have_changed = have_changed || targets.any(|it| !it.is_empty() && it != voters);
        match have_changed {
            true => Ok(()),
            false => rule.check(event, world),
        }
    })
}

/// The invariants of replicated logs.
#[cfg(feature = "raft")]
pub(super) fn of_logs<I: crate::types::id::Id>() -> Vec<Box<dyn Invariant<super::LogNode<I>>>> {
    vec![
        Box::new(leader_append_only::invariant()),
        Box::new(logs_match::of_entries()),
        Box::new(leader_complete::invariant()),
        Box::new(logs_match::of_applied()),
        Box::new(committed_on_quorum::invariant()),
        Box::new(reads_see_all::invariant()),
        Box::new(log_settles::invariant()),
        Box::new(logs_stay_small::invariant()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Election;
    use crate::sim::register_election::Node;

    #[test]
    fn the_guide_lists_every_invariant() {
        let guide = include_str!("../sim.md");
        let is_listed = |name: &str| assert!(guide.contains(&format!("| {name} |")), "{name}");
        of_elections::<Election<u64>>()
            .iter()
            .chain(&without_stores(Duration::ZERO, &[]))
            .chain(&Election::<u64>::invariants())
            .for_each(|invariant| is_listed(invariant.name()));
        is_listed(leader_settles::within::<u64>(Duration::ZERO).name());
        for invariant in Node::<u64>::invariants() {
            is_listed(invariant.name());
        }
        #[cfg(feature = "raft")]
        of_logs::<u64>()
            .iter()
            .for_each(|invariant| is_listed(invariant.name()));
    }
}

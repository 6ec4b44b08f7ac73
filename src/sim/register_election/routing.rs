//! Simulated replicas that route requests, and the invariant for their hints.

use std::time::{Duration, Instant};

use super::{Letter, Node, Process, connected, cut_off, is_held};
use crate::id::Id;
use crate::register_election::{Election, Input, Message};
use crate::sim::invariant::{Event, Invariant};
use crate::sim::world::World;

/// Two of three processes route requests.
const fn routes(process: u32) -> bool {
    !(process / 8).is_multiple_of(3)
}

fn address<I: Id>(process: &Process<I>) -> String {
    format!("{process:?}")
}

/// Does what the driver of a replica does after each input.
pub(super) fn drive<I: Id>(now: Instant, me: &Process<I>, election: &mut Election<Process<I>>) {
    // The first request arrives once there is a leader.
    if routes(me.1) && election.leader().is_some() && !election.owners().is_subscribed() {
        election.on_request(now);
        election.handle(now, Input::WatchOwners);
    }
    let unknown = election.unknown_services();
    let services: Vec<_> = unknown.map(|id| (id.clone(), address(id).into())).collect();
    if !services.is_empty() {
        election.handle(now, Input::SetServices(services));
    }
}

/// Only replicas that route send or receive messages about owners. A while after the last fault, each of them knows every owner, and the
/// leader remembers nothing about processes that have exited.
#[derive(Debug)]
pub(super) struct HintsSettle {
    limit: Duration,
    /// The hints must be right from this time on.
    from: Option<Duration>,
}

impl HintsSettle {
    pub(super) const fn within(limit: Duration) -> Self {
        Self { limit, from: None }
    }
}

impl<I: Id> Invariant<Node<I>> for HintsSettle {
    fn name(&self) -> &'static str {
        "exactly the replicas that route learn the owners"
    }

    fn check(&mut self, event: &Event<'_, Node<I>>, world: &World<Node<I>>) -> Result<(), String> {
        if let Event::Sent {
            message: Letter::Peer(mail),
            ..
        } = event
        {
            let subscriber = match mail.message {
                Message::Owners(_) => mail.to,
                Message::OwnersAck(_) => Some(mail.from),
                _ => None,
            };
            if subscriber.is_some_and(|it| !routes(it)) {
                return Err(format!("{mail:?} concerns a replica that does not route"));
            }
        }
        if matches!(event, Event::Recovered) || self.from.is_some() && is_held(world) {
            self.from = Some(world.now() + self.limit);
        }
        let is_due = self.from.is_some_and(|from| world.now() >= from);
        match event {
            Event::Drained { .. } if is_due => check_hints(world),
            _ => Ok(()),
        }
    }
}

fn check_hints<I: Id>(world: &World<Node<I>>) -> Result<(), String> {
    let leader = world.lease_holders().next();
    let Some(Node::Replica(leader)) = leader.and_then(|(id, _)| world.node(id)) else {
        return Ok(());
    };
    let count = leader.settings.shares;
    // One entry for each share, and an address, a subscription and a place in the queue for each machine.
    let limit = count as usize + 3 * world.ids().count();
    if let Some(len) = leader.election.owners().feed_len().filter(|it| *it > limit) {
        return Err(format!("the leader keeps {len} entries for {count} shares"));
    }
    let mut owners = vec![None; count as usize];
    for (_, replica) in connected(world) {
        for (share, ..) in replica.election.shares() {
            if let Some(owner) = owners.get_mut(share as usize) {
                *owner = Some(address(&replica.me));
            }
        }
    }
    for (id, replica) in connected(world).filter(|(id, _)| cut_off(world) != Some(id)) {
        let hints = (0..count).map(|share| replica.election.owner_address(share));
        let should_know = routes(replica.me.1) && replica.settings.shares == count;
        if should_know && !hints.clone().eq(owners.iter().map(Option::as_deref)) {
            let hints: Vec<_> = hints.collect();
            return Err(format!("{id:?} has the hints {hints:?} for {owners:?}"));
        }
    }
    Ok(())
}

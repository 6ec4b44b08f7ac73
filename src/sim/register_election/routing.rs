//! Simulated replicas that route requests, and the invariant for their hints.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Grace, Letter, Node, Process, connected, cut_off};
use crate::register_election::{Election, Input, Message};
use crate::sim::invariant::{Event, Invariant};
use crate::sim::world::World;
use crate::types::id::Id;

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
    grace: Grace,
    /// Shares still move after the last fault, for example as probes. A hint may be ahead of such a move, or behind it, by this long.
    lag: Duration,
    /// Since when a process has had a wrong hint for a share.
    wrong_since: BTreeMap<(u32, u32), Duration>,
}

impl HintsSettle {
    pub(super) const fn within(limit: Duration, lag: Duration) -> Self {
        Self {
            grace: Grace::new(limit),
            lag,
            wrong_since: BTreeMap::new(),
        }
    }

    fn check_hints<I: Id>(&mut self, world: &World<Node<I>>) -> Result<(), String> {
        let wrong_before = std::mem::take(&mut self.wrong_since);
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
            for (share, ..) in replica
                .election
                .shares()
                .filter(|(.., is_draining)| !is_draining)
            {
                if let Some(owner) = owners.get_mut(share as usize) {
                    *owner = Some(address(&replica.me));
                }
            }
        }
        let routing = connected(world).filter(|(id, it)| {
            cut_off(world) != Some(id) && routes(it.me.1) && it.settings.shares == count
        });
        for (id, replica) in routing {
            for (share, owner) in (0..).zip(&owners) {
                let (hint, key) = (replica.election.owner_address(share), (replica.me.1, share));
                if hint == owner.as_deref() {
                    continue;
                }
                let since = wrong_before.get(&key).copied().unwrap_or(world.now());
                if since + self.lag < world.now() {
                    return Err(format!(
                        "{id:?} routes share {share} to {hint:?} instead of {owner:?}"
                    ));
                }
                self.wrong_since.insert(key, since);
            }
        }
        Ok(())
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
        let is_due = self.grace.advance(event, world);
        match event {
            Event::Drained { .. } if is_due => self.check_hints(world),
            _ => Ok(()),
        }
    }
}

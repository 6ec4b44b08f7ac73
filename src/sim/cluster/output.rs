//! The output of nodes: messages for the network, writes for the disk, and the state that their applications see.

use std::hash::Hash;

use super::{Cluster, Letter};
use crate::sim::chart::Mark;
use crate::sim::failure::Failure;
use crate::sim::invariant::Event;
use crate::sim::protocol::{Output, Protocol};
use crate::sim::rng::{Purpose, Rng, nanos};

/// A message is lost if more bytes than this wait before it, as in the outbox of a transport.
const MOST_WAITING: usize = 4_000;

/// A node with more outputs than this at a time is taken to be in an endless loop.
const MOST_OUTPUTS: usize = 100_000;

impl<P: Protocol> Cluster<P> {
    /// Takes a node's output until there is no more, or the node waits for its disk.
    pub(super) fn drain(&mut self, at: usize) -> Result<(), Failure> {
        let now = self.world.now;
        let Some(id) = self.world.nodes.get(at).map(|node| node.id.clone()) else {
            return Ok(());
        };
        for _ in 0..MOST_OUTPUTS {
            let Some(node) = self.world.nodes.get_mut(at) else {
                return Ok(());
            };
            let clock = node.clock.at(now);
            let Some(running) = node.running.as_mut().filter(|_| node.writing.is_none()) else {
                node.schedule(now);
                return if P::SHOWS_WHILE_IT_SAVES {
                    self.show(at, &id)
                } else {
                    Ok(())
                };
            };
            match running.poll_output(clock) {
                Some(Output::Send(to, message)) => self.send(at, &id, &to, &message)?,
                Some(Output::Save(write)) => self.save(at, &id, write)?,
                Some(Output::Append(write)) => self.append(at, write),
                None if running.waits_for_disk() => {
                    node.schedule(now);
                    return self.check(&Event::Saving { node: &id });
                }
                None => {
                    node.busy_since = None;
                    node.schedule(now);
                    return self.show(at, &id);
                }
            }
        }
        let cause = format!("{id:?} produced more than {MOST_OUTPUTS} outputs without stopping");
        Err(self.failure("outputs end", cause))
    }

    /// Shows a node's current state to its application.
    fn show(&mut self, at: usize, id: &P::Id) -> Result<(), Failure> {
        let Some(node) = self.world.nodes.get_mut(at) else {
            return Ok(());
        };
        let (has_changed, elected) = node.show();
        self.world.summary.elections += elected;
        if has_changed {
            self.recorder.state(&self.world, at);
        }
        self.check(&Event::Drained { node: id })
    }

    fn send(
        &mut self,
        from: usize,
        sender: &P::Id,
        to: &P::Id,
        message: &P::Message,
    ) -> Result<(), Failure> {
        let now = self.world.now;
        self.world.summary.messages += 1;
        (now, from, message).hash(&mut self.digest);
        self.check(&Event::Sent {
            from: sender,
            to,
            message,
        })?;
        if let Some(to) = self.world.position(to) {
            self.post((from, to), message, false);
        }
        Ok(())
    }

    /// Tells a node that the connection with a peer has ended. `stopped` is the peer if its process has ended too.
    pub(super) fn report_disconnect(&mut self, peer: usize, to: usize, stopped: Option<&P>) {
        if peer == to {
            return;
        }
        let proof = stopped.filter(|_| self.world.conditions.no_proxies);
        if let Some(report) = proof.and_then(P::exited).or_else(P::disconnected) {
            self.post((peer, to), &report, stopped.is_some());
        }
    }

    /// Hands a message to the network.
    fn post(&mut self, (from, to): (usize, usize), message: &P::Message, is_last: bool) {
        let now = self.world.now;
        let at = self.world.link_position(from, to);
        let Some(link) = self.world.links.get_mut(at) else {
            return;
        };
        link.sent += 1;
        if link.is_cut {
            return self.lose((from, to), "cut", message);
        }
        let (size, conditions) = (P::size(message), self.world.conditions);
        let mut wait = 0;
        if size > 0 {
            let begin = link.free_at.max(now);
            if begin - now > conditions.transfer_time(MOST_WAITING) {
                return self.lose((from, to), "no room", message);
            }
            link.free_at = begin.saturating_add(conditions.transfer_time(size));
            wait = link.free_at - now;
        }
        // Depends only on the link and on how many messages it has carried, so that a shrunk run stays similar.
        let mut rng = Rng::of(self.world.seed, Purpose::Message, [at as u64, link.sent]);
        let [Some(delay), duplicate] = conditions.delays(&mut rng) else {
            return self.lose((from, to), "lost", message);
        };
        let start = self.world.nodes.get(from).map_or(0, |node| node.starts);
        // The duplicate first, so that it comes first if both arrive at once.
        for delay in duplicate.into_iter().chain([delay]) {
            self.last_letter += 1;
            let letter = Letter {
                from,
                to,
                sent: now,
                start,
                is_last,
                message: message.clone(),
            };
            self.mail
                .insert((now + wait + delay, self.last_letter), letter);
        }
    }

    pub(super) fn lose(&mut self, link: (usize, usize), why: &'static str, message: &P::Message) {
        self.world.summary.lost += 1;
        self.recorder.add(&self.world, || Mark::Lost {
            link,
            why,
            message: Box::new(message.clone()),
        });
    }

    /// Writes to the disk, and makes the node wait if that takes time.
    fn save(&mut self, at: usize, id: &P::Id, write: P::Write) -> Result<(), Failure> {
        let (now, done) = (self.world.now, self.write_end(at));
        let Some(node) = self.world.nodes.get_mut(at) else {
            return Ok(());
        };
        if P::is_saved(&node.saved, &write) {
            return Ok(());
        }
        (now, at, &write).hash(&mut self.digest);
        if done > now {
            node.writing = Some((done, write));
            return self.check(&Event::Saving { node: id });
        }
        P::write(&mut node.saved, write);
        self.check(&Event::Saved { node: id })
    }

    /// Begins a write that the node does not wait for.
    fn append(&mut self, at: usize, write: P::Write) {
        let (now, done) = (self.world.now, self.write_end(at));
        (now, at, &write).hash(&mut self.digest);
        if let Some(node) = self.world.nodes.get_mut(at) {
            node.appends.push((done, write));
        }
    }

    /// When a write that begins now completes: not before the writes that began earlier.
    fn write_end(&self, at: usize) -> u64 {
        let world = &self.world;
        let (least, most) = world.conditions.disk;
        let Some(node) = world.nodes.get(at) else {
            return world.now;
        };
        let begin = node.stalled_until.max(world.now);
        let last = node.appends.last().map_or(0, |(done, _)| *done);
        let duration = if most.is_zero() {
            0
        } else {
            let mut rng = Rng::of(world.seed, Purpose::Write, [at as u64, world.now]);
            rng.nanos_between(nanos(least), nanos(most))
        };
        (begin + duration).max(last)
    }
}

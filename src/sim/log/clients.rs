//! Requests of clients to a node with a replicated log.

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};

use super::LogNode;
use crate::types::id::Id;
use crate::types::message::Command;

/// A request to a [`LogNode`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogInput<I> {
    /// Sends a command to the node's election.
    Command(Command<I>),
    /// Proposes an entry with this data.
    Propose(Bytes),
    /// Proposes entries until one is rejected. The first number seeds their data, and the second is the maximum number
    /// of entries.
    ProposeMany(u64, u64),
    /// Begins a linearizable read. [`LogNode::reads_answered`] tells when it is answered.
    Read,
    /// Takes a snapshot, so that the log can drop the entries in it.
    Compact,
    /// Sets the size of the node's disk in bytes. While the entries and the snapshot exceed it, every flush fails, and
    /// the node takes a snapshot and retries. By default, the size is unlimited.
    DiskSize(u64),
    /// Removes the limit on the disk size, sends a command, starts a read, takes a snapshot, and proposes one entry
    /// whose data is generated from the number.
    All(Command<I>, u64),
}

/// The clients inside a node. They act when the node receives a message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clients {
    /// The chances, per thousand, that they propose, read and take a snapshot.
    chances: [u16; 3],
    idle_until: Option<Instant>,
    served: u32,
}

/// The shortest time between two turns of the clients. Without it, all turns could happen at once if messages take no time.
const PAUSE: Duration = Duration::from_millis(1);

/// The number of turns after which the clients stop, so that the cluster can settle.
const MOST_SERVED: u32 = 40;

impl<I: Id> LogNode<I> {
    /// Adds random clients to the node. The three numbers are the probabilities, per thousand, that they propose, read
    /// and take a snapshot.
    ///
    /// The clients act when the node receives a message, but at most once per millisecond and 40 times in total.
    #[must_use]
    pub fn with_clients(mut self, chances: [u16; 3]) -> Self {
        self.clients.chances = chances;
        self
    }

    pub(super) fn serve_clients(&mut self, now: Instant) {
        let clients = &mut self.clients;
        let is_idle = clients.idle_until.is_some_and(|until| now < until);
        if is_idle || clients.served >= MOST_SERVED {
            return;
        }
        clients.idle_until = now.checked_add(PAUSE);
        clients.served += 1;
        let [proposals, reads, snapshots] = clients.chances;
        if self.rng.chance(proposals) {
            let (number, count) = (self.rng.up_to(u64::MAX), self.rng.up_to(2) + 1);
            self.propose_many(number, count);
        }
        if self.rng.chance(reads) {
            self.read(now);
        }
        if self.rng.chance(snapshots) {
            self.take_snapshot();
        }
    }

    /// Proposes entries of different lengths until one is refused.
    pub(super) fn propose_many(&mut self, number: u64, count: u64) -> bool {
        (0..count).all(|more| {
            let len = usize::try_from((number + more) % 40).unwrap_or(0);
            let mut data = BytesMut::from(&number.wrapping_add(more << 32).to_be_bytes()[..]);
            data.put_bytes(7, len);
            self.raft.propose(&data).is_ok()
        })
    }

    pub(super) fn read(&mut self, now: Instant) -> bool {
        self.reads_asked += 1;
        match self.raft.read(now) {
            Ok(read) if self.reads.len() < 64 => {
                self.reads.push((self.reads_asked, read));
                true
            }
            _ => false,
        }
    }
}

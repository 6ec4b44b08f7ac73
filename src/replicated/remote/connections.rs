//! Decides which connections of clients stay open, so that any number of clients can share a node's file descriptors.
//!
//! Absent here: sockets, and connections that have not proven the secret. The acceptor limits those separately, so they displace nobody.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

/// A new connection stays for this long while the node has any room left. Without it, busy clients that slightly outnumber the limit
/// would displace each other at every request.
const MIN_STAY: Duration = Duration::from_secs(1);

/// How many sockets of each kind a node holds for its clients. Together they take less than half of the process's file descriptors.
#[derive(Clone, Copy, Debug)]
pub(in crate::replicated) struct Limits {
    /// Above this many connections, idle ones are closed.
    pub(super) kept: usize,
    /// The connections, including newcomers for which no other one has been closed yet.
    pub(super) open: usize,
    pub(super) handshakes: usize,
    /// The connections on which a watcher may wait. The others stay free for writes and reads.
    pub(super) watchers: usize,
    /// The connections that the node has dismissed, but not closed yet.
    pub(super) closing: usize,
}

impl Limits {
    /// Derives the limits from the process's limit of open files.
    pub(in crate::replicated) fn of_process() -> Self {
        let kept = (max_open_files() / 4).clamp(16, 4_096);
        Self {
            kept,
            open: kept + kept / 8,
            // The acceptor polls all handshakes whenever it is polled.
            handshakes: (kept / 2).min(128),
            watchers: kept - kept / 4,
            closing: kept / 4,
        }
    }
}

/// The soft limit, which is the one that the system enforces.
#[cfg(unix)]
fn max_open_files() -> usize {
    use rustix::process::{Resource, getrlimit};

    let limit = getrlimit(Resource::Nofile).current;
    limit
        .and_then(|it| it.try_into().ok())
        .unwrap_or(usize::MAX)
}

/// Windows has no such limit, so a node behaves as under the common limit of Linux.
#[cfg(not(unix))]
fn max_open_files() -> usize {
    1_024
}

/// Sorts the idle connections: the time from which one may be closed, and a unique number.
pub(super) type Rank = (Instant, u64);

/// The connections that wait for a request.
#[derive(Default)]
pub(super) struct Idle {
    /// Whether a connection has had a request, and the sender whose drop dismisses it.
    connections: BTreeMap<Rank, (bool, oneshot::Sender<()>)>,
    last_number: u64,
}

impl Idle {
    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    /// Adds a connection. The receiver completes when the connection must give way.
    pub(super) fn insert(
        &mut self,
        now: Instant,
        opened_at: Instant,
        was_used: bool,
    ) -> (Rank, oneshot::Receiver<()>) {
        self.last_number += 1;
        let rank = (now.max(opened_at + MIN_STAY), self.last_number);
        let (sender, dismissed) = oneshot::channel();
        self.connections.insert(rank, (was_used, sender));
        (rank, dismissed)
    }

    /// Returns `false` if the connection was dismissed first.
    pub(super) fn remove(&mut self, rank: Rank) -> bool {
        self.connections.remove(&rank).is_some()
    }

    /// Dismisses the connection that has been idle for longest, and returns whether there was one. If the node `is_full`, a young
    /// connection gives way too, but not before its first request: in a rush, newcomers would displace each other and none be served.
    pub(super) fn dismiss_one(&mut self, now: Instant, is_full: bool) -> bool {
        let mut all = self.connections.iter();
        let found = match is_full {
            true => all.find(|((from, _), (was_used, _))| *from <= now || *was_used),
            false => all.next().filter(|((from, _), _)| *from <= now),
        };
        let rank = found.map(|(rank, _)| *rank);
        rank.is_some_and(|rank| self.remove(rank))
    }

    pub(super) fn dismiss_all(&mut self) {
        self.connections.clear();
    }
}

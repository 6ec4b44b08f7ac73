//! Tells the operator why a node keeps dropping messages. Each reason has a row in `src/reference/troubleshooting.md`.
//!
//! Absent here: which messages are dropped, and the clock.

use std::fmt;
use std::time::{Duration, Instant};

use crate::diagnostics::notices::{Notices, escaped};

/// A healthy cluster drops a few messages while nodes join, leave or restart. So a reason is logged only after this many messages
/// over this time, without a longer gap.
const MIN_COUNT: u32 = 5;
const GRACE: Duration = Duration::from_secs(3);
const MAX_GAP: Duration = Duration::from_secs(10);

/// The sender chooses its id and the key of a group, and both can be as long as a frame.
const MAX_ID_CHARS: usize = 100;

/// A reason for dropping a message that an operator can fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dropped {
    UnknownSender,
    OwnId,
    OtherClusterName,
    OtherCluster,
    OtherPeerList,
    OtherDisk,
    Malformed,
    Unsupported,
    #[cfg(feature = "groups")]
    UnknownGroup,
    #[cfg(all(feature = "tcp", feature = "file", feature = "register-election"))]
    OtherLeader,
}

impl Dropped {
    /// The beginning of the line, and the remedy.
    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::UnknownSender => (
                "dropping messages from an unknown sender",
                "add or stop that node, or make the transport report each sender exactly as the peer list names it",
            ),
            Self::OwnId => (
                "dropping messages that carry this node's own id",
                "give each node its own id, and make the transport report the sender instead of the recipient",
            ),
            Self::OtherClusterName => (
                "dropping messages with another cluster name",
                "give all nodes the same `Config::cluster`, or correct the sender's peer list",
            ),
            Self::OtherCluster => (
                "dropping messages from a cluster that was founded separately",
                "correct the address in the peer list, or stop a node that is meant to join and move its store aside. Keep that \
                 store, because it may hold the only copy of some writes",
            ),
            Self::OtherPeerList => (
                "dropping messages from a node with another peer list",
                "start all nodes with the same list",
            ),
            Self::OtherDisk => (
                "dropping messages from a voter whose disk has changed",
                "remount its disk, and check that no two processes have its id",
            ),
            Self::Malformed => (
                "dropping messages that no correct node sends",
                "check that the transport neither alters messages nor mixes up their senders",
            ),
            Self::Unsupported => (
                "dropping messages of an unknown kind",
                "upgrade this node, and check that the sender is the same kind of node",
            ),
            #[cfg(feature = "groups")]
            Self::UnknownGroup => (
                "dropping messages for an unknown group",
                "insert the group on this node, or remove this node from the group",
            ),
            #[cfg(all(feature = "tcp", feature = "file", feature = "register-election"))]
            Self::OtherLeader => (
                "dropping heartbeats whose sender is not the leader that they name",
                "make the transport report each sender by its `node_id`",
            ),
        }
    }
}

/// The messages that were dropped for one reason, without a long gap.
#[derive(Clone, Debug)]
struct Streak {
    reason: Dropped,
    /// With groups, one group must lose messages for long. Each new group may lose a few until all nodes have inserted it.
    group: Option<String>,
    since: Instant,
    last: Instant,
    count: u32,
}

/// The warnings of one node about the messages that it drops. Its memory does not depend on the number of senders.
#[derive(Clone, Default)]
pub(crate) struct DropLog {
    /// At most one per reason.
    streaks: Vec<Streak>,
    notices: Notices,
}

impl DropLog {
    #[cold]
    pub(crate) fn add(
        &mut self,
        now: Instant,
        reason: Dropped,
        from: &dyn fmt::Debug,
        group: Option<&dyn fmt::Debug>,
    ) {
        let group = group.map(shortened);
        self.streaks.retain(|it| now < it.last + MAX_GAP);
        let Some(streak) = self.streaks.iter_mut().find(|it| it.reason == reason) else {
            return self.streaks.push(Streak {
                reason,
                group,
                since: now,
                last: now,
                count: 1,
            });
        };
        if streak.group == group {
            (streak.last, streak.count) = (now, streak.count.saturating_add(1));
        }
        if streak.count >= MIN_COUNT && streak.last >= streak.since + GRACE {
            let (topic, remedy) = reason.texts();
            let group = group.map(|key| format!(" in the group {key}"));
            let (from, group) = (shortened(from), group.unwrap_or_default());
            let detail = format_args!("the latest came from {from}{group}: {remedy}");
            self.notices.warn_of(topic, &detail, now);
        }
    }

    /// Logs the reasons that have ended.
    #[inline]
    pub(crate) fn expire(&mut self, now: impl FnOnce() -> Instant) {
        if !self.notices.is_empty() {
            self.notices.expire(now());
        }
    }
}

/// The content is no part of a node's state.
impl fmt::Debug for DropLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DropLog")
    }
}

fn shortened(id: &dyn fmt::Debug) -> String {
    escaped(&format_args!("{id:?}"), MAX_ID_CHARS)
}

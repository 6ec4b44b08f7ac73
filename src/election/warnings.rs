//! The state behind the warnings of an election, including their rate limits. No protocol rule reads it.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::time::{Duration, Instant};

use super::Election;
use super::lapses::Lapses;
use super::timestamp::{Timestamp, nanos};
use crate::diagnostics::drop_log::{DropLog, Dropped};
#[cfg(feature = "raft")]
use crate::diagnostics::rate_limit::LineBudget;
use crate::diagnostics::rate_limit::{CountingBucket, FaultLog};
use crate::types::id::Id;

/// `None` until there is trouble. All values are equal, so that the log does not tell two elections apart.
#[derive(Clone, Default)]
pub(super) struct Warnings(Option<Box<Trouble>>);

/// A fault that every message of a peer can repeat, and that has a line of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageFault {
    SecondLeader,
    OtherCluster,
    NotAdded,
    ChangedDisk,
    ConflictingMembership,
    UnsupportedKind,
    #[cfg(feature = "raft")]
    ConflictingLog,
}

#[derive(Clone, Default)]
struct Trouble {
    drops: DropLog,
    /// The reason for dropping the last message of a group. All groups share one log, which takes it from here.
    of_group: Option<Dropped>,
    /// A group's warnings, mostly about failed commands, which that log takes too.
    failed_commands: Vec<String>,
    /// On a bad network, a leadership can end every few seconds.
    budget: CountingBucket,
    /// For the faults that a peer can repeat at any time.
    #[cfg(feature = "raft")]
    peer_faults: LineBudget,
    /// The faults that have occurred recently, each at most once.
    faults: Vec<(MessageFault, FaultLog)>,
    /// The peers, by index, that were heard after a campaign had failed, and until when they count as running.
    running_peers: BTreeMap<usize, Timestamp>,
    /// How long the owner has waited for its store, and until when that explains a delay.
    store_wait: Option<(Duration, Timestamp)>,
    lapses: Lapses,
}

impl Warnings {
    pub(super) fn lapses(&mut self) -> &mut Lapses {
        &mut self.0.get_or_insert_default().lapses
    }

    /// Most nodes have had no trouble, and are spared the calls that look at their lapses.
    #[inline]
    pub(super) fn may_have_lapses(&self) -> bool {
        self.0.is_some()
    }

    /// Like [`lapses`](Self::lapses), but allocates nothing on a node that has had no trouble.
    pub(super) fn known_lapses(&mut self) -> Option<&mut Lapses> {
        Some(&mut self.0.as_mut()?.lapses)
    }
}

impl Trouble {
    #[cold]
    #[inline(never)]
    fn expire(&mut self, now: Timestamp, origin: Instant) {
        self.drops.expire(|| now.instant(origin));
        self.faults
            .retain(|(_, log)| !log.is_calm(now.instant(origin)));
        self.running_peers.retain(|_, until| now < *until);
        self.store_wait.take_if(|(_, until)| *until <= now);
    }
}

impl<I: Id> Election<I> {
    pub(super) fn log_dropped(&mut self, now: Timestamp, from: &I, reason: Dropped) {
        let trouble = self.warnings.0.get_or_insert_default();
        if self.settings.has_groups {
            trouble.of_group = Some(reason);
        } else {
            let now = now.instant(self.settings.origin);
            trouble.drops.add(now, reason, from, None);
        }
    }

    /// Why this group has dropped its last message, if an operator can fix that.
    #[cfg(feature = "groups")]
    pub(crate) fn take_dropped(&mut self) -> Option<Dropped> {
        self.warnings.0.as_mut()?.of_group.take()
    }

    /// Warns that an accepted command may not take effect. That can happen to thousands of groups at once, so they share one log.
    pub(super) fn warn_of_command(&mut self, warning: String) {
        if self.settings.has_groups {
            let trouble = self.warnings.0.get_or_insert_default();
            trouble.failed_commands.push(warning);
        } else {
            tracing::warn!(node = ?self.settings.me, "{warning}");
        }
    }

    /// Passes a group's warning to the log that all groups share. Returns `false` for any other election, which logs it with its fields.
    #[cold]
    pub(super) fn warn_as_group(&mut self, warning: &str) -> bool {
        if self.settings.has_groups {
            self.warn_of_command(warning.to_owned());
        }
        self.settings.has_groups
    }

    /// Asks for a warning about a fault that a peer can repeat at any time.
    #[cold]
    #[cfg(feature = "raft")]
    pub(crate) fn allow_peer_warning(&mut self, now: Instant) -> bool {
        let trouble = self.warnings.0.get_or_insert_default();
        trouble.peer_faults.take(now).is_ok()
    }

    /// Counts a fault. If it is to be logged, returns how often it has occurred before, since the last calm period.
    ///
    /// A fault is logged less and less often, so that a wrong setting cannot flood the log (hashicorp/consul#454).
    #[cold]
    pub(crate) fn count_fault(&mut self, now: Instant, fault: MessageFault) -> Option<u64> {
        let faults = &mut self.warnings.0.get_or_insert_default().faults;
        if faults.iter().all(|(known, _)| *known != fault) {
            faults.push((fault, FaultLog::default()));
        }
        let (_, log) = faults.iter_mut().find(|(known, _)| *known == fault)?;
        Some(log.record_repeat(now)? - 1)
    }

    pub(super) fn count_fault_at(&mut self, now: Timestamp, fault: MessageFault) -> Option<u64> {
        self.count_fault(now.instant(self.settings.origin), fault)
    }

    /// Ends each call of a group: returns its warnings about commands, and frees their memory.
    #[cfg(feature = "groups")]
    pub(crate) fn take_failed_commands(&mut self) -> Option<Vec<String>> {
        let warnings = std::mem::take(&mut self.warnings.0.as_mut()?.failed_commands);
        let is_unused = |it: &mut Box<Trouble>| it.running_peers.is_empty() && it.faults.is_empty();
        self.warnings.0.take_if(is_unused);
        Some(warnings)
    }

    /// Remembers a peer for two campaigns, because each ballot starts with no answers and would call a slow voter unreachable.
    #[inline]
    pub(super) fn note_running_peer(&mut self, now: Timestamp, index: usize) {
        if self.has_failed && !self.leads() {
            self.remember_running_peer(now, index);
        }
    }

    #[cold]
    #[inline(never)]
    fn remember_running_peer(&mut self, now: Timestamp, index: usize) {
        let until = now + (self.settings.election_timeout + self.patience()) * 2;
        let trouble = self.warnings.0.get_or_insert_default();
        trouble.running_peers.insert(index, until);
    }

    pub(super) fn is_peer_running(&self, index: usize) -> bool {
        (self.warnings.0.as_ref()).is_some_and(|it| it.running_peers.contains_key(&index))
    }

    /// The owner has waited this long for its store so far. It sends nothing meanwhile, so timers and answers are late, although
    /// neither the CPU nor the peers are at fault.
    #[cold]
    pub(crate) fn note_store_wait(&mut self, now: Instant, waited: Duration) {
        let now = self.timestamp(now);
        // The next write often follows at once, and must not hide the long wait before it.
        if self.store_wait(Some(now)) > Some(waited) {
            return;
        }
        let until = now + nanos(waited).min(self.settings.election_timeout) * 2;
        self.warnings.0.get_or_insert_default().store_wait = Some((waited, until));
    }

    /// The wait for the store that explains a delay at `now`. Without `now`, that is the time of the last input or timeout.
    pub(super) fn store_wait(&self, now: Option<Timestamp>) -> Option<Duration> {
        let (waited, until) = self.warnings.0.as_ref()?.store_wait?;
        (now < Some(until)).then_some(waited)
    }

    /// Logs the problems that have ended. It needs no timer, because every input and timeout calls it.
    #[inline]
    pub(super) fn expire_warnings(&mut self, now: Timestamp) {
        if let Some(trouble) = &mut self.warnings.0 {
            trouble.expire(now, self.settings.origin);
        }
    }

    /// Asks for a warning about an unstable leadership. If it is allowed, returns how many were omitted before it.
    pub(super) fn allow_warning(&mut self, now: Timestamp) -> Option<u64> {
        let trouble = self.warnings.0.get_or_insert_default();
        trouble.budget.take(now.instant(self.settings.origin), true)
    }
}

impl PartialEq for Warnings {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Warnings {}

impl Hash for Warnings {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl fmt::Debug for Warnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Warnings")
    }
}

//! Which release each member runs. Two nodes greet each other once when either of them starts, so an idle cluster sends nothing more.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{Cluster, Note, Outbox};
use crate::types::id::Id;

/// How often the members are checked for changes, and the first and the longest pause between two greetings without a reply.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// How long the first writes of a node wait for the greetings of its peers. One that is down sends none.
const GRACE: Duration = Duration::from_millis(250);

/// How long a member that has delayed writes is left out.
const QUARANTINE: Duration = Duration::from_secs(10);

/// One release has another executable for each platform. So a member on another platform, with the same rules, counts as another
/// release only for this time after either node has started.
const OTHER_PLATFORM: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub executable: u64,
    pub platform: u32,
    pub rules: u32,
}

impl Release {
    /// Whether a member that has run `other` for this time may have other types.
    fn differs(self, other: Self, age: Duration) -> bool {
        let is_port = self.platform != other.platform && self.rules == other.rules;
        self.executable != other.executable && (!is_port || age < OTHER_PLATFORM)
    }
}

#[derive(Clone, Copy, Debug)]
enum Peer {
    Unknown { greet_at: Instant, pause: Duration },
    Known { release: Release, since: Instant },
}

impl Peer {
    fn unknown(greet_at: Instant) -> Self {
        let pause = FIRST_PAUSE;
        Self::Unknown { greet_at, pause }
    }
}

#[derive(Debug)]
pub(super) struct Releases<I> {
    pub(super) own: Release,
    /// This node says so in its greetings.
    pub(super) is_trusted: bool,
    /// A trusted member has greeted this node with the same executable.
    pub(super) is_vouched_for: bool,
    peers: BTreeMap<I, Peer>,
    /// The members that run another release, each with its executable.
    pub(super) others: BTreeMap<I, u64>,
    /// This node has just started, and `others` may still be incomplete.
    pub(super) is_starting: bool,
    /// When this node first knew a leader, and so its cluster.
    joined_at: Option<Instant>,
    /// `None` once this node is stopping.
    check_at: Option<Instant>,
}

impl<I: Id> Releases<I> {
    pub(super) fn new(now: Instant, own: Release) -> Self {
        Self {
            own,
            is_trusted: false,
            is_vouched_for: false,
            peers: BTreeMap::new(),
            others: BTreeMap::new(),
            is_starting: true,
            joined_at: None,
            check_at: Some(now),
        }
    }

    #[inline]
    pub(super) fn poll(&mut self, now: Instant, cluster: &Cluster<'_, I>, outbox: &mut Outbox<I>) {
        if self.check_at.is_some_and(|at| at <= now) && cluster.state.leader().is_some() {
            self.greet(now, cluster, outbox);
        }
    }

    #[cold]
    fn greet(&mut self, now: Instant, cluster: &Cluster<'_, I>, outbox: &mut Outbox<I>) {
        self.joined_at.get_or_insert(now);
        self.check_at = Some(now + FIRST_PAUSE);
        let (mut members, greeting) = (cluster.members(), self.greeting(true));
        members.remove(cluster.me);
        self.peers.retain(|id, _| members.contains(id));
        for id in members {
            let peer = self.peers.entry(id.clone()).or_insert(Peer::unknown(now));
            if let Peer::Unknown { greet_at, pause } = peer
                && *greet_at <= now
            {
                (*greet_at, *pause) = (now + *pause, MAX_PAUSE.min(*pause * 2));
                outbox.send(id, greeting.clone());
            }
        }
        self.refresh(now);
    }

    fn refresh(&mut self, now: Instant) {
        let other = |(id, peer): (&I, &Peer)| match *peer {
            Peer::Known { release, since }
                if self
                    .own
                    .differs(release, now.saturating_duration_since(since)) =>
            {
                Some((id.clone(), release.executable))
            }
            _ => None,
        };
        self.others = self.peers.iter().filter_map(other).collect();
        let has_unknown = self
            .peers
            .values()
            .any(|it| matches!(it, Peer::Unknown { .. }));
        self.is_starting &= self
            .joined_at
            .is_none_or(|at| has_unknown && now < at + GRACE);
    }

    /// Whether this member has greeted this node, and has not left since.
    pub(super) fn is_running(&self, id: &I) -> bool {
        matches!(self.peers.get(id), Some(Peer::Known { .. }))
    }

    fn greeting(&self, wants_reply: bool) -> Note {
        Note::Greeting {
            release: self.own,
            wants_reply,
            is_trusted: self.is_trusted,
        }
    }

    pub(super) fn on_greeting(
        &mut self,
        now: Instant,
        from: &I,
        (release, wants_reply, is_trusted): (Release, bool, bool),
        outbox: &mut Outbox<I>,
    ) {
        self.is_vouched_for |= is_trusted && release.executable == self.own.executable;
        (self.peers).insert(
            from.clone(),
            Peer::Known {
                release,
                since: now,
            },
        );
        if wants_reply && self.check_at.is_some() {
            outbox.send(from, self.greeting(false));
        }
        self.refresh(now);
    }

    pub(super) fn on_farewell(&mut self, now: Instant, from: &I) {
        self.peers
            .insert(from.clone(), Peer::unknown(now + MAX_PAUSE));
        self.refresh(now);
    }

    /// The member may have exited, and then writes must not wait for it.
    pub(super) fn on_disconnected(&mut self, now: Instant, id: &I) {
        if let Some(peer @ Peer::Known { .. }) = self.peers.get_mut(id) {
            *peer = Peer::unknown(now);
            self.refresh(now);
        }
    }

    /// Leaves out the members with this executable for a while, unless they restart.
    pub(super) fn give_up(&mut self, now: Instant, executable: u64) {
        for (id, _) in self.others.iter().filter(|(_, it)| **it == executable) {
            self.peers
                .insert(id.clone(), Peer::unknown(now + QUARANTINE));
        }
        self.refresh(now);
    }

    pub(super) fn close(&mut self, outbox: &mut Outbox<I>) {
        self.is_starting = false;
        if self.check_at.take().is_some() {
            (self.others.keys()).for_each(|id| outbox.send(id, Note::Farewell {}));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_build_for_another_platform_with_the_same_rules_stops_counting_as_another_release() {
        let release = |executable, platform, rules| Release {
            executable,
            platform,
            rules,
        };
        for (other, differs) in [
            (release(1, 1, 1), [false, false]),
            (release(2, 1, 1), [true, true]),
            (release(2, 2, 2), [true, true]),
            (release(2, 2, 1), [true, false]),
        ] {
            let found =
                [Duration::ZERO, OTHER_PLATFORM].map(|age| release(1, 1, 1).differs(other, age));
            assert_eq!(found, differs, "{other:?}");
        }
    }
}

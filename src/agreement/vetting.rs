//! Keeps a command out of the log if a running member could not decode it, because that member would stop at its entry for good.
//!
//! While members run other [releases](super::releases), the node that takes a write first sends the command to them, and waits until
//! one member of each release has decoded it. The leader plays no part, so it makes no difference which release leads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use std::{error, fmt, mem};

use bytes::Bytes;

use super::releases::{Release, Releases};
use super::{Cluster, CommandId, Finding, Note, Outbox, Undecodable, batches};
use crate::diagnostics::rate_limit::LineBudget;
use crate::types::id::Id;

/// When a command is sent again, and when its write goes on without a finding. Both wait while a slow link is delivering commands.
const RETRY: Duration = Duration::from_millis(400);
const PATIENCE: Duration = Duration::from_secs(1);

/// The longest wait even for such a link. The write itself can take twice as long again, and a caller's default timeout is 10 s.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// While this many bytes of samples wait to be decoded, further ones are dropped. Their senders repeat them.
const MAX_SAMPLES: usize = 16 << 20;

/// The bytes that a proposal takes in a note, besides its own.
const OVERHEAD: usize = 5;

/// A member cannot decode a command.
#[derive(Debug)]
pub struct Refusal<I> {
    member: I,
    error: Undecodable,
}

impl<I: fmt::Debug> fmt::Display for Refusal<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { member, error } = self;
        write!(
            f,
            "the member {member:?} runs another release, which {error}: send this command only after all members are updated, which \
             `rules()` shows if you raise `RULES`"
        )
    }
}

impl<I: fmt::Debug> error::Error for Refusal<I> {}

/// A command that waits for its findings.
#[derive(Debug)]
struct Trial<I> {
    checksum: u32,
    /// When the command was first sent, and when last.
    sent: Option<(Instant, Instant)>,
    /// When each member was first asked.
    asked: BTreeMap<I, Instant>,
    /// The executables that have decoded it.
    passed: BTreeSet<u64>,
    refusal: Option<Refusal<I>>,
}

/// What becomes of the commands that are due.
#[derive(Debug)]
pub struct Decision<I> {
    pub refused: Vec<(CommandId, Refusal<I>)>,
    /// Later commands of their sessions must wait behind these, to keep their order.
    pub waiting: BTreeSet<CommandId>,
}

impl<I> Decision<I> {
    pub(super) fn new() -> Self {
        let (refused, waiting) = Default::default();
        Self { refused, waiting }
    }
}

#[derive(Debug)]
pub struct Vetting<I> {
    pub(super) releases: Releases<I>,
    trials: BTreeMap<CommandId, Trial<I>>,
    /// The term of the last decision.
    term: u64,
    /// For each other release, the member that was the first to pass the latest command.
    fastest: BTreeSet<I>,
    /// When a link last made progress with notes.
    pub moved_at: Option<Instant>,
    lines: LineBudget,
    /// The proposals that this node must decode for other members, and their bytes.
    samples: (Vec<(I, Vec<Bytes>)>, usize),
}

impl<I: Id> Vetting<I> {
    pub(super) fn new(now: Instant, release: Release) -> Self {
        Self {
            releases: Releases::new(now, release),
            trials: BTreeMap::new(),
            term: 0,
            fastest: BTreeSet::new(),
            moved_at: None,
            lines: LineBudget::default(),
            samples: (Vec::new(), 0),
        }
    }

    /// The proposals whose commands this node must decode, by member. That runs the user's code, so it is up to the driver.
    #[inline]
    pub fn take_samples(&mut self) -> Vec<(I, Vec<Bytes>)> {
        mem::take(&mut self.samples).0
    }

    /// Whether commands may enter the log without a check.
    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.releases.is_starting && self.releases.others.is_empty() && self.trials.is_empty()
    }

    #[cold]
    pub(super) fn decide<'a>(
        &mut self,
        now: Instant,
        cluster: &Cluster<'_, I>,
        proposals: impl Iterator<Item = (CommandId, &'a Bytes)>,
        outbox: &mut Outbox<I>,
    ) -> Decision<I> {
        let commands = BTreeMap::from_iter(proposals);
        self.trials.retain(|key, _| commands.contains_key(key));
        // Nothing is repeated while there is no leader, so that time must not count against a member.
        if mem::replace(&mut self.term, cluster.state.term()) != self.term {
            self.trials.values_mut().for_each(Trial::forget_sends);
        }
        self.give_up_overdue(now, cluster.me);
        let (mut earlier, mut decision, mut samples) = (
            mem::take(&mut self.trials),
            Decision::new(),
            BTreeMap::<_, Vec<_>>::new(),
        );
        let others = &self.releases.others;
        for (key, proposal) in commands {
            let mut trial = earlier.remove(&key).unwrap_or_else(|| Trial::new(proposal));
            if let Some(refusal) = trial.refusal {
                decision.refused.push((key, refusal));
                continue;
            }
            let lacks_finding = others.values().any(|it| !trial.passed.contains(it));
            if lacks_finding || self.releases.is_starting {
                decision.waiting.insert(key);
            }
            if lacks_finding {
                for member in self.ask(now, &mut trial) {
                    samples.entry(member).or_default().push(proposal.clone());
                }
            } else {
                trial.forget_sends();
            }
            // A command that has passed may still wait for an earlier one, or for room in the log.
            if !others.is_empty() {
                self.trials.insert(key, trial);
            }
        }
        for (member, proposals) in samples {
            for proposals in batches(proposals, cluster.max_message, |it| it.len() + OVERHEAD) {
                outbox.send(&member, Note::Samples { proposals });
            }
        }
        debug_assert!((decision.refused.iter()).all(|it| !decision.waiting.contains(&it.0)));
        decision
    }

    /// Returns the members that must get the command now, and records that.
    fn ask(&self, now: Instant, trial: &mut Trial<I>) -> Vec<I> {
        let (first, last) = trial.sent.unwrap_or((now, now));
        let is_retry = self.has_waited(now, last, RETRY);
        // A link that is slow but keeps delivering postpones the retry. The other members must get their chance all the same.
        let is_last_chance = first + MAX_WAIT <= now + PATIENCE;
        trial.sent = Some((first, if is_retry { now } else { last }));
        let mut members = Vec::new();
        for (member, executable) in &self.releases.others {
            let is_new = !trial.asked.contains_key(member)
                && (is_last_chance || self.is_asked_first(member, *executable));
            if !trial.passed.contains(executable) && (is_retry || is_new) {
                trial.asked.entry(member.clone()).or_insert(now);
                members.push(member.clone());
            }
        }
        members
    }

    /// If all members got each command, the queue for a slow one would stay full of them, and hold up that member's log.
    fn is_asked_first(&self, member: &I, executable: u64) -> bool {
        let mut peers = self.releases.others.iter();
        let fastest = peers.find(|(id, it)| **it == executable && self.fastest.contains(id));
        fastest.is_none_or(|(id, _)| id == member)
    }

    fn has_waited(&self, now: Instant, since: Instant, time: Duration) -> bool {
        self.moved_at.map_or(since, |it| it.max(since)) + time <= now
    }

    /// A slow or dead member must not stop the writes.
    fn give_up_overdue(&mut self, now: Instant, me: &I) {
        let is_late = |(first, _)| self.has_waited(now, first, PATIENCE) || first + MAX_WAIT <= now;
        let others = &self.releases.others;
        let has_asked_all = |trial: &Trial<I>| {
            let had_time = |member| trial.asked.get(member).is_some_and(|at| *at + RETRY <= now);
            (others.iter()).all(|(member, it)| trial.passed.contains(it) || had_time(member))
        };
        let is_overdue = |it: &&Trial<I>| {
            it.refusal.is_none() && it.sent.is_some_and(is_late) && has_asked_all(it)
        };
        for trial in Vec::from_iter(self.trials.values().filter(is_overdue)) {
            while let Some((member, &executable)) =
                (self.releases.others.iter()).find(|(_, it)| !trial.passed.contains(it))
            {
                if self.lines.take(now).is_ok() {
                    tracing::warn!(
                        node = ?me, ?member,
                        "a member with another release has not checked a command in time, so writes go on without it. If it \
                         cannot decode one of them, it stops until it is updated"
                    );
                }
                self.releases.give_up(now, executable);
            }
        }
    }

    /// Returns `false` for a note of the survey.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        from: &I,
        note: Note,
        outbox: &mut Outbox<I>,
    ) -> bool {
        match note {
            Note::Greeting {
                release,
                wants_reply,
                is_trusted,
            } => {
                (self.releases).on_greeting(now, from, (release, wants_reply, is_trusted), outbox);
            }
            Note::Farewell {} => self.releases.on_farewell(now, from),
            Note::Samples { proposals } if self.samples.1 < MAX_SAMPLES => {
                let bytes = proposals.iter().map(|it| it.len() + size_of::<Bytes>());
                self.samples.1 += bytes.sum::<usize>() + size_of::<(I, Vec<Bytes>)>();
                self.samples.0.push((from.clone(), proposals));
            }
            Note::Samples { .. } => {}
            Note::Findings { findings } => {
                for finding in findings {
                    self.on_finding(from, finding);
                }
            }
            Note::Question(_) | Note::Answer(_) | Note::Roster { .. } => return false,
        }
        true
    }

    fn on_finding(&mut self, from: &I, finding: Finding) -> Option<()> {
        let trial = self.trials.get_mut(&finding.command);
        let trial = trial.filter(|it| it.checksum == finding.checksum)?;
        if let Some(error) = finding.error {
            let member = from.clone();
            trial.refusal = Some(Refusal { member, error });
        } else {
            let others = &self.releases.others;
            let executable = others.get(from)?;
            if trial.passed.insert(*executable) && !self.fastest.contains(from) {
                (self.fastest).retain(|id| others.get(id).is_some_and(|it| it != executable));
                self.fastest.insert(from.clone());
            }
        }
        Some(())
    }
}

impl<I> Trial<I> {
    fn new(proposal: &[u8]) -> Self {
        Self {
            checksum: crc32fast::hash(proposal),
            sent: None,
            asked: BTreeMap::new(),
            passed: BTreeSet::new(),
            refusal: None,
        }
    }

    fn forget_sends(&mut self) {
        self.sent = None;
        self.asked.clear();
    }
}

//! Keeps a command out of the log if a running member could not decode it, because that member would stop at its entry for good.
//!
//! While members run other [releases](super::releases), the node that takes a write first sends the command to them, and waits until
//! one member of each release has decoded it. The leader plays no part, so it makes no difference which release leads.
//!
//! A part of a [`Topic::Samples`] is a proposal. A part of a [`Topic::Findings`] is the proposal's [`SampleId`], and the error, if any.
//! Both are subject to [flow control](crate::raft::flow), so they delay no heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};

use super::entries::Key;
use super::releases::{Release, Releases};
use super::writes::batches;
use super::{MAX_NOTES, Outbox};
use crate::diagnostics::rate_limit::LineBudget;
use crate::raft::message::{LogHeader, RaftMessage};
use crate::raft::note::Topic;
use crate::raft::replication::Replication;
use crate::raft::session::SessionRequest;
use crate::types::id::Id;
use crate::types::message::MessageKind;

/// When a command is sent again, and when its write goes on without a finding. Both wait while a slow link is delivering commands.
const RETRY: Duration = Duration::from_millis(400);
const PATIENCE: Duration = Duration::from_secs(1);

/// The longest wait even for such a link. The write itself can take twice as long again, and a caller's default timeout is 10 s.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// Decodes a command, and drops the result.
pub(crate) type Decode = fn(&[u8]) -> Result<(), String>;

/// The session and the serial number of a command, and the CRC-32 of its proposal. A client may reuse the number of a refused command.
type SampleId = [u8; 20];

fn sample_id(proposal: &[u8]) -> Option<SampleId> {
    let checksum = crc32fast::hash(proposal).to_le_bytes();
    [proposal.get(1..17)?, &checksum].concat().try_into().ok()
}

/// A command that waits for its findings.
#[derive(Debug)]
struct Trial<I> {
    id: SampleId,
    /// When the command was first sent, and when last.
    sent: Option<(Instant, Instant)>,
    /// When each member was first asked.
    asked: BTreeMap<I, Instant>,
    /// The executables that have decoded it.
    passed: BTreeSet<u64>,
    refusal: Option<String>,
}

/// What becomes of the commands that are due.
#[derive(Debug, Default)]
pub(super) struct Decision {
    pub(super) refused: Vec<(Key, String)>,
    /// Later commands of their sessions must wait behind these, to keep their order.
    pub(super) waiting: BTreeSet<Key>,
}

#[derive(Debug)]
pub(super) struct Vetting<I> {
    releases: Releases<I>,
    decode: Decode,
    trials: BTreeMap<Key, Trial<I>>,
    /// The term of the last decision.
    term: u64,
    /// For each other release, the member that was the first to pass the latest command.
    fastest: BTreeSet<I>,
    /// When a link last made progress with notes.
    pub(super) moved_at: Option<Instant>,
    lines: LineBudget,
    pub(super) greetings: Outbox<I>,
}

impl<I: Id> Vetting<I> {
    pub(super) fn new(now: Instant, release: Release, decode: Decode) -> Self {
        Self {
            releases: Releases::new(now, release),
            decode,
            trials: BTreeMap::new(),
            term: 0,
            fastest: BTreeSet::new(),
            moved_at: None,
            lines: LineBudget::default(),
            greetings: Outbox::new(),
        }
    }

    #[inline]
    pub(super) fn poll(&mut self, now: Instant, log: &Replication<I>) {
        self.releases.poll(now, log, &mut self.greetings);
    }

    pub(super) fn close(&mut self, log: &Replication<I>) {
        self.releases.close(log, &mut self.greetings);
    }

    /// Whether commands need no [`decide`](Self::decide).
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        !self.releases.is_starting && self.releases.others.is_empty() && self.trials.is_empty()
    }

    /// Takes all proposals that were never sent to a leader, and sends the new ones to the other releases.
    #[cold]
    pub(super) fn decide<'a>(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        proposals: impl Iterator<Item = (Key, &'a Bytes)>,
        outbox: &mut Outbox<I>,
    ) -> Decision {
        let commands: BTreeMap<_, _> = proposals
            .filter(|(key, _)| matches!(key, Key::Command { .. }))
            .collect();
        self.trials.retain(|key, _| commands.contains_key(key));
        // Nothing is repeated while there is no leader, so that time must not count against a member.
        if std::mem::replace(&mut self.term, log.state().term()) != self.term {
            self.trials.values_mut().for_each(Trial::forget_sends);
        }
        self.give_up_overdue(now, log);
        let (mut earlier, mut decision, mut samples) = (
            std::mem::take(&mut self.trials),
            Decision::default(),
            BTreeMap::<_, Vec<_>>::new(),
        );
        let others = &self.releases.others;
        for (key, proposal) in commands {
            let Some(mut trial) = earlier
                .remove(&key)
                .or_else(|| sample_id(proposal).map(Trial::new))
            else {
                continue;
            };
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
            send(Topic::Samples, log, &member, proposals, outbox);
        }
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
    fn give_up_overdue(&mut self, now: Instant, log: &Replication<I>) {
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
                        node = ?log.election().node_id(), ?member,
                        "a member with another release has not checked a command in time, so writes go on without it. If it \
                         cannot decode one of them, it stops until it is updated"
                    );
                }
                self.releases.give_up(now, executable);
            }
        }
    }

    /// Returns whether it has consumed the message.
    #[inline]
    pub(super) fn receive(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        (from, message): (&I, &RaftMessage<I>),
        outbox: &mut Outbox<I>,
    ) -> bool {
        match message {
            RaftMessage::AppendEntries(note) if note.header.term == 0 => {
                // A release outlasts terms, so only the cluster must match.
                let term = log.state().term();
                log.is_from_member(
                    from,
                    LogHeader {
                        term,
                        ..note.header
                    },
                ) && self.on_note(now, log, (from, message), outbox)
            }
            RaftMessage::Election(it) if matches!(it.kind, MessageKind::Disconnected { .. }) => {
                self.releases.on_disconnected(now, from);
                false
            }
            _ => false,
        }
    }

    #[cold]
    fn on_note(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        (from, message): (&I, &RaftMessage<I>),
        outbox: &mut Outbox<I>,
    ) -> bool {
        if let Some((note, parts)) = Topic::Greeting.find(message) {
            let part = parts.entries().next().map(|it| it.data).unwrap_or_default();
            (self.releases).on_greeting(
                now,
                log,
                (from, &part, note.commit == 1),
                &mut self.greetings,
            );
        } else if let Some((_, parts)) = Topic::Samples.find(message) {
            if outbox.len() < MAX_NOTES {
                let findings = parts.entries().filter_map(|it| self.examine(&it.data));
                send(Topic::Findings, log, from, findings.collect(), outbox);
            }
        } else if let Some((_, parts)) = Topic::Findings.find(message) {
            for part in parts.entries() {
                self.on_finding(from, &part.data);
            }
        } else {
            return false;
        }
        true
    }

    fn examine(&self, proposal: &[u8]) -> Option<Bytes> {
        let error = (self.decode)(proposal.get(SessionRequest::OVERHEAD..)?).err();
        let error = error
            .map(|it| format!("cannot decode the command: {it}"))
            .unwrap_or_default();
        Some(
            [&sample_id(proposal)?[..], error.as_bytes()]
                .concat()
                .into(),
        )
    }

    fn on_finding(&mut self, from: &I, finding: &[u8]) -> Option<()> {
        let (id, error) = finding.split_first_chunk::<{ size_of::<SampleId>() }>()?;
        let mut numbers = &id[..];
        let (session, serial) = (
            numbers.try_get_u64_le().ok()?,
            numbers.try_get_u64_le().ok()?,
        );
        let trial = self
            .trials
            .get_mut(&Key::Command { session, serial })
            .filter(|it| it.id == *id)?;
        if error.is_empty() {
            let others = &self.releases.others;
            let executable = others.get(from)?;
            if trial.passed.insert(*executable) && !self.fastest.contains(from) {
                (self.fastest).retain(|id| others.get(id).is_some_and(|it| it != executable));
                self.fastest.insert(from.clone());
            }
        } else {
            trial.refusal = Some(format!(
                "the member {from:?} runs another release, which {}: send this command only after all members are updated, which \
                 `rules()` shows if you raise `RULES`",
                String::from_utf8_lossy(error).replace(char::is_control, "_")
            ));
        }
        Some(())
    }
}

impl<I> Trial<I> {
    fn new(id: SampleId) -> Self {
        Self {
            id,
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

/// Packs the parts into as few notes as the limit for a message allows.
fn send<I: Id>(
    topic: Topic,
    log: &Replication<I>,
    to: &I,
    parts: Vec<Bytes>,
    outbox: &mut Outbox<I>,
) {
    let notes = batches(parts, log.limits().get_message()).into_iter();
    outbox.extend(notes.map(|it| (to.clone(), topic.note(log, 0, it))));
}

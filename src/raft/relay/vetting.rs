//! Keeps a command out of the log if a running member could not decode it, because that member would stop at its entry for good.
//!
//! While members run other [releases](super::releases), the node that takes a write first sends the command to them, and waits until
//! one member of each release has decoded it. The leader plays no part, so it makes no difference which release leads.
//!
//! A part of a [`Topic::Samples`] is a piece of a proposal, after the offset of that piece and the length of the whole. A part of a
//! [`Topic::Findings`] is the proposal's [`SampleId`], and the error, if any.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};

use super::Outbox;
use super::entries::Key;
use super::releases::{Release, Releases};
use crate::diagnostics::notices::LineBudget;
use crate::raft::message::{LogHeader, RaftMessage};
use crate::raft::note::Topic;
use crate::raft::replication::Replication;
use crate::raft::session::SessionRequest;
use crate::types::id::Id;
use crate::types::message::MessageKind;

/// When a command is sent again, and when its write goes on without a finding.
const RETRY: Duration = Duration::from_millis(400);
const PATIENCE: Duration = Duration::from_secs(1);

/// A note has about this many bytes, and never twice as many, so it fits the default frame of a codec.
const NOTE_LEN: usize = 16 << 10;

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
struct Trial {
    id: SampleId,
    /// When the command was first sent, and when it is sent again.
    sent: Option<(Instant, Instant)>,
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
    trials: BTreeMap<Key, Trial>,
    /// For each member, the pieces of its current sample.
    incoming: BTreeMap<I, Vec<u8>>,
    lines: LineBudget,
    pub(super) outbox: Outbox<I>,
}

impl<I: Id> Vetting<I> {
    pub(super) fn new(now: Instant, release: Release, decode: Decode) -> Self {
        Self {
            releases: Releases::new(now, release),
            decode,
            trials: BTreeMap::new(),
            incoming: BTreeMap::new(),
            lines: LineBudget::default(),
            outbox: Outbox::new(),
        }
    }

    #[inline]
    pub(super) fn poll(&mut self, now: Instant, log: &Replication<I>) {
        self.releases.poll(now, log, &mut self.outbox);
    }

    pub(super) fn close(&mut self, log: &Replication<I>) {
        self.releases.close(log, &mut self.outbox);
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
    ) -> Decision {
        let commands: BTreeMap<_, _> = proposals
            .filter(|(key, _)| matches!(key, Key::Command { .. }))
            .collect();
        self.trials.retain(|key, _| commands.contains_key(key));
        self.give_up_overdue(now, log);
        let (mut earlier, mut decision, mut pieces) = (
            std::mem::take(&mut self.trials),
            Decision::default(),
            Vec::new(),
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
            if !lacks_finding {
                trial.sent = None;
            } else if trial.sent.is_none_or(|(_, retry_at)| retry_at <= now) {
                trial.sent = Some((trial.sent.map_or(now, |(first, _)| first), now + RETRY));
                pieces.extend(split(proposal));
            }
            // A command that has passed may still wait for an earlier one, or for room in the log.
            if !others.is_empty() {
                self.trials.insert(key, trial);
            }
        }
        for note in notes(Topic::Samples, log, pieces) {
            self.outbox
                .extend(others.keys().map(|id| (id.clone(), note.clone())));
        }
        decision
    }

    /// A slow or dead member must not stop the writes.
    fn give_up_overdue(&mut self, now: Instant, log: &Replication<I>) {
        let is_overdue = |it: &&Trial| {
            it.refusal.is_none() && it.sent.is_some_and(|(first, _)| first + PATIENCE <= now)
        };
        for trial in self.trials.values().filter(is_overdue) {
            while let Some((member, &executable)) =
                (self.releases.others.iter()).find(|(_, it)| !trial.passed.contains(it))
            {
                if self.lines.take(now).is_ok() {
                    tracing::warn!(
                        node = ?log.election().node_id(), ?member,
                        "a member with another release has not checked a command within {PATIENCE:?}, so writes go on without it. If it \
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
        from: &I,
        message: &RaftMessage<I>,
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
                ) && self.on_note(now, log, from, message)
            }
            RaftMessage::Election(it) if matches!(it.kind, MessageKind::Disconnected { .. }) => {
                self.incoming.remove(from);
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
        from: &I,
        message: &RaftMessage<I>,
    ) -> bool {
        if let Some((note, parts)) = Topic::Greeting.find(message) {
            let part = parts.entries().next().map(|it| it.data).unwrap_or_default();
            (self.releases).on_greeting(
                now,
                log,
                (from, &part, note.commit == 1),
                &mut self.outbox,
            );
        } else if let Some((_, parts)) = Topic::Samples.find(message) {
            let findings = parts
                .entries()
                .filter_map(|it| self.examine(log, from, &it.data))
                .collect();
            let notes = notes(Topic::Findings, log, findings).into_iter();
            self.outbox.extend(notes.map(|it| (from.clone(), it)));
        } else if let Some((_, parts)) = Topic::Findings.find(message) {
            for part in parts.entries() {
                self.on_finding(from, &part.data);
            }
        } else {
            return false;
        }
        true
    }

    /// Returns the finding for the proposal that this piece completes. After a lost piece there is none, and the sender tries again.
    fn examine(&mut self, log: &Replication<I>, from: &I, mut piece: &[u8]) -> Option<Vec<u8>> {
        let (offset, len) = (
            piece.try_get_u32_le().ok()? as usize,
            piece.try_get_u32_le().ok()? as usize,
        );
        let mut proposal = self
            .incoming
            .remove(from)
            .filter(|_| offset > 0)
            .unwrap_or_default();
        if proposal.len() != offset || len > log.limits().get_proposal() {
            return None;
        }
        proposal.extend_from_slice(piece);
        if proposal.len() < len {
            self.incoming.insert(from.clone(), proposal);
            return None;
        }
        let error = (self.decode)(proposal.get(SessionRequest::OVERHEAD..)?).err();
        let error = error
            .map(|it| format!("cannot decode the command: {it}"))
            .unwrap_or_default();
        Some([&sample_id(&proposal)?[..], error.as_bytes()].concat())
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
            trial.passed.insert(*self.releases.others.get(from)?);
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

impl Trial {
    fn new(id: SampleId) -> Self {
        Self {
            id,
            sent: None,
            passed: BTreeSet::new(),
            refusal: None,
        }
    }
}

fn split(proposal: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    proposal.chunks(NOTE_LEN).enumerate().map(|(at, piece)| {
        let [offset, len] = [at * NOTE_LEN, proposal.len()].map(|it| (it as u32).to_le_bytes());
        [&offset[..], &len, piece].concat()
    })
}

/// Packs the parts into as few notes as [`NOTE_LEN`] allows.
fn notes<I: Id>(topic: Topic, log: &Replication<I>, parts: Vec<Vec<u8>>) -> Vec<RaftMessage<I>> {
    let (mut notes, mut parts) = (Vec::new(), parts.into_iter().peekable());
    while parts.peek().is_some() {
        let mut len = 0;
        let next = std::iter::from_fn(|| {
            parts
                .next_if(|_| len < NOTE_LEN)
                .inspect(|it| len += it.len())
        });
        notes.push(topic.note(log, 0, next));
    }
    notes
}

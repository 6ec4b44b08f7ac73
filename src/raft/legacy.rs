//! Translates for peers of protocol 1, which is that of 0.3.0. No other file knows their forms.
//!
//! Such a peer takes a [`Mark`] as a response about a snapshot that cannot exist, and a note as an [`AppendEntries`] of term 0. The
//! *topic* of a note is the term of its entries:
//!
//! | topic | previous position | commit index | each entry |
//! |---|---|---|---|
//! | question | term, subject | verdict | whether the digest must be thorough, and the judged hash |
//! | answer | term, index of the digest | rules, and [`IS_UNCONFIRMED`] | the complete hash, the fingerprint and the fields |
//! | greeting | | whether it wants a reply | executable, platform, rules, and from protocol 2 on that number, and 1 if it is trusted. Empty in a farewell. |
//! | samples | | | a proposal |
//! | findings | | | session, serial number, checksum and the error |
//!
//! Every node understands these forms, so a peer also gets them while its protocol is unknown.

use bytes::{Buf, BufMut, Bytes};

use super::entry::Batch;
use super::message::{
    AppendEntries, Envelope, InstallSnapshotResponse, LogHeader, Mark, RaftMessage,
};
use super::replication::Replication;
use super::store::Snapshot;
use crate::agreement::{
    Answer, CommandId, Digest, Fields, Finding, Note, Question, Release, Subject, Undecodable,
    Verdict,
};
use crate::types::id::Id;
use crate::types::message::{LogPosition, MessageKind, Profile};

const QUESTION: u64 = 1;
const ANSWER: u64 = 2;
const GREETING: u64 = 3;
const SAMPLES: u64 = 4;
const FINDINGS: u64 = 5;

const IS_UNCONFIRMED: u64 = 1 << 32;

/// A verdict is the majority's hash, whose lowest bits are replaced by these.
const PENDING: u64 = 1;
const MAJORITY: u64 = 2;
const SPLIT: u64 = 3;
const BINDS: u64 = 4;
const FLAGS: u64 = 7;

const UNDECODABLE: &str = "cannot decode the command: ";

#[derive(Debug)]
pub(super) struct Legacy<I> {
    /// The peers that have last shown a later protocol than 1.
    upgraded: Vec<I>,
    /// The entry and the hash of this node's last answer. The leader of an untyped state does not say which hash it has judged.
    answered: Option<(u64, u64)>,
}

impl<I: Id> Legacy<I> {
    pub(super) fn new() -> Self {
        Self {
            upgraded: Vec::new(),
            answered: None,
        }
    }

    /// A follower that is down may return as any release, and its transport may keep its messages until then.
    pub(super) fn needs_translation(&self, log: &Replication<I>, peer: &I) -> bool {
        !self.upgraded.contains(peer)
            || log.election().leads() && !log.state().followers().contains(peer)
    }

    #[inline]
    fn learn(&mut self, log: &Replication<I>, peer: &I, is_upgraded: bool) {
        if is_upgraded != self.upgraded.contains(peer) {
            let leader = log.state().leader();
            let is_known = |id: &I| log.state().members().chain(leader).any(|it| it == id);
            self.upgraded.retain(|id| id != peer && is_known(id));
            (self.upgraded).extend(is_upgraded.then(|| peer.clone()));
        }
    }

    /// Learns the sender's protocol, and translates a message that has arrived or was joined from parts.
    #[inline]
    pub(super) fn incoming(
        &mut self,
        log: &Replication<I>,
        from: &I,
        message: &mut RaftMessage<I>,
    ) {
        let (header, note) = match message {
            RaftMessage::Election(it) => {
                if let MessageKind::Heartbeat { .. }
                | MessageKind::HeartbeatResponse { .. }
                | MessageKind::Disconnected { .. } = it.kind
                {
                    // A node that is stopping may return as any release.
                    self.learn(
                        log,
                        from,
                        it.profile.is_some_and(|it| !it.condition.is_stopping),
                    );
                }
                return;
            }
            RaftMessage::InstallSnapshotResponse(it) if it.snapshot.position.index == 0 => {
                return *message = RaftMessage::Mark(Mark::new(it.header, it.snapshot.len));
            }
            RaftMessage::Note(it) if it.format == Envelope::FORMAT => {
                return self.learn(log, from, it.data != Note::Farewell {}.encode());
            }
            RaftMessage::Note(it) => (
                it.header,
                disguise(it).and_then(|it| self.read(log, from, &it)),
            ),
            RaftMessage::AppendEntries(it) if it.header.term == 0 => {
                (it.header, self.read(log, from, it))
            }
            _ => return,
        };
        if let Some(note) = note {
            *message = RaftMessage::Note(Envelope::new(header, &note));
        }
    }

    #[cold]
    fn read(&mut self, log: &Replication<I>, from: &I, it: &AppendEntries) -> Option<Note> {
        let (LogPosition { term, index }, round) = (it.previous, it.header.round);
        let mut parts = it.entries.iter().flat_map(Batch::entries).map(|it| it.data);
        Some(match it.entries.as_ref().map_or(QUESTION, Batch::term) {
            QUESTION => {
                let mut part = parts.next().unwrap_or_default();
                let is_thorough = part.try_get_u8().is_ok_and(|it| it == 1);
                let answered = self.answered.filter(|it| it.0 == index).map(|it| it.1);
                let verdict = read_verdict(it.commit, part.try_get_u64_le().ok().or(answered));
                let subject = Subject { index, is_thorough };
                Note::Question(Question {
                    term,
                    round,
                    subject,
                    verdict,
                    is_unconfirmable: false,
                })
            }
            ANSWER => Note::Answer(Answer {
                term,
                round,
                rules: it.commit as u32,
                is_unconfirmed: it.commit & IS_UNCONFIRMED != 0,
                is_outvoted: false,
                digest: read_digest(index, parts.next()?),
            }),
            GREETING => {
                let (mut part, wants_reply) = (parts.next()?, it.commit == 1);
                let release = read_release(&mut part);
                self.learn(log, from, part.has_remaining());
                release.map_or(Note::Farewell {}, |release| Note::Greeting {
                    release,
                    wants_reply,
                    is_trusted: part.get(1) == Some(&1),
                })
            }
            SAMPLES => Note::Samples {
                proposals: parts.collect(),
            },
            FINDINGS => Note::Findings {
                findings: parts.filter_map(read_finding).collect(),
            },
            _ => return None,
        })
    }

    /// The message for a note. A long one stays in an envelope, so that the flow control can cut it.
    pub(super) fn wrap(&mut self, log: &Replication<I>, to: &I, note: &Note) -> RaftMessage<I> {
        let header = log.header();
        if !self.needs_translation(log, to) {
            return RaftMessage::Note(Envelope::new(header, note));
        }
        let mut part = Vec::new();
        let (topic, (term, index, round), commit) = match note {
            Note::Question(it) => {
                part.put_u8(it.subject.is_thorough.into());
                part.extend(it.verdict.hash().into_iter().flat_map(u64::to_le_bytes));
                (
                    QUESTION,
                    (it.term, it.subject.index, it.round),
                    verdict_number(it.verdict),
                )
            }
            Note::Answer(it) => {
                self.answered = it.digest.as_ref().map(|it| (it.index, it.complete));
                if let Some(digest) = &it.digest {
                    let hashes = [digest.complete].into_iter().chain(digest.fingerprint);
                    part.extend(hashes.flat_map(u64::to_le_bytes));
                    digest
                        .fingerprint
                        .inspect(|_| digest.fields.encode(&mut part));
                }
                let commit = u64::from(it.rules) | (u64::from(it.is_unconfirmed) * IS_UNCONFIRMED);
                (
                    ANSWER,
                    (it.term, self.answered.map_or(0, |it| it.0), it.round),
                    commit,
                )
            }
            Note::Greeting {
                release,
                wants_reply,
                is_trusted,
            } => {
                part.put_u64_le(release.executable);
                part.put_u32_le(release.platform);
                part.put_u32_le(release.rules);
                part.put_u8(Profile::CURRENT.protocol);
                part.extend(is_trusted.then_some(1));
                (GREETING, (0, 0, 0), u64::from(*wants_reply))
            }
            Note::Farewell {} => (GREETING, (0, 0, 0), 0),
            Note::Roster { .. } => return RaftMessage::Note(Envelope::new(header, note)),
            Note::Samples { proposals } => return envelope(header, SAMPLES, proposals),
            Note::Findings { findings } => {
                return envelope(header, FINDINGS, findings.iter().map(finding_part));
            }
        };
        let entries = Batch::of_proposals(1, topic, [part]);
        let mut note = append_of_term_0(header, entries);
        (note.previous, note.header.round) = (LogPosition::new(term, index), round);
        note.commit = commit;
        RaftMessage::AppendEntries(note)
    }

    /// Translates a message that has passed the flow control.
    pub(super) fn outgoing(&self, log: &Replication<I>, to: &I, message: &mut RaftMessage<I>) {
        match message {
            RaftMessage::Mark(it) if self.needs_translation(log, to) => {
                let snapshot = Snapshot::new(LogPosition::default(), it.number, 0);
                let response = InstallSnapshotResponse::new(it.header, snapshot, 0);
                *message = RaftMessage::InstallSnapshotResponse(response);
            }
            RaftMessage::Note(it) if it.format != Envelope::FORMAT => {
                if let Some(note) = disguise(it) {
                    *message = RaftMessage::AppendEntries(note);
                }
            }
            _ => {}
        }
    }
}

/// Its format is the topic, and its data is the records of the entries.
fn envelope<I>(
    header: LogHeader,
    format: u64,
    parts: impl IntoIterator<Item: AsRef<[u8]>>,
) -> RaftMessage<I> {
    let batch = Batch::of_proposals(1, format, parts);
    let data = batch.map(|it| it.records().clone()).unwrap_or_default();
    RaftMessage::Note(Envelope {
        header,
        format,
        data,
    })
}

fn disguise(it: &Envelope) -> Option<AppendEntries> {
    let batch = Batch::parse(1, it.format, it.data.clone()).ok()?;
    Some(append_of_term_0(it.header, Some(batch)))
}

fn append_of_term_0(header: LogHeader, entries: Option<Batch>) -> AppendEntries {
    let header = LogHeader { term: 0, ..header };
    AppendEntries::new(header, LogPosition::default(), 0, entries)
}

fn verdict_number(verdict: Verdict) -> u64 {
    // The member only compares the hash with its own. It ignores a verdict against it that names the hash 0.
    let other = |hash: u64, binds| (!hash | 1 << 63) & !FLAGS | (u64::from(binds) * BINDS);
    match verdict {
        Verdict::Never => 0,
        Verdict::Pending => PENDING,
        Verdict::Shared { hash } => hash & !FLAGS | BINDS | MAJORITY,
        Verdict::Outvoted { hash, binds } => other(hash, binds) | MAJORITY,
        Verdict::Split { hash, binds } => other(hash, binds) | SPLIT,
    }
}

fn read_verdict(number: u64, judged: Option<u64>) -> Verdict {
    let binds = number & BINDS != 0;
    match (number & SPLIT, judged) {
        _ if number == 0 => Verdict::Never,
        (MAJORITY, Some(hash)) if hash | FLAGS == number | FLAGS => Verdict::Shared { hash },
        (MAJORITY, Some(hash)) => Verdict::Outvoted { hash, binds },
        (SPLIT, Some(hash)) => Verdict::Split { hash, binds },
        _ => Verdict::Pending,
    }
}

fn read_digest(index: u64, mut part: Bytes) -> Option<Digest> {
    Some(Digest {
        index,
        complete: part.try_get_u64_le().ok()?,
        fingerprint: part.try_get_u64_le().ok(),
        fields: Fields::decode(&part)?,
        executable: 0,
    })
}

fn read_release(part: &mut Bytes) -> Option<Release> {
    Some(Release {
        executable: part.try_get_u64_le().ok()?,
        platform: part.try_get_u32_le().ok()?,
        rules: part.try_get_u32_le().ok()?,
    })
}

fn finding_part(finding: &Finding) -> Vec<u8> {
    let mut part = Vec::new();
    part.put_u64_le(finding.command.session);
    part.put_u64_le(finding.command.serial);
    part.put_u32_le(finding.checksum);
    part.extend((finding.error.iter()).flat_map(|it| UNDECODABLE.bytes().chain(it.cause.bytes())));
    part
}

fn read_finding(mut part: Bytes) -> Option<Finding> {
    let (session, serial) = (part.try_get_u64_le().ok()?, part.try_get_u64_le().ok()?);
    let (checksum, text) = (part.try_get_u32_le().ok()?, String::from_utf8_lossy(&part));
    let cause = text.strip_prefix(UNDECODABLE).unwrap_or(&text).to_owned();
    Some(Finding {
        command: CommandId { session, serial },
        checksum,
        error: (!text.is_empty()).then_some(Undecodable { cause }),
    })
}

#[cfg(test)]
mod tests;

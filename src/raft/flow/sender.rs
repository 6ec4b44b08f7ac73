//! The bulk data for one peer: what waits, what is on its way, and which parts must be sent again.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::window::{Sample, Window};
use super::{Counters, bulk_size, mark};
use crate::raft::message::{LogHeader, Part, RaftMessage, Whole};
use crate::raft::note::is_note;

/// A mark is repeated after this share of the lease without a receipt. With the default settings, that is at each heartbeat.
const REPEAT_SHARE: u32 = 6;

/// Long messages wait until it is known whether the peer sends receipts, so a long lease must not prolong that wait.
const MAX_FIRST_PAUSE: Duration = Duration::from_millis(85);

/// After this many repeats, a peer counts as one that sends no receipts. A peer that has sent one has probably just lost the marks.
const FIRST_REPEATS: u8 = 3;
const LATER_REPEATS: u8 = 10;

/// After this many losses in a row, the path probably drops all long messages, as with a wrong MTU.
const MAX_LOSSES: u8 = 8;

/// Whether the peer sends receipts, and so understands parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Support {
    /// The window applies, and a message that must be cut waits.
    Unknown,
    Confirmed,
    /// Messages are sent whole and at once. An occasional mark finds out whether the peer sends receipts after all.
    Absent,
}

#[derive(Debug)]
pub(super) struct Sender<I> {
    support: Support,
    queue: VecDeque<RaftMessage<I>>,
    queued_bytes: u64,
    /// The unsent rest of the first message in the queue, once its first part is sent.
    rest: Option<Part>,
    window: Window,
    /// The parts and marks that no receipt has covered, the oldest first.
    unconfirmed: VecDeque<Unconfirmed>,
    /// The bytes that no receipt has covered, and those of them that follow the last part or mark.
    in_flight: u64,
    unmarked: u64,
    must_mark: bool,
    /// Since when the next receipt is awaited, and how many marks were repeated for it.
    waiting_since: Instant,
    repeats: u8,
    /// The parts that a later receipt has overtaken. If only the log repaired a loss, with the whole message, a long one would
    /// never cross a lossy transport.
    lost: VecDeque<Part>,
    /// How many receipts have revealed a loss since a part last arrived.
    losses: u8,
}

#[derive(Debug)]
struct Unconfirmed {
    number: u64,
    sent_at: Instant,
    /// The bytes since the previous part or mark.
    bytes: u64,
    /// The sender's `in_flight` and the node's traffic at that time.
    in_flight: u64,
    traffic: u64,
    /// With the number of its first copy. `None`: nothing must be sent again.
    part: Option<Part>,
}

impl<I> Sender<I> {
    pub(super) fn new(now: Instant, max_part: u64) -> Self {
        Self {
            support: Support::Unknown,
            queue: VecDeque::new(),
            queued_bytes: 0,
            rest: None,
            window: Window::new(now, max_part),
            unconfirmed: VecDeque::new(),
            in_flight: 0,
            unmarked: 0,
            // The first mark measures the empty link.
            must_mark: true,
            waiting_since: now,
            repeats: 0,
            lost: VecDeque::new(),
            losses: 0,
        }
    }

    /// Counts a message as sent if it need not wait, and no mark must follow it.
    #[inline]
    pub(super) fn try_pass(&mut self, size: u64) -> bool {
        if !self.queue.is_empty() || self.support == Support::Absent {
            return self.queue.is_empty();
        }
        let passes = self.unmarked + size < self.window.step() && size <= self.room();
        if passes {
            self.count(size);
        }
        passes
    }

    pub(super) fn push(&mut self, message: RaftMessage<I>, max_bytes: u64) {
        if self.queued_bytes < max_bytes {
            self.queued_bytes += bulk_size(&message).unwrap_or(0);
            // Writes wait for a note, so it overtakes the backlog of a member that is catching up.
            let at = match is_note(&message) {
                true => {
                    let begun = usize::from(self.rest.is_some());
                    begun + (self.queue.iter().skip(begun).take_while(|it| is_note(it))).count()
                }
                false => self.queue.len(),
            };
            self.queue.insert(at, message);
        }
    }

    /// Whether a note waits, or has parts on their way.
    pub(super) fn has_notes(&self) -> bool {
        let unconfirmed = self.unconfirmed.iter().filter_map(|it| it.part.as_ref());
        self.queue.iter().take(2).any(is_note)
            || (unconfirmed.chain(&self.lost)).any(|it| matches!(it.whole, Whole::Note { .. }))
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.support == Support::Absent
    }

    pub(super) fn clear_queue(&mut self) {
        (self.queue, self.queued_bytes, self.rest) = (VecDeque::new(), 0, None);
        self.lost.clear();
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.queue.is_empty() || self.unconfirmed.iter().any(|it| it.part.is_some())
    }

    pub(super) fn must_mark(&self) -> bool {
        self.must_mark
    }

    pub(super) fn poll_output(
        &mut self,
        now: Instant,
        header: LogHeader,
        counters: &mut Counters,
    ) -> Option<RaftMessage<I>> {
        if std::mem::take(&mut self.must_mark) || self.unmarked >= self.window.step() {
            return Some(mark(header, self.await_receipt(now, None, counters)));
        }
        if self.support == Support::Absent {
            return self.pop();
        }
        if self.room() == 0 {
            return None;
        }
        if self.lost.is_empty() && self.rest.is_none() {
            let size = bulk_size(self.queue.front()?).unwrap_or(0);
            if size <= self.window.max_whole(self.room()) {
                self.count(size);
                return self.pop();
            }
        }
        if self.support == Support::Unknown {
            return None;
        }
        let mut part = self.lost.pop_front().or_else(|| self.cut(counters))?;
        self.count(part.data.len() as u64);
        part.number = self.await_receipt(now, Some(part.clone()), counters);
        // A note belongs to no term, but its parts do, like their receipts.
        part.header.term = header.term;
        Some(RaftMessage::Part(Box::new(part)))
    }

    /// The next part of the first message.
    fn cut(&mut self, counters: &Counters) -> Option<Part> {
        let whole = || Part::of(self.queue.front()?, counters.number);
        let mut rest = self.rest.take().or_else(whole)?;
        let mut part = rest.split_to(self.window.step());
        part.number = counters.number + 1;
        if rest.data.is_empty() {
            self.pop();
        } else {
            self.rest = Some(rest);
        }
        Some(part)
    }

    fn pop(&mut self) -> Option<RaftMessage<I>> {
        let message = self.queue.pop_front()?;
        self.queued_bytes -= bulk_size(&message).unwrap_or(0);
        Some(message)
    }

    fn room(&self) -> u64 {
        self.window.bytes().saturating_sub(self.in_flight)
    }

    fn count(&mut self, bytes: u64) {
        self.in_flight += bytes;
        self.unmarked += bytes;
    }

    /// Notes a part or a mark as sent, and returns its number.
    fn await_receipt(&mut self, now: Instant, part: Option<Part>, counters: &mut Counters) -> u64 {
        if self.unconfirmed.is_empty() {
            self.waiting_since = now;
        }
        counters.number += 1;
        self.unconfirmed.push_back(Unconfirmed {
            number: counters.number,
            sent_at: now,
            bytes: std::mem::take(&mut self.unmarked),
            in_flight: self.in_flight,
            traffic: counters.traffic,
            part,
        });
        counters.number
    }

    pub(super) fn on_receipt(
        &mut self,
        now: Instant,
        number: u64,
        lease: Duration,
        counters: &mut Counters,
    ) {
        let Ok(at) = (self.unconfirmed).binary_search_by_key(&number, |it| it.number) else {
            return self.on_late_receipt(number);
        };
        (self.support, self.waiting_since, self.repeats) = (Support::Confirmed, now, 0);
        let (mut covered, known_losses) = (0, self.lost.len());
        for overtaken in self.unconfirmed.drain(..at) {
            covered += overtaken.bytes;
            self.lost.extend(overtaken.part);
        }
        let Some(confirmed) = self.unconfirmed.pop_front() else {
            return;
        };
        covered += confirmed.bytes;
        self.in_flight -= covered;
        counters.traffic += covered;
        let sample = Sample {
            rtt: now.saturating_duration_since(confirmed.sent_at),
            in_flight: confirmed.in_flight,
            covered,
            traffic: counters.traffic - confirmed.traffic,
            is_limited: !self.queue.is_empty(),
            has_loss: self.lost.len() > known_losses,
        };
        self.window.learn(sample, lease);
        self.losses = match confirmed.part {
            Some(_) => 0,
            None => self.losses + u8::from(sample.has_loss),
        };
        if self.losses >= MAX_LOSSES {
            // Short messages must get through again. They tell a follower that it lacks entries, which it then reports.
            self.losses = 0;
            self.clear_queue();
        }
    }

    /// A part may only have been overtaken. A transport that lets short messages go first would overtake each further copy too.
    fn on_late_receipt(&mut self, number: u64) {
        self.lost.retain(|it| it.number != number);
        for copy in &mut self.unconfirmed {
            copy.part.take_if(|it| it.number == number);
        }
        self.losses = 0;
    }

    /// The peer has sent a heartbeat, or has answered one.
    #[inline]
    pub(super) fn on_heartbeat(&mut self, now: Instant, lease: impl Fn() -> Duration) {
        self.window.shrink_if_unused(now);
        if self.unconfirmed.is_empty() {
            return;
        }
        let pause = lease() / REPEAT_SHARE;
        let (pause, max_repeats) = match self.support {
            Support::Unknown => (pause.min(MAX_FIRST_PAUSE), FIRST_REPEATS),
            Support::Confirmed | Support::Absent => (pause, LATER_REPEATS),
        };
        // The time matters, because a node that was stalled gets many heartbeats at once.
        if now < self.waiting_since + pause {
            return;
        }
        self.waiting_since = now;
        if self.repeats < max_repeats {
            self.repeats += 1;
            self.must_mark |= self.support != Support::Absent;
            return;
        }
        (self.support, self.repeats, self.must_mark) = (Support::Absent, 0, true);
        (self.in_flight, self.unmarked, self.rest) = (0, 0, None);
        self.unconfirmed.clear();
        self.lost.clear();
    }

    /// The peer may return as another program.
    pub(super) fn on_disconnected(&mut self) {
        if self.support != Support::Unknown {
            (self.support, self.repeats, self.must_mark) = (Support::Unknown, 0, true);
        }
    }
}

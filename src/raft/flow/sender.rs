//! The bulk data for one peer: what waits, what is on its way, and which parts must be sent again.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::recovery::{Recovery, Transmission};
use super::window::{Sample, Window};
use super::{Counters, bulk_size};
use crate::raft::message::{LogHeader, Mark, Part, RaftMessage, Whole};

/// A mark is repeated after this share of the lease without a receipt. With the default settings, that is at each heartbeat.
const REPEAT_SHARE: u32 = 6;

/// How many repeated marks await their receipts. Older ones are forgotten.
const MAX_REPEATS: u8 = 10;

/// After this many losses in a row, the path probably drops all long messages, as with a wrong MTU.
const MAX_LOSSES: u8 = 8;

#[derive(Debug)]
pub(super) struct Sender<I> {
    /// The peer sends no receipts, so it gets each message whole and at once.
    is_bare: bool,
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
    recovery: Recovery,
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
            is_bare: false,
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
            recovery: Recovery::default(),
            losses: 0,
        }
    }

    /// Counts a message as sent if it need not wait, and no mark must follow it.
    #[inline]
    pub(super) fn try_pass(&mut self, size: u64) -> bool {
        if !self.queue.is_empty() || self.is_bare {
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
            || (unconfirmed.chain(self.recovery.parts()))
                .any(|it| matches!(it.whole, Whole::Note { .. }))
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.repeats >= MAX_REPEATS
    }

    pub(super) fn clear_queue(&mut self) {
        (self.queue, self.queued_bytes, self.rest) = (VecDeque::new(), 0, None);
        self.recovery.overtaken.clear();
        self.recovery.lost.clear();
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.queue.is_empty()
            || self.unconfirmed.iter().any(|it| it.part.is_some())
            || self.recovery.parts().next().is_some()
    }

    /// Whether a heartbeat or a report of the transport has caused output.
    pub(super) fn has_news(&self) -> bool {
        self.must_mark || self.is_bare && !self.queue.is_empty()
    }

    pub(super) fn poll_output(
        &mut self,
        now: Instant,
        header: LogHeader,
        counters: &mut Counters,
    ) -> Option<RaftMessage<I>> {
        let must_mark = std::mem::take(&mut self.must_mark);
        if self.is_bare {
            return self.pop();
        }
        if must_mark || self.unmarked >= self.window.step() {
            let number = self.await_receipt(now, None, counters);
            return Some(RaftMessage::Mark(Mark::new(header, number)));
        }
        if self.room() == 0 {
            return None;
        }
        if self.recovery.lost.is_empty() && self.rest.is_none() {
            let size = bulk_size(self.queue.front()?).unwrap_or(0);
            if size <= self.window.max_whole(self.room()) {
                self.count(size);
                return self.pop();
            }
        }
        let mut part = self
            .recovery
            .lost
            .pop_front()
            .or_else(|| self.cut(counters))?;
        self.count(part.data.len() as u64);
        part.number = self.await_receipt(now, Some(part.clone()), counters);
        // A message can wait in the relay while the term changes, but only a part of this term gets a receipt.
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
        (self.waiting_since, self.repeats) = (now, 0);
        let mut covered = 0;
        for Unconfirmed {
            number,
            sent_at,
            bytes,
            part,
            ..
        } in self.unconfirmed.drain(..at)
        {
            covered += bytes;
            let overtaken = part.map(|part| Transmission {
                number,
                sent_at,
                part,
            });
            self.recovery.overtaken.extend(overtaken);
        }
        let Some(confirmed) = self.unconfirmed.pop_front() else {
            return;
        };
        covered += confirmed.bytes;
        self.in_flight -= covered;
        counters.traffic += covered;
        let rtt = now.saturating_duration_since(confirmed.sent_at);
        let has_loss = (self.recovery).detect(now, rtt, counters.number, &mut self.window);
        // A receipt takes the place of a timer, and this one comes after the overtaken parts have had their time.
        self.must_mark |= self.unconfirmed.is_empty() && !self.recovery.overtaken.is_empty();
        let sample = Sample {
            rtt,
            in_flight: confirmed.in_flight,
            covered,
            traffic: counters.traffic - confirmed.traffic,
            is_limited: !self.queue.is_empty(),
            is_recovering: self.recovery.covers(number),
        };
        self.window.learn(sample, lease);
        self.losses = match confirmed.part {
            Some(_) => 0,
            None => self.losses + u8::from(has_loss),
        };
        if self.losses >= MAX_LOSSES {
            // Short messages must get through again. They tell a follower that it lacks entries, which it then reports.
            self.losses = 0;
            self.clear_queue();
        }
    }

    /// A part may only have been overtaken. A transport that lets short messages go first would overtake each further copy too.
    fn on_late_receipt(&mut self, number: u64) {
        self.recovery.on_late_receipt(number, &mut self.window);
        for copy in &mut self.unconfirmed {
            copy.part.take_if(|it| it.number == number);
        }
        self.losses = 0;
    }

    /// The peer has sent a heartbeat, or has answered one.
    #[inline]
    pub(super) fn on_heartbeat(&mut self, now: Instant, lease: impl Fn() -> Duration) {
        self.window.shrink_if_unused(now);
        // The time matters, because a node that was stalled gets many heartbeats at once.
        if self.unconfirmed.is_empty() || now < self.waiting_since + lease() / REPEAT_SHARE {
            return;
        }
        (self.waiting_since, self.must_mark) = (now, true);
        if self.repeats < MAX_REPEATS {
            self.repeats += 1;
        } else if let Some(at) = (self.unconfirmed.iter()).position(|it| it.bytes == 0) {
            self.unconfirmed.remove(at);
        }
    }

    #[cfg(test)]
    pub(super) fn window_bytes(&self) -> u64 {
        self.window.bytes()
    }

    #[inline]
    pub(super) fn set_bare(&mut self, is_bare: bool) {
        if is_bare != self.is_bare {
            (self.is_bare, self.must_mark) = (is_bare, true);
            (self.in_flight, self.unmarked, self.rest) = (0, 0, None);
            (self.unconfirmed, self.recovery) = Default::default();
        }
    }

    /// A mark reveals what the connection has lost.
    pub(super) fn on_disconnected(&mut self) {
        self.must_mark |= self.unconfirmed.len() < MAX_REPEATS.into();
    }
}

fn is_note<I>(message: &RaftMessage<I>) -> bool {
    matches!(message, RaftMessage::Note(_))
}

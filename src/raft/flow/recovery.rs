//! Which parts are lost, and what that costs the window. The rules are those of QUIC's loss recovery (RFC 9002).
//!
//! - A part that a later receipt has overtaken is lost only once it is older than 9/8 of a round trip (section 6.1.2). The threshold
//!   of three packets (6.1.1) is left out, because a fast link carries three parts in less than a millisecond.
//! - The window halves at most once per round trip, and does not grow during that time (7.3.2).
//! - If all parts that seemed lost in that time arrive after all, the window returns to its size, as section 6.1 suggests for
//!   spurious losses.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::window::Window;
use crate::raft::message::Part;

/// One transmission of a part. The part itself keeps the number of its first one.
#[derive(Debug)]
pub(super) struct Transmission {
    pub(super) number: u64,
    pub(super) sent_at: Instant,
    pub(super) part: Part,
}

/// The time from a loss until something arrives that was sent after its detection.
#[derive(Debug)]
struct Period {
    /// The last number that was sent before it began.
    last: u64,
    window: u64,
    /// The numbers of its lost copies.
    missing: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// The oldest comes first.
    pub(super) overtaken: VecDeque<Transmission>,
    /// The parts to send again. If only the log repaired a loss, with the whole message, a long one would never cross a lossy transport.
    pub(super) lost: VecDeque<Part>,
    smoothed_rtt: Option<Duration>,
    period: Option<Period>,
}

impl Recovery {
    /// A receipt has taken `rtt`, and `last` is the newest number that was sent. Returns whether that reveals a loss.
    pub(super) fn detect(
        &mut self,
        now: Instant,
        rtt: Duration,
        last: u64,
        window: &mut Window,
    ) -> bool {
        let smoothed = self.smoothed_rtt.map_or(rtt, |it| (it * 7 + rtt) / 8);
        self.smoothed_rtt = Some(smoothed);
        let (limit, known) = (smoothed.max(rtt) * 9 / 8, self.lost.len());
        while let Some(copy) = self.overtaken.pop_front_if(|it| it.sent_at + limit <= now) {
            self.period.take_if(|it| copy.number > it.last);
            let period = self.period.get_or_insert_with(|| Period {
                last,
                window: window.halve(),
                missing: Vec::new(),
            });
            period.missing.push(copy.number);
            self.lost.push_back(copy.part);
        }
        self.lost.len() > known
    }

    /// Whether this number was sent before the window last shrank for a loss.
    pub(super) fn covers(&self, number: u64) -> bool {
        self.period.as_ref().is_some_and(|it| number <= it.last)
    }

    /// The receipt for this number has arrived after that for a later one.
    pub(super) fn on_late_receipt(&mut self, number: u64, window: &mut Window) {
        (self.overtaken).retain(|it| it.number != number && it.part.number != number);
        self.lost.retain(|it| it.number != number);
        let was_spurious = |period: &mut Period| {
            period.missing.retain(|it| *it != number);
            period.missing.is_empty()
        };
        if let Some(period) = self.period.take_if(was_spurious) {
            window.restore(period.window);
        }
    }

    /// The parts that may not have arrived.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.overtaken.iter().map(|it| &it.part).chain(&self.lost)
    }
}

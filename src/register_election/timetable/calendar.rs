//! The questions that a schedule asks its calendar, and [`Changes`], which notices that the answers have changed.

/// A new answer counts once the calendar has kept it for this long. A calendar that counts from the clock never does.
const CONFIRMATION: u64 = 1_000;

/// A change counts from at most this long before it was noticed. The calendar is usually asked every second.
const MAX_DOUBT: u64 = 2_000;

/// A new answer is asked for this many more times at once, to tell an edited calendar from a random one.
const REPEATS: usize = 8;

/// This many different answers between two runs are more than someone's edits would explain.
const MAX_CHANGES: u32 = 5;

/// Returns the next time after the given one.
pub(crate) trait Calendar: Fn(u64) -> Option<u64> {}

impl<F: Fn(u64) -> Option<u64>> Calendar for F {}

/// The calendar's next time that is really later. Some calendars include the given second, or go back in the hour that comes twice.
pub(super) fn next(calendar: &impl Calendar, after: u64) -> Option<u64> {
    let nudges = std::iter::once(0).chain((0..27).map(|bits| 1 << bits));
    let mut times = nudges.map_while(|nudge| calendar(after.checked_add(nudge)?));
    times.find(|time| *time > after)
}

/// The last time that has passed, by bisection: a year without a leader can have millions of them.
pub(super) fn latest(first: u64, date: u64, passed: impl Fn(u64) -> Option<u64>) -> u64 {
    let Some(mut found) = passed(first) else {
        return first;
    };
    let (mut low, mut high) = (first, date);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        match passed(middle) {
            Some(time) => (low, found) = (middle, found.max(time)),
            None => high = middle,
        }
    }
    found
}

/// Whether the calendar gives other answers than this one for the same question.
///
/// With random jitter, a later answer may have passed already. If that counted as an edit, the run would be lost.
pub(super) fn is_random(calendar: &impl Calendar, after: u64, answer: Option<u64>) -> bool {
    answer.is_some() && (0..REPEATS).any(|_| next(calendar, after) != answer)
}

/// How the calendar relates to the planned time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The plan stands.
    Unchanged,
    /// The calendar gives another answer. Ask again at this time.
    Unconfirmed(u64),
    /// The planned time passed before anyone noticed the change, so it still gets its run. The new calendar counts after this time.
    Owed(u64),
    /// The calendar gives this answer now, and counts after this time.
    Changed(Option<u64>, u64),
}

/// Compares the calendar's answers with the planned time, during one leadership.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Changes {
    /// When the calendar last agreed with the plan.
    agreed_at: Option<u64>,
    /// The answer that differs from the plan, and since when the calendar has given it.
    pending: Option<(Option<u64>, u64)>,
    count: u32,
}

impl Changes {
    pub(super) fn judge(
        &mut self,
        calendar: &impl Calendar,
        (mark, due): (u64, u64),
        date: u64,
    ) -> Verdict {
        let answer = next(calendar, mark);
        if answer == Some(due) {
            self.agree(date);
            return Verdict::Unchanged;
        }
        let same = self.pending.filter(|it| it.0 == answer && it.1 <= date);
        let since = same.map_or(date, |(_, since)| since);
        if same.is_none() {
            if is_random(calendar, mark, answer) {
                (self.pending, self.count) = (None, MAX_CHANGES);
                return Verdict::Unchanged;
            }
            (self.pending, self.count) = (Some((answer, date)), self.count.saturating_add(1));
        }
        if answer.is_some() && due <= since && self.agreed_at.is_none_or(|at| at < due) {
            Verdict::Owed(since)
        } else if date < since + CONFIRMATION {
            Verdict::Unconfirmed(since + CONFIRMATION)
        } else {
            let start = self.start_of_change(Some(due), since);
            self.agree(date);
            Verdict::Changed(answer, start)
        }
    }

    pub(super) fn agree(&mut self, date: u64) {
        (self.agreed_at, self.pending) = (Some(date), None);
    }

    /// The time after which a change counts, if it was noticed at `date`.
    ///
    /// It happened some time after the last question, and in doubt a time should run. A schedule that was behind keeps its backlog,
    /// because most edits only add or remove single times.
    pub(super) fn start_of_change(&self, due: Option<u64>, date: u64) -> u64 {
        let earliest = date.saturating_sub(MAX_DOUBT);
        let start = self.agreed_at.map_or(date, |at| at.clamp(earliest, date));
        let backlog = due.filter(|due| self.agreed_at.is_some_and(|at| at >= *due));
        backlog.map_or(start, |due| start.min(due - 1))
    }

    /// The watermark has moved on.
    pub(super) fn forget_answers(&mut self) {
        (self.pending, self.count) = (None, 0);
    }

    /// Whether the answers depend on the clock or on chance.
    pub(super) fn is_unstable(&self) -> bool {
        self.count >= MAX_CHANGES
    }
}

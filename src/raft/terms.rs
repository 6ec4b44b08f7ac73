//! The term of every entry in the log, stored as one position per term.

use super::entry::MAX_INDEX;
use super::store::Recovered;
use crate::types::message::LogPosition;

/// The terms of all entries, without the entries.
///
/// Terms never decrease from one entry to the next. So this is enough to find out whether two logs match at a position,
/// without reading an entry (paper 5.3, log matching).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Terms {
    /// The position before the first entry.
    purged: LogPosition,
    /// The first entry of each term, in order.
    starts: Vec<LogPosition>,
    last: LogPosition,
}

impl Terms {
    /// The terms that a store holds. `None` if no node can have written them.
    pub(super) fn recover<I>(recovered: &Recovered<I>) -> Option<Self> {
        let Recovered {
            purged,
            terms,
            last,
            ..
        } = recovered;
        let before_first = terms
            .first()
            .map_or(*last, |start| start.index.wrapping_sub(1));
        let increases =
            |pair: &[LogPosition]| matches!(pair, [a, b] if a.index < b.index && a.term < b.term);
        let is_valid = before_first == purged.index
            && terms.windows(2).all(increases)
            && terms.first().is_none_or(|start| start.term >= purged.term)
            && terms.last().is_none_or(|start| start.index <= *last)
            && *last < MAX_INDEX;
        let term = terms.last().map_or(purged.term, |start| start.term);
        is_valid.then(|| Self {
            purged: *purged,
            starts: terms.clone(),
            last: LogPosition::new(term, *last),
        })
    }

    /// The position of the last entry.
    pub(super) fn last(&self) -> LogPosition {
        self.last
    }

    /// The position before the first entry.
    pub(super) fn purged(&self) -> LogPosition {
        self.purged
    }

    /// The term of the entry at `index`, or at the position before the first entry. `None` for all other indices.
    #[inline]
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index > self.last.index || index < self.purged.index {
            return None;
        }
        if index == self.last.index {
            return Some(self.last.term);
        }
        if index == self.purged.index {
            return Some(self.purged.term);
        }
        let after = self.starts.partition_point(|start| start.index <= index);
        self.starts
            .get(after.checked_sub(1)?)
            .map(|start| start.term)
    }

    /// Whether the log has an entry at this position, or begins right after it.
    pub(super) fn has(&self, position: LogPosition) -> bool {
        self.term_at(position.index) == Some(position.term)
    }

    /// The last position that another log can share, if that log has no matching entry after `hint`.
    ///
    /// That is the last position with neither an index nor a term above the hint's.
    pub(super) fn last_match(&self, hint: LogPosition) -> LogPosition {
        let mut index = hint.index.min(self.last.index);
        while let Some(term) = self.term_at(index) {
            if term <= hint.term || index == self.purged.index {
                return LogPosition::new(term, index);
            }
            // Skip all entries of this term.
            let after = self.starts.partition_point(|start| start.index <= index);
            let start = after.checked_sub(1).and_then(|at| self.starts.get(at));
            index = start.map_or(self.purged.index, |start| start.index - 1);
        }
        self.purged
    }

    /// The first index from `first` to `last` at which the log has no entry of this term. `None` if it has all of them.
    pub(super) fn first_mismatch(&self, term: u64, first: u64, last: u64) -> Option<u64> {
        if self.term_at(first) != Some(term) {
            return Some(first);
        }
        if self.term_at(last) == Some(term) {
            return None;
        }
        let next = self.starts.partition_point(|start| start.index <= first);
        let next = self.starts.get(next).map(|start| start.index);
        Some(next.unwrap_or(self.last.index + 1))
    }

    /// Appends `count` entries of this term.
    pub(super) fn extend(&mut self, term: u64, count: u64) {
        let first = self.last.index + 1;
        if self.starts.last().is_none_or(|start| start.term != term) {
            self.starts.push(LogPosition::new(term, first));
        }
        self.last = LogPosition::new(term, self.last.index + count);
    }

    /// Removes all entries after the index `last`.
    pub(super) fn truncate(&mut self, last: u64) {
        let last = last.max(self.purged.index);
        let kept = self.starts.partition_point(|start| start.index <= last);
        self.starts.truncate(kept);
        let term = self
            .starts
            .last()
            .map_or(self.purged.term, |start| start.term);
        self.last = LogPosition::new(term, last.min(self.last.index));
    }

    /// Removes all entries up to and including `index`. No effect if the log does not have that entry.
    pub(super) fn purge(&mut self, index: u64) {
        let Some(term) = self.term_at(index) else {
            return;
        };
        self.purged = LogPosition::new(term, index);
        let ended = self.starts.partition_point(|start| start.index <= index);
        self.starts.drain(..ended.saturating_sub(1));
        if let Some(start) = self.starts.first_mut().filter(|start| start.index <= index) {
            start.index = index + 1;
        }
        if index == self.last.index {
            self.starts.clear();
        }
    }

    /// Removes all entries. The next entry follows `position`.
    pub(super) fn reset(&mut self, position: LogPosition) {
        self.starts.clear();
        self.purged = position;
        self.last = position;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition::new(term, index)
    }

    /// Terms 1 1 1 4 4 5 5 6 6 6 at the indices 1 to 10, as in figure 7 of the paper.
    fn figure_7() -> Terms {
        let mut terms = Terms::recover(&Recovered::<u64>::default()).unwrap();
        for (term, count) in [(1, 3), (4, 2), (5, 2), (6, 3)] {
            terms.extend(term, count);
        }
        terms
    }

    #[test]
    fn term_at_returns_a_term_only_for_indices_in_the_log() {
        let terms = figure_7();
        let found: Vec<_> = (0..12).map(|index| terms.term_at(index)).collect();
        let expected = [0, 1, 1, 1, 4, 4, 5, 5, 6, 6, 6].map(Some);
        assert_eq!(found, [&expected[..], &[None]].concat());
        assert!(terms.has(at(5, 7)) && !terms.has(at(4, 7)) && !terms.has(at(6, 11)));
    }

    #[test]
    fn last_match_finds_where_two_logs_may_agree() {
        let terms = figure_7();
        let cases = [
            (at(6, 10), at(6, 10)),
            (at(6, 99), at(6, 10)),
            (at(5, 9), at(5, 7)),
            (at(4, 9), at(4, 5)),
            (at(3, 9), at(1, 3)),
            (at(3, 2), at(1, 2)),
            (at(0, 9), at(0, 0)),
        ];
        for (hint, expected) in cases {
            assert_eq!(terms.last_match(hint), expected, "{hint:?}");
        }
    }

    #[test]
    fn first_mismatch_finds_the_first_entry_with_another_term() {
        let terms = figure_7();
        assert_eq!(terms.first_mismatch(6, 8, 10), None);
        assert_eq!(terms.first_mismatch(6, 7, 10), Some(7));
        assert_eq!(terms.first_mismatch(5, 6, 9), Some(8));
        assert_eq!(terms.first_mismatch(6, 9, 12), Some(11), "the log ends");
    }

    #[test]
    fn terms_stay_correct_after_truncate_purge_and_reset() {
        let mut terms = figure_7();
        terms.truncate(6);
        assert_eq!(terms.last(), at(5, 6));
        terms.extend(7, 1);
        assert_eq!((terms.last(), terms.term_at(6)), (at(7, 7), Some(5)));
        terms.purge(4);
        assert_eq!(terms.purged(), at(4, 4));
        assert_eq!((terms.term_at(3), terms.term_at(5)), (None, Some(4)));
        assert_eq!(terms.last_match(at(4, 9)), at(4, 5));
        assert_eq!(
            terms.last_match(at(3, 9)),
            at(4, 4),
            "not before what was purged"
        );
        terms.truncate(2);
        assert_eq!(terms.last(), at(4, 4));
        terms.extend(8, 2);
        terms.purge(6);
        assert_eq!((terms.last(), terms.purged()), (at(8, 6), at(8, 6)));
        terms.extend(8, 1);
        assert_eq!(terms.term_at(7), Some(8));
        terms.reset(at(9, 50));
        assert_eq!((terms.last(), terms.term_at(7)), (at(9, 50), None));
    }

    #[test]
    fn inconsistent_recovered_terms_are_refused() {
        let with = |purged, terms: &[LogPosition], last| {
            let mut recovered = Recovered::<u64>::default();
            (recovered.purged, recovered.terms, recovered.last) = (purged, terms.to_vec(), last);
            Terms::recover(&recovered).is_some()
        };
        assert!(with(at(0, 0), &[at(1, 1), at(3, 4)], 4));
        assert!(with(at(2, 7), &[at(2, 8)], 9) && with(at(2, 7), &[], 7));
        assert!(!with(at(0, 0), &[at(1, 0)], 4));
        assert!(!with(at(0, 0), &[at(1, 2)], 4), "a gap");
        assert!(!with(at(0, 0), &[at(3, 1), at(2, 2)], 4), "terms fall");
        assert!(
            !with(at(0, 0), &[at(1, 1), at(3, 4)], 3),
            "a term after the end"
        );
        assert!(!with(at(2, 7), &[], 9) && !with(at(2, 7), &[at(1, 8)], 9));
    }
}

//! How many bytes the entries of the log take, whether they are in memory or not.

use std::hash::{Hash, Hasher};

/// The maximum number of marks. More marks make the sizes more exact.
const MAX_MARKS: usize = 128;

/// The approximate sizes of the entries, usually to within a few percent of the total.
///
/// Each mark holds an index and the bytes of all entries up to it. Between two marks, all entries count as equally long.
#[derive(Clone, Debug, Default)]
pub(super) struct Sizes {
    marks: Vec<Mark>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    index: u64,
    bytes: u64,
}

/// The sizes of the entries that a store has recovered. Only this crate's own stores report them.
///
/// All values are equal, because users test a custom store by comparing its `Recovered` with that of a `MemoryLog`.
#[derive(Clone, Debug, Default)]
pub(super) struct StoredSizes(pub(super) Option<Sizes>);

impl PartialEq for StoredSizes {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for StoredSizes {}

impl Hash for StoredSizes {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl StoredSizes {
    /// The sizes of a log with the entries after `purged` up to `last`, and a snapshot that ends at the index `snapshot`.
    ///
    /// If unknown sizes counted as nothing, a node that always restarts before it has written `trailing` bytes would never purge. So the
    /// entries on each side of the snapshot then count as that much, and the next snapshot purges those that the last one has replaced.
    pub(super) fn or_estimate(self, purged: u64, snapshot: u64, last: u64, trailing: u64) -> Sizes {
        // A store that wraps one of ours may have changed the other fields.
        if let Some(sizes) = self.0
            && sizes.marks.first().is_some_and(|it| it.index == purged)
            && sizes.marks.last().is_some_and(|it| it.index == last)
        {
            return sizes;
        }
        let mut sizes = Sizes::new(purged);
        for (start, end) in [(purged, snapshot), (snapshot, last)] {
            if start < end {
                sizes.extend(end, trailing);
            }
        }
        sizes
    }
}

impl Sizes {
    /// A log whose next entry follows the index `last`.
    pub(super) fn new(last: u64) -> Self {
        let start = Mark {
            index: last,
            bytes: 0,
        };
        Self { marks: vec![start] }
    }

    /// Adds the entries up to the index `last`, which take `bytes`.
    pub(super) fn extend(&mut self, last: u64, bytes: u64) {
        let before = self.marks.last().map_or(0, |mark| mark.bytes);
        let mark = Mark {
            index: last,
            bytes: before.saturating_add(bytes),
        };
        self.marks.push(mark);
        if self.marks.len() > MAX_MARKS {
            self.thin_out();
        }
    }

    /// Removes marks where they are closest, so that the rest have about equal distances.
    fn thin_out(&mut self) {
        let (Some(first), Some(last)) = (self.marks.first().copied(), self.marks.last().copied())
        else {
            return;
        };
        let distance = (last.bytes - first.bytes) / (MAX_MARKS as u64 / 2);
        let mut kept = first;
        self.marks.retain(|mark| {
            let is_kept = *mark == first || *mark == last || mark.bytes - kept.bytes >= distance;
            if is_kept {
                kept = *mark;
            }
            is_kept
        });
    }

    /// Removes the entries after the index `last`.
    pub(super) fn truncate(&mut self, last: u64) {
        let bytes = self.up_to(last);
        while self.marks.last().is_some_and(|mark| mark.index > last) {
            self.marks.pop();
        }
        self.marks.push(Mark { index: last, bytes });
    }

    /// Removes the entries up to the index `last`.
    pub(super) fn purge(&mut self, last: u64) {
        let before = self.marks.partition_point(|mark| mark.index <= last);
        self.marks.drain(..before.saturating_sub(1));
    }

    /// The bytes of all entries since the log began here, with those that were purged.
    fn all(&self) -> u64 {
        self.marks.last().map_or(0, |mark| mark.bytes)
    }

    /// The bytes of the entries after the index `after`.
    pub(super) fn after(&self, after: u64) -> u64 {
        self.all().saturating_sub(self.up_to(after))
    }

    /// The lowest index for which the entries after it, up to `last`, take at most `bytes`.
    pub(super) fn start_of(&self, last: u64, bytes: u64) -> u64 {
        if bytes == 0 {
            return last;
        }
        let least = self.up_to(last).saturating_sub(bytes);
        let at = self.marks.partition_point(|mark| mark.bytes < least);
        let Some((from, to)) = self.around(at) else {
            return if at == 0 { 0 } else { last };
        };
        let entries = scale(
            least - from.bytes,
            to.index - from.index,
            to.bytes - from.bytes,
        );
        (from.index + entries).min(last)
    }

    /// The bytes of the entries up to `index`.
    fn up_to(&self, index: u64) -> u64 {
        let at = self.marks.partition_point(|mark| mark.index < index);
        match (self.around(at), self.marks.last()) {
            (Some((from, to)), _) => {
                let entries = index - from.index;
                from.bytes + scale(entries, to.bytes - from.bytes, to.index - from.index)
            }
            (None, Some(last)) if at > 0 => last.bytes,
            _ => self.marks.first().map_or(0, |mark| mark.bytes),
        }
    }

    /// The marks before and at `at`.
    fn around(&self, at: usize) -> Option<(Mark, Mark)> {
        let before = self.marks.get(at.checked_sub(1)?)?;
        Some((*before, *self.marks.get(at)?))
    }
}

/// `part` × `of` / `whole`, rounded up.
fn scale(part: u64, of: u64, whole: u64) -> u64 {
    let scaled = (u128::from(part) * u128::from(of)).div_ceil(u128::from(whole.max(1)));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_exact_at_marks_and_interpolated_between_them() {
        let mut sizes = Sizes::new(10);
        sizes.extend(12, 200);
        sizes.extend(13, 1_000);
        assert_eq!((sizes.after(10), sizes.after(11)), (1_200, 1_100));
        assert_eq!((sizes.after(12), sizes.after(13)), (1_000, 0));
        assert_eq!((sizes.after(3), sizes.after(99)), (1_200, 0));
        assert_eq!(sizes.start_of(13, 0), 13);
        assert_eq!(sizes.start_of(13, 999), 13);
        assert_eq!(sizes.start_of(13, 1_000), 12);
        assert_eq!(sizes.start_of(13, 1_100), 11);
        assert_eq!(sizes.start_of(12, 100), 11);
        assert_eq!(sizes.start_of(13, 1_200), 0, "all entries fit");
    }

    #[test]
    fn truncated_and_purged_entries_no_longer_count() {
        let mut sizes = Sizes::new(0);
        (1..=10).for_each(|last| sizes.extend(last, 10));
        sizes.truncate(7);
        assert_eq!((sizes.after(0), sizes.after(5)), (70, 20));
        sizes.extend(8, 5);
        sizes.purge(3);
        assert_eq!((sizes.after(3), sizes.after(7)), (45, 5));
        assert_eq!(sizes.start_of(8, 25), 5);
    }

    #[test]
    fn size_estimates_of_a_long_log_are_accurate_with_few_marks() {
        let mut sizes = Sizes::new(0);
        let size = |index: u64| index % 7 * 100 + u64::from(index.is_multiple_of(1_000)) * 50_000;
        (1..=100_000).for_each(|last| sizes.extend(last, size(last)));
        assert!(sizes.marks.len() <= MAX_MARKS);
        let all: u64 = (1..=100_000).map(size).sum();
        assert_eq!(sizes.after(0), all);
        for after in (0..100_000).step_by(777) {
            let exact: u64 = (after + 1..=100_000).map(size).sum();
            let error = sizes.after(after).abs_diff(exact);
            assert!(error <= all / 32, "{after}: {error} of {all}");
            let start = sizes.start_of(100_000, exact);
            let taken: u64 = (start + 1..=100_000).map(size).sum();
            assert!(taken.abs_diff(exact) <= all / 32, "{after}: {start}");
        }
    }
}

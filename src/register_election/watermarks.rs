//! [`Watermarks`]: named numbers in the record that only grow, such as the last time for which a schedule has run.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::progress::{
    Attempts, COMPLETED, Entry, MAX_WATERMARKS, Plan, Progress, decode_list, encode_list, is_name,
};
use super::record::Record;
use crate::types::id::Id;

#[derive(Clone, Copy, Debug, Default)]
struct Watermark {
    /// The progress that the next write should store, and whether that write is needed at once.
    wanted: Option<(Progress, bool)>,
    /// The greatest watermark in any record, with its newest plan. It outlasts a deletion, so that this replica can put it back.
    seen: Progress,
    /// A write of this replica stored that watermark. Writes are compare-and-swap, so no other replica can say the same.
    is_own: bool,
}

impl Watermark {
    /// Whether this progress records a run or an attempt that is over, and that the register lacks. The start of a schedule does not, and neither
    /// does the claim that precedes an at-most-once run: if another leader stored those, it would skip a time that never ran.
    fn is_new_result(&self, name: &str, progress: Progress) -> bool {
        if name == COMPLETED {
            return self.seen.mark < progress.mark;
        }
        let is_over = |plan: Plan| plan.attempts.is_none_or(|it| it.time > progress.mark);
        (1..progress.mark).contains(&self.seen.mark) && progress.plan.is_some_and(is_over)
            || self.is_refund(progress)
    }

    /// Whether this progress takes back an attempt that the register has counted, and changes nothing else that a leader acts on.
    /// The claim of an at-most-once run is not such an attempt, because the watermark is already past its time.
    fn is_refund(&self, progress: Progress) -> bool {
        let Some((stored, plan)) = self.seen.plan.zip(progress.plan) else {
            return false;
        };
        let is_taken_back = |counted: Attempts| {
            let is_fewer = |it: Attempts| it.time == counted.time && it.count < counted.count;
            counted.time > progress.mark && plan.attempts.is_none_or(is_fewer)
        };
        (progress.mark, plan.due) == (self.seen.mark, stored.due)
            && stored.attempts.is_some_and(is_taken_back)
    }

    /// Whether this progress only says that the at-most-once run whose claim the register holds is over.
    fn closes_claim(&self, progress: Progress) -> bool {
        let Some((stored, plan)) = self.seen.plan.zip(progress.plan) else {
            return false;
        };
        (progress.mark, plan.due, plan.attempts) == (self.seen.mark, stored.due, None)
            && stored.attempts.is_some_and(|it| it.time <= progress.mark)
    }

    fn observe(&mut self, found: Progress, is_own: bool) {
        if found.mark > self.seen.mark {
            self.is_own = is_own;
        }
        // This replica wanted to start a schedule that turns out to exist. Its later start would skip the times in between.
        self.wanted
            .take_if(|(wanted, _)| self.seen.mark == 0 && wanted.plan.is_some() && !is_own);
        // If another leader has changed the plan, it knew more than this replica did when it made its own.
        self.wanted.take_if(|(wanted, _)| {
            wanted.mark < found.mark || wanted.mark == found.mark && (*wanted == found || !is_own)
        });
        self.seen = found;
    }
}

/// The watermarks that this replica has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Watermarks(BTreeMap<String, Watermark>);

impl Watermarks {
    /// Asks for at least this progress. `known` is the last known record, which may already hold the watermark.
    pub(super) fn want<I: Id>(
        &mut self,
        name: String,
        (progress, is_urgent): (Progress, bool),
        known: Option<&Record<I>>,
    ) {
        let is_new = !self.0.contains_key(&name);
        if !is_name(&name) || is_new && self.0.len() >= MAX_WATERMARKS {
            return;
        }
        let watermark = self.0.entry(name).or_default();
        let least = watermark.wanted.map_or(watermark.seen, |it| it.0).mark;
        if progress.mark > least || progress.mark == least && progress.plan.is_some() {
            watermark.wanted = Some((progress, is_urgent));
        }
        if let Some(record) = known.filter(|_| is_new) {
            self.observe_old(record);
        }
    }

    /// The progress that this replica has seen, and whether its own write stored the watermark.
    pub(super) fn get(&self, name: &str) -> Option<(Progress, bool)> {
        self.0.get(name).map(|it| (it.seen, it.is_own))
    }

    /// The finished runs that the register lacks, for the other replicas (case 25). `None`: there are none.
    pub(super) fn unsaved_results(&self) -> Option<Arc<str>> {
        let results = self.0.iter().filter_map(|(name, it)| {
            // The end of an at-most-once run becomes urgent in a handover. Until then, it is not worth a message per heartbeat.
            let (progress, _) = it.wanted.filter(|&(to, is_urgent)| {
                it.is_new_result(name, to) || is_urgent && it.closes_claim(to)
            })?;
            // A completion has no plan, but the message needs one in each entry.
            let plan = progress.plan.or(Some(Plan::default()));
            Some((name.as_str(), Progress { plan, ..progress }))
        });
        let text = encode_list(results);
        (!text.is_empty()).then(|| text.into())
    }

    /// The leader has finished these runs. If this replica takes over, its first write records them (case 25).
    pub(super) fn adopt_results(&mut self, text: &str) {
        for (name, mut progress) in decode_list(text) {
            progress.plan.take_if(|_| name == COMPLETED);
            let is_news = |it: &&mut Watermark| {
                (it.is_new_result(name, progress) || it.closes_claim(progress))
                    && it.wanted.is_none_or(|(to, _)| to.mark < progress.mark)
            };
            if let Some(watermark) = self.0.get_mut(name).filter(is_news) {
                watermark.wanted = Some((progress, true));
            }
        }
    }

    pub(super) fn has_urgent(&self) -> bool {
        let is_urgent = |it: &Watermark| it.wanted.is_some_and(|(to, now)| now && to != it.seen);
        self.0.values().any(is_urgent)
    }

    /// The register holds or held this record, which is the newest one.
    pub(super) fn observe<I: Id>(&mut self, record: &Record<I>, is_own: bool) {
        self.observe_if(record, is_own, |found, seen| {
            found.mark > seen.mark
                || found.mark == seen.mark && found.plan.is_some() && found != seen
        });
    }

    /// The register holds this record, which may be older than others. So its plans do not replace those of equal watermarks.
    pub(super) fn observe_old<I: Id>(&mut self, record: &Record<I>) {
        self.observe_if(record, false, |found, seen| found.mark > seen.mark);
    }

    fn observe_if<I: Id>(
        &mut self,
        record: &Record<I>,
        is_own: bool,
        is_news: fn(Progress, Progress) -> bool,
    ) {
        if self.0.is_empty() {
            return;
        }
        for entry in record.watermarks() {
            let watermark = self.0.get_mut(entry.name);
            if let Some(watermark) = watermark.filter(|it| is_news(entry.progress, it.seen)) {
                watermark.observe(entry.progress, is_own);
            }
        }
    }

    /// Adds the watermarks to a copy of the record that this replica replaces as the leader.
    pub(super) fn write<I: Id>(&mut self, record: &Record<I>) -> Record<I> {
        self.observe_old(record);
        let own = self.0.iter().map(|(name, it)| Entry {
            name,
            progress: it.wanted.map_or(it.seen, |(wanted, _)| wanted),
            is_unknown_to_leader: false,
        });
        let mut all: Vec<_> = own.filter(|it| it.progress.mark > 0).collect();
        // Another release of the service may need the other watermarks. If there is no room, the oldest are dropped.
        let others = record.watermarks();
        let mut others: Vec<_> = others.filter(|it| !self.0.contains_key(it.name)).collect();
        others.sort_by_key(|it| Reverse(it.progress.mark));
        all.extend(others.into_iter().map(|entry| Entry {
            is_unknown_to_leader: true,
            ..entry
        }));
        all.truncate(MAX_WATERMARKS);
        record.with_watermarks(&all)
    }

    /// A copy of this record with the watermarks that it has lost. `None`: it has all that this replica has seen.
    ///
    /// A watermark that this replica only wanted stays out, because another replica will lead, and would skip a time that never ran.
    /// No other watermark is dropped to make room, or two releases could replace each other's forever.
    pub(super) fn restore<I: Id>(&self, record: &Record<I>) -> Option<Record<I>> {
        let mut all: Vec<_> = record.watermarks().collect();
        let mut has_changed = false;
        for (name, it) in self.0.iter().filter(|(_, it)| it.seen.mark > 0) {
            let has_room = all.len() < MAX_WATERMARKS;
            match all.iter_mut().find(|entry| entry.name == name) {
                Some(entry) if entry.progress.mark < it.seen.mark => entry.progress = it.seen,
                None if has_room => all.push(Entry {
                    name,
                    progress: it.seen,
                    is_unknown_to_leader: false,
                }),
                _ => continue,
            }
            has_changed = true;
        }
        has_changed.then(|| record.with_watermarks(&all))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_start_that_was_never_stored_does_not_replace_an_older_watermark() {
        let (mut watermarks, empty) = (
            Watermarks::default(),
            Record::<u8>::first(false, Duration::ZERO),
        );
        let start = Progress {
            mark: 45,
            plan: Some(Plan::default()),
        };
        watermarks.want("a".to_owned(), (start, true), Some(&empty));
        let entry = Entry {
            name: "a",
            progress: Progress::at(20),
            is_unknown_to_leader: false,
        };
        let written = watermarks.write(&empty.with_watermarks(&[entry]));
        assert!(written.watermarks().eq([entry]));
    }

    #[test]
    fn a_result_reaches_the_next_leader_but_a_claim_or_a_start_does_not() {
        let attempts = |time| Attempts {
            time,
            count: 1,
            retry_at: time,
        };
        let progress = |mark, attempted: Option<u64>| Progress {
            mark,
            plan: Some(Plan {
                due: Some(mark + 10),
                succeeded_at: Some(31),
                attempts: attempted.map(attempts),
            }),
        };
        for (stored, attempted, is_passed_on) in [
            (20, None, true),
            (20, Some(40), true),
            (20, Some(30), false),
            (0, None, false),
        ] {
            let entry = Entry {
                name: "a:b",
                progress: progress(stored, None),
                is_unknown_to_leader: false,
            };
            let record = Record::<u8>::first(false, Duration::ZERO).with_watermarks(&[entry]);
            let wanted = progress(30, attempted);
            let [leader, mut standby] = [wanted, Progress::at(0)].map(|it| {
                let mut watermarks = Watermarks::default();
                for progress in [Progress::at(0), it] {
                    watermarks.want("a:b".to_owned(), (progress, true), Some(&record));
                }
                watermarks
            });
            standby.adopt_results("a:b=x:, a:b=99:- other=99:, =");
            standby.adopt_results(&leader.unsaved_results().unwrap_or_default());
            let written = standby.write(&record);
            let has_result = written.watermarks().any(|it| it.progress == wanted);
            assert_eq!(has_result, is_passed_on, "{stored} {attempted:?}");
        }
    }

    #[test]
    fn a_new_plan_is_stored_unless_its_watermark_is_older() {
        let entry = |mark, due| Entry {
            name: "a",
            progress: Progress {
                mark,
                plan: Some(Plan {
                    due: Some(due),
                    ..Plan::default()
                }),
            },
            is_unknown_to_leader: false,
        };
        let old = entry(20, 30);
        let record = Record::<u8>::first(false, Duration::ZERO).with_watermarks(&[old]);
        for (mark, stored) in [(19, old), (20, entry(20, 40)), (21, entry(21, 40))] {
            let mut watermarks = Watermarks::default();
            for wanted in [old, entry(mark, 40)] {
                watermarks.want("a".to_owned(), (wanted.progress, true), Some(&record));
            }
            assert_eq!(watermarks.has_urgent(), stored != old, "{mark}");
            let written = watermarks.write(&record);
            assert!(written.watermarks().eq([stored]), "{mark}");
        }
    }
}

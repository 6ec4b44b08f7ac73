//! [`Progress`]: what the record stores about one schedule, and the two fields that hold it.
//!
//! ```text
//! "marks": "backup=1800000000000 mail=1800000060000"
//! "plans": "<token> <checksum of marks> 86400000,5012 !60000,31"
//! ```
//!
//! `plans` has one entry for each watermark, in the same order: the next due time, the last success, and then the time, count and pause
//! of unfinished attempts. Each heartbeat carries the record, so these times are stored relative to their watermark, and without the
//! name. Release 0.1.2 changes `marks` and keeps `plans` as it is, which the checksum reveals.

use std::fmt::Write;

use super::record::Record;
use crate::types::id::Id;

/// Both fields of [`Record::more`] are texts. In a JSON object, a watermark named `check` would look like the record's checksum.
const MARKS: &str = "marks";
const PLANS: &str = "plans";

/// Begins the entry of a schedule that the leader with the field's token does not have.
const UNKNOWN_TO_LEADER: char = '!';

/// Each heartbeat carries the watermarks, so their number and the length of their names are limited.
pub(crate) const MAX_WATERMARKS: usize = 100;
pub(crate) const MAX_NAME_LEN: usize = 40;

/// The watermark of the last completed one-shot job: the time of completion as a token, with the status in the lowest byte.
pub(crate) const COMPLETED: &str = "(completed)";

/// Whether this name stays the same in JSON and in the field.
pub(crate) fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_graphic() && !"=\"\\".contains(c);
    (1..=MAX_NAME_LEN).contains(&name.len()) && name.chars().all(is_plain)
}

/// How far a schedule has come. All times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The watermark: no time up to this one needs a run any more. 0: the schedule has not started.
    pub(crate) mark: u64,
    /// `None`: the watermark is not a schedule's, or comes from a release without plans.
    pub(crate) plan: Option<Plan>,
}

/// A schedule's state beyond its watermark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The next time, under the calendar that was in force when the plan was made. `None`: the schedule is paused.
    pub(crate) due: Option<u64>,
    pub(crate) succeeded_at: Option<u64>,
    pub(crate) attempts: Option<Attempts>,
}

/// The attempts at one time that have not succeeded so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempts {
    pub(crate) time: u64,
    pub(crate) count: u32,
    pub(crate) retry_at: u64,
}

impl Progress {
    pub(crate) const fn at(mark: u64) -> Self {
        Self { mark, plan: None }
    }

    fn encode_plan(&self, to: &mut String) {
        let Some(plan) = self.plan else {
            return to.push('-');
        };
        let relative = |time: u64| (i128::from(time) - i128::from(self.mark)).to_string();
        let [due, succeeded_at] = [plan.due, plan.succeeded_at].map(|it| it.map(relative));
        let (due, succeeded_at) = (due.unwrap_or_default(), succeeded_at.unwrap_or_default());
        let _ = write!(to, "{due},{succeeded_at}");
        if let Some(it) = plan.attempts {
            let (time, retry_at) = (relative(it.time), relative(it.retry_at));
            let _ = write!(to, ",{time},{},{retry_at}", it.count);
        }
    }
}

/// The text of [`Message::Finished`](super::Message::Finished): `name=watermark:plan` for each schedule, separated by spaces.
pub(super) fn encode_list<'a>(list: impl Iterator<Item = (&'a str, Progress)>) -> String {
    let mut text = String::new();
    for (name, progress) in list {
        let separator = if text.is_empty() { "" } else { " " };
        let _ = write!(text, "{separator}{name}={}:", progress.mark);
        progress.encode_plan(&mut text);
    }
    text
}

/// Skips the entries that it cannot read.
pub(super) fn decode_list(text: &str) -> impl Iterator<Item = (&str, Progress)> {
    text.split(' ').take(MAX_WATERMARKS).filter_map(|entry| {
        let (name, rest) = entry.split_once('=')?;
        let (mark, plan) = rest.split_once(':')?;
        let mark = mark.parse().ok()?;
        let plan = Some(decode_plan(mark, plan)?);
        Some((name, Progress { mark, plan }))
    })
}

/// `None`: the entry holds no plan. A newer release may add further numbers.
fn decode_plan(mark: u64, entry: &str) -> Option<Plan> {
    let time = |text: &str| mark.checked_add_signed(text.parse().ok()?);
    let optional = |text: &str| match text {
        "" => Some(None),
        _ => time(text).map(Some),
    };
    let mut parts = entry.split(',');
    let (due, succeeded_at) = (optional(parts.next()?)?, optional(parts.next()?)?);
    let mut attempts = || {
        Some(Attempts {
            time: time(parts.next()?)?,
            count: parts.next()?.parse().ok()?,
            retry_at: time(parts.next()?)?,
        })
    };
    let attempts = attempts();
    due.is_none_or(|due| due > mark).then_some(Plan {
        due,
        succeeded_at,
        attempts,
    })
}

/// One watermark of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub(crate) name: &'a str,
    pub(crate) progress: Progress,
    /// The record's leader has said that it lacks this schedule.
    pub(crate) is_unknown_to_leader: bool,
}

/// FNV-1a, because the hasher of the standard library may differ between the replicas' compilers.
fn checksum(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

impl<I: Id> Record<I> {
    pub(crate) fn watermarks(&self) -> impl Iterator<Item = Entry<'_>> {
        let field = |name| self.more.get(name).map_or("", |it| it.trim_matches('"'));
        let (marks, mut plans) = (field(MARKS), field(PLANS).split(' '));
        let mut number = || u64::from_str_radix(plans.next()?, 16).ok();
        let (is_by_leader, is_valid) = (number() == Some(self.token), number());
        let is_valid = is_valid.is_some_and(|it| it == checksum(marks));
        marks.split(' ').filter_map(move |watermark| {
            let entry = plans.next().filter(|_| is_valid).unwrap_or_default();
            let (name, mark) = watermark.split_once('=').filter(|it| is_name(it.0))?;
            let mark = mark.parse().ok()?;
            let plan = decode_plan(mark, entry.trim_start_matches(UNKNOWN_TO_LEADER));
            Some(Entry {
                name,
                progress: Progress { mark, plan },
                is_unknown_to_leader: is_by_leader && entry.starts_with(UNKNOWN_TO_LEADER),
            })
        })
    }

    /// A copy of this record with these watermarks in place of its own.
    pub(super) fn with_watermarks(&self, entries: &[Entry<'_>]) -> Self {
        let mut record = self.clone();
        if entries.is_empty() {
            return record;
        }
        let marks = entries.iter();
        let marks = marks.map(|it| format!("{}={}", it.name, it.progress.mark));
        let marks = marks.collect::<Vec<_>>().join(" ");
        let mut plans = format!("{:x} {:x}", self.token, checksum(&marks));
        for entry in entries {
            plans.push(' ');
            plans.extend(entry.is_unknown_to_leader.then_some(UNKNOWN_TO_LEADER));
            entry.progress.encode_plan(&mut plans);
        }
        record.more.insert(MARKS.to_owned(), format!("\"{marks}\""));
        let says_more = |it: &Entry<'_>| it.progress.plan.is_some() || it.is_unknown_to_leader;
        match entries.iter().any(says_more) {
            true => record.more.insert(PLANS.to_owned(), format!("\"{plans}\"")),
            false => record.more.remove(PLANS),
        };
        record
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ATTEMPTS: Attempts = Attempts {
        time: 160,
        count: 2,
        retry_at: 190,
    };

    fn entries() -> [Entry<'static>; 4] {
        let entry = |name, plan: Option<_>, is_unknown_to_leader| {
            let plan = plan.map(|(due, succeeded_at, attempts)| Plan {
                due,
                succeeded_at,
                attempts,
            });
            Entry {
                name,
                progress: Progress { mark: 100, plan },
                is_unknown_to_leader,
            }
        };
        [
            entry("done", Some((Some(160), Some(103), None)), false),
            entry("failing", Some((Some(160), Some(7), Some(ATTEMPTS))), false),
            entry("paused", Some((None, None, None)), true),
            entry("old", None, false),
        ]
    }

    fn record() -> Record<u8> {
        Record::first(false, Duration::ZERO).with_watermarks(&entries())
    }

    /// Replicas of other releases read this text, so it must never change.
    #[test]
    fn the_fields_keep_their_format() {
        let record = record();
        let marks = r#""done=100 failing=100 paused=100 old=100""#;
        assert_eq!(record.more[MARKS], marks);
        let plans = r#""0 3a4e4b75e61907c 60,3 60,-93,60,2,90 !, -""#;
        assert_eq!(record.more[PLANS], plans);
        assert!(record.watermarks().eq(entries()));
    }

    #[test]
    fn plans_count_only_with_the_watermarks_from_which_they_were_made() {
        let mut record = record();
        record.token = 7;
        assert!(!record.watermarks().any(|it| it.is_unknown_to_leader));
        assert_eq!(
            record.watermarks().flat_map(|it| it.progress.plan).count(),
            3
        );
        // A leader of 0.1.2 has run one schedule.
        let marks = record.more[MARKS].replace("done=100", "done=160");
        record.more.insert(MARKS.to_owned(), marks);
        let found: Vec<_> = record.watermarks().map(|it| it.progress).collect();
        assert_eq!(found, [160, 100, 100, 100].map(Progress::at));
    }

    #[test]
    fn a_damaged_entry_is_no_plan() {
        for entry in [
            "",
            "-",
            "5",
            "x,",
            "0,",
            "-5,",
            "5,-101",
            "99999999999999999999,",
        ] {
            assert_eq!(decode_plan(100, entry), None, "{entry:?}");
        }
        let newer = decode_plan(100, "60,,60,2,90,more").unwrap();
        assert_eq!(newer.attempts, Some(ATTEMPTS));
    }
}

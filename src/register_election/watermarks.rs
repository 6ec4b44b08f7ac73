//! Marks: named numbers in the record that only grow, such as the last time of a schedule.

use std::collections::BTreeMap;

use super::election::Election;
use super::record::Record;
use crate::election::timestamp::Timestamp;
use crate::id::Id;

/// The field of [`Record::more`], a text such as `backup=7 mail=9`. In a JSON object, a mark named `check` would look like the seal.
const FIELD: &str = "marks";

/// Each heartbeat carries the marks, so their number and their names are limited.
pub(crate) const MAX_WATERMARKS: usize = 100;
pub(crate) const MAX_NAME_LEN: usize = 40;

/// Whether this name stays the same in JSON and in the field.
pub(crate) fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_graphic() && !"=\"\\".contains(c);
    (1..=MAX_NAME_LEN).contains(&name.len()) && name.chars().all(is_plain)
}

#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    wanted: u64,
    /// The greatest value in any record. It outlasts a deletion, so the next write puts it back.
    seen: u64,
    /// A write of this replica has brought that value. Writes are compare-and-swap, so no other replica can say the same.
    is_own: bool,
}

/// The marks that this replica has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Marks(BTreeMap<String, Mark>);

impl Marks {
    /// The register holds or held this record.
    pub(super) fn see<I: Id>(&mut self, record: &Record<I>, is_own: bool) {
        for (name, value) in record.marks() {
            if let Some(mark) = self.0.get_mut(name).filter(|mark| mark.seen < value) {
                (mark.seen, mark.is_own) = (value, is_own);
            }
        }
    }

    /// Adds the marks to a copy of the record that this replica replaces.
    pub(super) fn write<I: Id>(&mut self, mut record: Record<I>) -> Record<I> {
        self.see(&record, false);
        let own = self.0.iter();
        let own = own.map(|(name, mark)| (name.as_str(), mark.wanted.max(mark.seen)));
        let mut all: Vec<(&str, u64)> = own.filter(|(_, value)| *value > 0).collect();
        if all.is_empty() {
            return record;
        }
        // Another release of the service may need the other marks. If there is no room, the oldest ones go.
        let others = record.marks();
        let mut others: Vec<_> = others.filter(|it| !self.0.contains_key(it.0)).collect();
        others.sort_by_key(|(_, value)| std::cmp::Reverse(*value));
        all.extend(others);
        all.truncate(MAX_WATERMARKS);
        let all: Vec<String> = all.iter().map(|it| format!("{}={}", it.0, it.1)).collect();
        let field = format!("\"{}\"", all.join(" "));
        record.more.insert(FIELD.to_owned(), field);
        record
    }
}

impl<I: Id> Record<I> {
    pub(crate) fn marks(&self) -> impl Iterator<Item = (&str, u64)> {
        let field = self.more.get(FIELD).map_or("", |it| it.trim_matches('"'));
        field.split(' ').filter_map(|mark| {
            let (name, value) = mark.split_once('=').filter(|(name, _)| is_name(name))?;
            Some((name, value.parse().ok()?))
        })
    }
}

impl<I: Id> Election<I> {
    /// The greatest value of a [mark](super::Input::RaiseMark) that this replica has seen in the register, or 0, and whether its own
    /// write has brought that value. `None`: the register has not answered yet, or nobody here has asked for this mark.
    #[must_use]
    pub fn watermark(&self, name: &str) -> Option<(u64, bool)> {
        let mark = self.marks.0.get(name).filter(|_| self.known.is_some())?;
        Some((mark.seen, mark.is_own))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn mark(&self, name: &str) -> Option<(u64, bool)> {
        self.watermark(name)
    }

    pub(super) fn raise_mark(&mut self, name: String, value: u64) {
        let marks = &mut self.marks.0;
        if is_name(&name) && (marks.len() < MAX_WATERMARKS || marks.contains_key(&name)) {
            let mark = marks.entry(name).or_default();
            mark.wanted = mark.wanted.max(value);
        }
        if let Some((known, _)) = &self.known {
            self.marks.see(&known.record, false);
        }
    }

    /// When the leader writes for its marks. They share one write per heartbeat, so a schedule that catches up cannot flood the register.
    pub(super) fn marks_due_at(&self) -> Option<Timestamp> {
        let has_news = self.marks.0.values().any(|mark| mark.wanted > mark.seen);
        let written_at = self.anchor.filter(|_| has_news && self.lease.is_some())?;
        Some(written_at + self.settings.heartbeat())
    }
}

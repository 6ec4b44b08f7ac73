//! [`Watermarks`]: named numbers in the record that only grow, such as the last time for which a schedule has run.

use std::collections::BTreeMap;

use super::record::Record;
use crate::id::Id;

/// The field of [`Record::more`], a text such as `backup=7 mail=9`. In a JSON object, a watermark named `check` would look like the checksum.
const FIELD: &str = "marks";

/// Each heartbeat carries the watermarks, so their number and the length of their names are limited.
pub(crate) const MAX_WATERMARKS: usize = 100;
pub(crate) const MAX_NAME_LEN: usize = 40;

/// Whether this name stays the same in JSON and in the field.
pub(crate) fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_graphic() && !"=\"\\".contains(c);
    (1..=MAX_NAME_LEN).contains(&name.len()) && name.chars().all(is_plain)
}

#[derive(Clone, Copy, Debug, Default)]
struct Watermark {
    wanted: u64,
    /// The greatest value in any record. It outlasts a deletion, so the next write puts it back.
    seen: u64,
    /// A write of this replica stored that value. Writes are compare-and-swap, so no other replica can say the same.
    is_own: bool,
}

/// The watermarks that this replica has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct Watermarks(BTreeMap<String, Watermark>);

impl Watermarks {
    /// Asks for at least this value. `known` is the last known record, which may already hold the watermark.
    pub(super) fn raise<I: Id>(&mut self, name: String, value: u64, known: Option<&Record<I>>) {
        if is_name(&name) && (self.0.len() < MAX_WATERMARKS || self.0.contains_key(&name)) {
            let watermark = self.0.entry(name).or_default();
            watermark.wanted = watermark.wanted.max(value);
        }
        if let Some(record) = known {
            self.observe(record, false);
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<(u64, bool)> {
        self.0.get(name).map(|it| (it.seen, it.is_own))
    }

    pub(super) fn has_unwritten(&self) -> bool {
        self.0.values().any(|it| it.wanted > it.seen)
    }

    /// The register holds or held this record.
    pub(super) fn observe<I: Id>(&mut self, record: &Record<I>, is_own: bool) {
        for (name, value) in record.watermarks() {
            if let Some(watermark) = self
                .0
                .get_mut(name)
                .filter(|watermark| watermark.seen < value)
            {
                (watermark.seen, watermark.is_own) = (value, is_own);
            }
        }
    }

    /// Adds the watermarks to a copy of the record that this replica replaces.
    pub(super) fn write<I: Id>(&mut self, mut record: Record<I>) -> Record<I> {
        self.observe(&record, false);
        let own = self.0.iter();
        let own =
            own.map(|(name, watermark)| (name.as_str(), watermark.wanted.max(watermark.seen)));
        let mut all: Vec<(&str, u64)> = own.filter(|(_, value)| *value > 0).collect();
        if all.is_empty() {
            return record;
        }
        // Another release of the service may need the other watermarks. If there is no room, the oldest are dropped.
        let others = record.watermarks();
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
    pub(crate) fn watermarks(&self) -> impl Iterator<Item = (&str, u64)> {
        let field = self.more.get(FIELD).map_or("", |it| it.trim_matches('"'));
        field.split(' ').filter_map(|watermark| {
            let (name, value) = watermark
                .split_once('=')
                .filter(|(name, _)| is_name(name))?;
            Some((name, value.parse().ok()?))
        })
    }
}

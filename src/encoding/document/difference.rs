//! Tells where two encoded values differ. Their depth must have been checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::notes::DIGEST;
use super::records::{Cursor, Token};
use crate::encoding::digest::{fast_hash, fast_pair, pair};
use crate::encoding::mix;

/// A path shows this many characters of a key, and this many steps at each of its ends.
pub(super) const MAX_KEY: usize = 40;
const MAX_STEPS: usize = 6;

/// The way from the root of a value to one of its parts, written like `.users["Ann Lee"].roles[2]`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Path(Vec<String>);

impl Path {
    fn named(root: &str) -> Self {
        Self(vec![root.to_owned()])
    }

    /// `key` begins with the encoded key, for an entry of a map.
    pub(super) fn push(&mut self, key: Option<&[u8]>, index: usize) {
        (self.0).push(key.map_or_else(|| format!("[{index}]"), |key| step(key, index)));
    }

    pub(super) fn reverse(&mut self) {
        self.0.reverse();
    }

    pub(super) fn join(mut self, part: &Part<'_>) -> Self {
        self.push(part.key, part.index);
        self
    }
}

fn step(mut key: &[u8], index: usize) -> String {
    if let Some(text) = Cursor::new(key).peek_text() {
        let text = String::from_utf8_lossy(text);
        let short: String = text.chars().take(MAX_KEY).collect();
        let is_word = short.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        return match (short.len() < text.len(), is_word && !short.is_empty()) {
            (true, _) => format!("[{short:?}...]"),
            (false, true) => format!(".{short}"),
            (false, false) => format!("[{short:?}]"),
        };
    }
    match rmp::decode::read_int::<i128, _>(&mut key) {
        Ok(number) => format!("[{number}]"),
        Err(_) => format!("[entry {index}]"),
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str(".");
        }
        let omitted = MAX_STEPS..self.0.len().saturating_sub(MAX_STEPS);
        for (at, step) in self.0.iter().enumerate() {
            if !omitted.contains(&at) {
                f.write_str(step)?;
            } else if at == omitted.start {
                write!(f, " ({} more) ", omitted.len())?;
            }
        }
        Ok(())
    }
}

/// A position in an encoded value.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) cursor: Cursor<'a>,
    /// The notes about the entries from here on.
    notes: &'a [u16],
}

/// An element of an array, or an entry of a map.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    index: usize,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Reader<'a>,
    /// The encoded value alone.
    pub(super) bytes: &'a [u8],
    summary: u64,
}

/// A hash of the first value in `bytes` that ignores the order of its parts. For a value without parts, it is the [`fast_hash`].
pub(super) fn summary(bytes: &[u8]) -> Option<u64> {
    Reader::new(bytes, &[]).summary(false)
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8], notes: &'a [u16]) -> Self {
        let cursor = Cursor::new(bytes);
        Self { cursor, notes }
    }

    /// Reads one value, and returns its [`summary`]. With notes, that also covers the types of the value's parts. Within a key, the
    /// order counts.
    #[inline(always)]
    fn summary(&mut self, is_key: bool) -> Option<u64> {
        let start = self.cursor.at;
        match self.cursor.next()? {
            Token::Array(len @ 1..) => self.sum(len, false, is_key),
            Token::Map(len @ 1..) => self.sum(len, true, is_key),
            _ => self.cursor.bytes.get(start..self.cursor.at).map(fast_hash),
        }
    }

    fn sum(&mut self, len: usize, is_map: bool, is_key: bool) -> Option<u64> {
        let mut sum = u64::from(is_map);
        for _ in 0..len {
            let part = fast_pair(self.label(is_map)?, self.summary(is_key)?);
            sum = part.wrapping_add(if is_key { mix(sum) } else { sum });
        }
        Some(sum)
    }

    /// Reads the key of an entry. An element has none.
    #[inline(always)]
    fn label(&mut self, is_map: bool) -> Option<u64> {
        if !is_map {
            return Some(0);
        }
        let types = self.notes.split_off_first().map_or(0, |it| it & DIGEST);
        Some(self.summary(true)? ^ u64::from(types))
    }

    fn part(&mut self, index: usize, is_map: bool) -> Option<Part<'a>> {
        let (start, label) = (self.cursor.at, self.label(is_map)?);
        let value = *self;
        let summary = fast_pair(label, self.summary(false)?);
        Some(Part {
            index,
            key: (self.cursor.bytes.get(start..value.cursor.at)).filter(|_| is_map),
            value,
            bytes: self.cursor.bytes.get(value.cursor.at..self.cursor.at)?,
            summary,
        })
    }

    /// The parts of the next value, if it is an array or a map.
    pub(super) fn parts(mut self) -> Option<Vec<Part<'a>>> {
        let (len, is_map) = match self.cursor.next()? {
            Token::Array(len) => (len, false),
            Token::Map(len) => (len, true),
            _ => return None,
        };
        (0..len).map(|index| self.part(index, is_map)).collect()
    }
}

/// The parts that have no equal among `others`.
fn unmatched<'a>(parts: &[Part<'a>], others: &[Part<'_>]) -> Vec<Part<'a>> {
    let mut counts = BTreeMap::<u64, isize>::new();
    for other in others {
        *counts.entry(other.summary).or_default() += 1;
    }
    let is_unmatched = |part: &Part<'_>| {
        let count = counts.entry(part.summary).or_default();
        *count -= 1;
        *count < 0
    };
    parts.iter().copied().filter(is_unmatched).collect()
}

/// Returns the nested parts that lead to the first difference, regardless of the order of parts, and its likely cause.
pub(super) fn find<'a>(mut before: Reader<'a>, mut after: Reader<'a>) -> (Vec<Part<'a>>, String) {
    let mut trail = Vec::new();
    while let (Some(old), Some(new)) = (before.parts(), after.parts())
        && before.cursor.type_name() == after.cursor.type_name()
    {
        let (lost, gained) = (unmatched(&old, &new), unmatched(&new, &old));
        let Some(part) = lost.first().or(gained.first()) else {
            break;
        };
        trail.push(*part);
        if lost.is_empty() {
            return (
                trail,
                "it is missing at first, but is present after decoding".to_owned(),
            );
        }
        if part.key.is_some() && old.iter().filter(|it| it.key == part.key).count() > 1 {
            return (
                trail,
                "its key occurs twice, as when a flattened map has a key that is also a field"
                    .to_owned(),
            );
        }
        // The elements of a hash set change places, so an element that is the only one to differ is the counterpart at any index.
        let is_counterpart = |it: &&Part<'_>| match part.key {
            Some(_) => it.key == part.key,
            None => it.index == part.index || lost.len() == 1,
        };
        let Some(counterpart) = gained.iter().find(is_counterpart) else {
            return (trail, "it is lost, as when an untagged enum is read as an earlier variant, or `Deserialize` drops or renames it".to_owned());
        };
        (before, after) = (part.value, counterpart.value);
    }
    (trail, replacement(before.cursor, after.cursor))
}

fn replacement(before: Cursor<'_>, after: Cursor<'_>) -> String {
    let content = |it: Cursor<'_>| summary(it.bytes.get(it.at..)?);
    let (was, is) = (before.type_name(), after.type_name());
    if was != is {
        format!("it is written as {was}, but comes back as {is}")
    } else if content(before) != content(after) {
        "it comes back with another value, as with `skip_deserializing` or a `Deserialize` that normalizes it".to_owned()
    } else if was == "null" {
        "`Some` of a null value, such as `Some(None)` or `Some(Value::Null)`, comes back as `None`"
            .to_owned()
    } else {
        "it or a part of it comes back as another type or variant, as with `Some(None)` or an untagged enum whose earlier variant also fits".to_owned()
    }
}

/// The innermost entry of a map that differs. The path ends at a list, which can be a set, so that an index means nothing.
pub(crate) fn locate(left: &[u8], right: &[u8], root: &str) -> Path {
    let (trail, _) = find(Reader::new(left, &[]), Reader::new(right, &[]));
    let entries = trail.iter().take_while(|part| part.key.is_some());
    entries.fold(Path::named(root), Path::join)
}

/// The lists whose order differs, in two values that are otherwise equal, by a hash of their path. Skips the hashes in `except`.
pub(crate) fn reordered(
    left: &[u8],
    right: &[u8],
    root: &str,
    except: &BTreeSet<u64>,
) -> BTreeMap<u64, Path> {
    let (left, right) = (Reader::new(left, &[]), Reader::new(right, &[]));
    let mut pending = vec![(left, right, fast_hash(root.as_bytes()), Path::named(root))];
    let mut found = BTreeMap::new();
    while let Some((left, right, id, path)) = pending.pop() {
        if except.contains(&id) {
            continue;
        }
        let (left, right) = (by_step(left), by_step(right));
        let pairs = left
            .iter()
            .filter_map(|(step, it)| Some((step, it, right.get(step)?)));
        let changed = pairs.filter(|(_, left, right)| left.bytes != right.bytes);
        if changed
            .clone()
            .any(|(_, left, right)| left.key.is_none() && left.summary != right.summary)
        {
            found.insert(id, path);
            continue;
        }
        for (step, left, right) in changed {
            let (id, path) = (pair(id, *step), path.clone().join(left));
            pending.push((left.value, right.value, id, path));
        }
    }
    found
}

/// The parts of a value, by their index or the hash of their key.
fn by_step(value: Reader<'_>) -> BTreeMap<u64, Part<'_>> {
    let step = |part: &Part<'_>| part.key.map_or(part.index as u64, fast_hash);
    let parts = value.parts().into_iter().flatten();
    parts.map(|part| (step(&part), part)).collect()
}

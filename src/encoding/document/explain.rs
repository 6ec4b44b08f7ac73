//! Finds the part of a value that cannot be stored, and says why. The messages end up in logs, so they contain keys but no values.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use rmp::Marker;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::notes::TYPES;
use super::records::{Cursor, MAX_DEPTH, Token, hash};
use super::{Draft, caught, printable, writer};
use crate::encoding::digest::pair;

pub(super) const TOO_DEEP: &str =
    "it is nested too deeply: the limit is 255 levels of structs, enums and collections";

/// A path shows this many characters of a key, and this many steps at each of its ends.
const MAX_KEY: usize = 40;
const MAX_STEPS: usize = 6;

/// The way from the root of a value to one of its parts, written like `.users["Ann Lee"].roles[2]`.
#[derive(Debug, Default)]
pub(super) struct Path(VecDeque<String>);

impl Path {
    pub(super) fn prepend(&mut self, key: Option<&[u8]>, index: usize) {
        self.0.push_front(step(key, index));
    }

    fn push(&mut self, part: &Part<'_>) {
        self.0.push_back(step(part.key, part.index));
    }
}

/// `key` is the encoded key, for an entry of a map.
fn step(key: Option<&[u8]>, index: usize) -> String {
    let Some(mut key) = key else {
        return format!("[{index}]");
    };
    if let Some(Token::Text(text)) = (Cursor { bytes: key, at: 0 }).next() {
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

/// Removes the quoted values from a message of serde, as in `invalid type: string "hunter2", expected u64`.
pub(super) fn without_values(message: &str) -> String {
    let is_about_key = ["missing field `", "duplicate field `", "unknown field `"]
        .iter()
        .any(|it| message.starts_with(it));
    if is_about_key || message == super::PANICKED {
        return printable(message);
    }
    // A long message may have been cut off inside a value, so everything from the first quote on is suspect.
    let (found, expected) = match message.rfind(", expected ") {
        Some(at) if message[..at].ends_with(['"', '`']) && message.chars().count() < 300 => {
            message.split_at(at)
        }
        _ => (message, ""),
    };
    // An apostrophe inside a word is no quote.
    let quote = found.find(['"', '`']).into_iter();
    match quote.chain(found.find(" '").map(|at| at + 1)).min() {
        Some(at) => printable(&format!("{}(omitted){expected}", &found[..at])),
        None => printable(message),
    }
}

/// A position in an encoded value that has passed the writer, so its depth is limited.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    cursor: Cursor<'a>,
    /// The notes about the entries from here on.
    notes: &'a [u16],
}

/// An element of an array, or an entry of a map.
struct Part<'a> {
    index: usize,
    key: Option<&'a [u8]>,
    value: Reader<'a>,
    end: usize,
    summary: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8], notes: &'a [u16]) -> Self {
        let cursor = Cursor { bytes, at: 0 };
        Self { cursor, notes }
    }

    /// Reads one value, and returns a hash of its content and its types that ignores the order of its parts.
    pub(super) fn summary(&mut self) -> Option<u64> {
        let start = self.cursor.at;
        let (len, is_map) = match self.cursor.next()? {
            Token::Array(len @ 1..) => (len, false),
            Token::Map(len @ 1..) => (len, true),
            _ => return self.cursor.bytes.get(start..self.cursor.at).map(hash),
        };
        let add = |sum: u64, index| Some(sum.wrapping_add(self.part(index, is_map)?.summary));
        (0..len).try_fold(is_map.into(), add)
    }

    fn part(&mut self, index: usize, is_map: bool) -> Option<Part<'a>> {
        let (start, mut label) = (self.cursor.at, 0);
        if is_map {
            let types = self.notes.split_off_first().map_or(0, |it| it & TYPES);
            label = pair(types.into(), self.summary()?);
        }
        let value = *self;
        let summary = pair(label, self.summary()?);
        Some(Part {
            index,
            key: (self.cursor.bytes.get(start..value.cursor.at)).filter(|_| is_map),
            value,
            end: self.cursor.at,
            summary,
        })
    }

    /// The parts of the next value, if it is an array or a map.
    fn parts(mut self) -> Option<Vec<Part<'a>>> {
        let (len, is_map) = match self.cursor.next()? {
            Token::Array(len) => (len, false),
            Token::Map(len) => (len, true),
            _ => return None,
        };
        (0..len).map(|index| self.part(index, is_map)).collect()
    }

    fn type_name(mut self) -> &'static str {
        match self.cursor.next() {
            Some(Token::Array(_)) => "a list",
            Some(Token::Map(_)) => "a struct or a map",
            Some(Token::Text(_)) => "a string",
            Some(Token::Scalar(Marker::Bin8 | Marker::Bin16 | Marker::Bin32, _)) => "bytes",
            Some(Token::Scalar(Marker::F32 | Marker::F64, _)) => "a float",
            Some(Token::Scalar(Marker::True | Marker::False, _)) => "a boolean",
            Some(Token::Scalar(Marker::Null, _)) | None => "null",
            Some(Token::Scalar(..)) => "an integer",
        }
    }
}

/// Explains the `error` from decoding `body`.
pub(super) fn undecodable<T: DeserializeOwned>(body: &[u8], error: &str) -> String {
    // Only a deserializer with a reader reveals how far it has come.
    let (mut rest, mut is_too_deep) = (body, false);
    let again = caught(|| {
        let mut from = rmp_serde::Deserializer::new(&mut rest).with_human_readable();
        from.set_max_depth(MAX_DEPTH);
        T::deserialize(&mut from).map(drop).map_err(|error| {
            is_too_deep = matches!(error, rmp_serde::decode::Error::DepthLimitExceeded);
            printable(&error.to_string())
        })
    });
    // A type that borrows strings fails earlier with a reader, and then the position says nothing.
    let is_same = again.is_err_and(|again| again == error);
    let read = if is_same { body.len() - rest.len() } else { 0 };
    let (mut path, mut at) = (Path::default(), Reader::new(body, &[]));
    while let Some(part) = at.parts().into_iter().flatten().find(|it| it.end >= read) {
        if read <= part.value.cursor.at - part.key.map_or(0, <[u8]>::len) {
            break;
        }
        path.push(&part);
        at = part.value;
    }
    let mut reason = without_values(if is_too_deep { TOO_DEEP } else { error });
    // A custom message can contain the value without quotes.
    if let Some(Token::Text(text @ [_, _, _, _, ..])) = at.cursor.next()
        && read == at.cursor.at
        && !reason.contains("field `")
    {
        reason = reason.replace(&printable(&String::from_utf8_lossy(text)), "(omitted)");
    }
    format!("the value at `{path}`, or one around it, cannot be decoded again: {reason}")
}

/// Explains how `decoded` differs from the value that `draft` was made from.
pub(super) fn change<T: Serialize>(draft: &Draft, decoded: &T) -> String {
    let (bytes, notes) = match writer::with_notes(decoded) {
        Ok(again) => again,
        Err(error) => return format!("after it was decoded again, {error}"),
    };
    let mut path = Path::default();
    let before = Reader::new(&draft.body, &draft.notes.entries);
    let reason = difference(before, Reader::new(&bytes, &notes.entries), &mut path);
    format!("the value at `{path}` changes when it is decoded again: {reason}")
}

/// The parts that have no equal among `others`.
fn unmatched<'p, 'a>(parts: &'p [Part<'a>], others: &[Part<'_>]) -> Vec<&'p Part<'a>> {
    let mut counts = BTreeMap::<u64, isize>::new();
    for other in others {
        *counts.entry(other.summary).or_default() += 1;
    }
    let is_unmatched = |part: &&Part<'_>| {
        let count = counts.entry(part.summary).or_default();
        *count -= 1;
        *count < 0
    };
    parts.iter().filter(is_unmatched).collect()
}

fn difference<'a>(mut before: Reader<'a>, mut after: Reader<'a>, path: &mut Path) -> String {
    while let (Some(old), Some(new)) = (before.parts(), after.parts())
        && before.type_name() == after.type_name()
    {
        let (lost, gained) = (unmatched(&old, &new), unmatched(&new, &old));
        let Some(part) = lost.first() else {
            let Some(part) = gained.first() else { break };
            path.push(part);
            return "it is missing at first, but is present after decoding".to_owned();
        };
        path.push(part);
        if part.key.is_some() && old.iter().filter(|it| it.key == part.key).count() > 1 {
            return "its key occurs twice, as when a flattened map has a key that is also a field"
                .to_owned();
        }
        // The elements of a hash set change places, so an element that is the only one to differ is the counterpart at any index.
        let is_counterpart = |it: &&&Part<'_>| match part.key {
            Some(_) => it.key == part.key,
            None => it.index == part.index || lost.len() == 1,
        };
        let Some(counterpart) = gained.iter().find(is_counterpart) else {
            return "it is lost, as when an untagged enum is read as an earlier variant, or `Deserialize` drops or renames it".to_owned();
        };
        (before, after) = (part.value, counterpart.value);
    }
    let bytes = |it: Reader<'a>| Reader { notes: &[], ..it }.summary();
    let (was, is) = (before.type_name(), after.type_name());
    if was != is {
        format!("it is written as {was}, but comes back as {is}")
    } else if bytes(before) != bytes(after) {
        "it comes back with another value, as with `skip_deserializing` or a `Deserialize` that normalizes it".to_owned()
    } else if was == "null" {
        "`Some` of a null value, such as `Some(None)` or `Some(Value::Null)`, comes back as `None`"
            .to_owned()
    } else {
        "it or a part of it comes back as another type or variant, as with `Some(None)` or an untagged enum whose earlier variant also fits".to_owned()
    }
}

#[cfg(test)]
mod tests;

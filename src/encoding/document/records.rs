//! Walks encoded `MessagePack` without building a tree of it, which would take ten times the memory of a large state.

use std::ops::Range;

use rmp::Marker;

use super::notes::Names;
use crate::encoding::digest::pair;
use crate::encoding::pass::TOO_DEEP;

/// How deeply values can be nested.
pub(super) const MAX_DEPTH: usize = 256;

/// A map with more entries than this is data, and not a struct.
const MAX_FIELDS: usize = 1_024;

pub(super) const MALFORMED: &str = "the data is truncated, damaged or nested too deeply";

/// An entry of a *record*: a map whose keys are all strings, so that it can be a struct.
#[derive(Clone, Debug)]
pub(super) struct Field<'a> {
    pub(super) name: &'a [u8],
    /// Some struct in the document has a field with this name.
    pub(super) is_declared: bool,
    pub(super) key: Range<usize>,
    pub(super) value: &'a [u8],
    /// The hashes of the name, of the nearest declared name above the record, and of all names in the record in any order.
    pub(super) hash: u64,
    pub(super) parent: u64,
    pub(super) siblings: u64,
    /// How many maps and how many entries begin before this field's own, which locates its [`Notes`](super::notes::Notes).
    pub(super) map: usize,
    pub(super) entry: usize,
}

impl Field<'_> {
    /// Stands for the field in all records with the same names. Documents store it, so it must never change.
    pub(super) fn id(&self) -> u64 {
        pair(self.siblings, self.hash)
    }

    /// Stands for one field of one type, wherever that occurs, and whichever other fields the type has.
    pub(super) fn place(&self) -> u64 {
        pair(self.parent, self.hash)
    }

    pub(super) fn value_range(&self) -> Range<usize> {
        self.key.end..self.key.end + self.value.len()
    }

    /// A hash that stands for the value. All arrays and maps with content get the same one, because their own fields may have changed.
    pub(super) fn shallow_hash(&self) -> u64 {
        match Cursor::new(self.value).next() {
            Some(Token::Array(1..) | Token::Map(1..)) => 1,
            _ => hash(self.value),
        }
    }
}

pub(super) enum Token<'a> {
    Array(usize),
    Map(usize),
    Text(&'a [u8]),
    /// Any other value, with its marker.
    Scalar(u8, &'a [u8]),
}

#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) at: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    #[inline]
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.at..)?.get(..len)?;
        self.at += len;
        Some(taken)
    }

    /// Reads a length of `width` bytes.
    #[inline]
    fn len(&mut self, width: usize) -> Option<usize> {
        let bytes = self.take(width)?.iter();
        Some(bytes.fold(0, |len, byte| len << 8 | usize::from(*byte)))
    }

    /// Names the type of the next value for a message.
    pub(super) fn type_name(mut self) -> &'static str {
        match self.next() {
            Some(Token::Array(_)) => "a list",
            Some(Token::Map(_)) => "a struct or a map",
            Some(Token::Text(_)) => "a string",
            Some(Token::Scalar(marker, _)) => match Marker::from_u8(marker) {
                Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => "bytes",
                Marker::F32 | Marker::F64 => "a float",
                Marker::True | Marker::False => "a boolean",
                Marker::Null => "null",
                _ => "an integer",
            },
            None => "null",
        }
    }

    /// The next value, if it is a string.
    #[inline]
    pub(super) fn peek_text(mut self) -> Option<&'a [u8]> {
        match self.next()? {
            Token::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Reads the markers of the `MessagePack` specification as bytes, because the conversions of [`Marker`] cost a call each.
    #[inline(always)]
    pub(super) fn next(&mut self) -> Option<Token<'a>> {
        let marker = *self.bytes.get(self.at)?;
        self.at += 1;
        let len = match marker {
            // Two thirds of all tokens in typical records.
            0xa0..=0xbf => return self.take((marker & 31).into()).map(Token::Text),
            0x00..=0x7f | 0xc0 | 0xc2 | 0xc3 | 0xe0..=0xff => 0,
            0x80..=0x8f => return Some(Token::Map((marker & 15).into())),
            0x90..=0x9f => return Some(Token::Array((marker & 15).into())),
            // Floats and integers.
            0xca..=0xd3 => 1 << (marker & 3),
            _ => return self.rare(marker),
        };
        self.take(len).map(|it| Token::Scalar(marker, it))
    }

    #[inline]
    fn rare(&mut self, marker: u8) -> Option<Token<'a>> {
        let len = match marker {
            // Binary data, and extensions with and without a length, which begin with their type.
            0xc4..=0xc6 => self.len(1 << (marker - 0xc4))?,
            0xc7..=0xc9 => self.len(1 << (marker - 0xc7))?.checked_add(1)?,
            0xd4..=0xd8 => 1 + (1 << (marker - 0xd4)),
            0xd9..=0xdb => {
                let len = self.len(1 << (marker - 0xd9))?;
                return self.take(len).map(Token::Text);
            }
            0xdc | 0xdd => return self.len(2 << (marker & 1)).map(Token::Array),
            0xde | 0xdf => return self.len(2 << (marker & 1)).map(Token::Map),
            _ => return None,
        };
        self.take(len).map(|it| Token::Scalar(marker, it))
    }
}

/// Ids and fingerprints depend on it, so it must never change.
#[inline]
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().copied().map(u64::from_be_bytes);
    let sum = words.fold(bytes.len() as u64, pair);
    if rest.is_empty() {
        return sum;
    }
    let last = match bytes.last_chunk() {
        Some(last) => u64::from_be_bytes(*last) & !(u64::MAX << (8 * rest.len())),
        None => (rest.iter()).fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    pair(sum, last)
}

/// Reads `count` values, and returns how many arrays and maps enclose their innermost part. Fails if they are more than `limit`.
pub(super) fn depth(
    cursor: &mut Cursor<'_>,
    count: usize,
    limit: usize,
) -> Result<usize, &'static str> {
    let mut deepest = 0;
    for _ in 0..count {
        let parts = match cursor.next().ok_or(MALFORMED)? {
            Token::Array(len @ 1..) => len,
            Token::Map(len @ 1..) => len.saturating_mul(2),
            _ => continue,
        };
        let limit = limit.checked_sub(1).ok_or(TOO_DEEP)?;
        deepest = deepest.max(1 + depth(cursor, parts, limit)?);
    }
    Ok(deepest)
}

/// Calls `visit` with each field in the first value of `bytes`, those of inner records first. Returns the length of that value.
pub(super) fn for_each_field<'a>(
    bytes: &'a [u8],
    names: &'a Names<'a>,
    visit: impl FnMut(&Field<'a>),
) -> Result<usize, String> {
    let mut walk = Walk {
        cursor: Cursor::new(bytes),
        names,
        fields: Vec::with_capacity(16),
        maps: 0,
        entries: 0,
        visit,
    };
    walk.value(hash(b""), 0).ok_or(MALFORMED)?;
    Ok(walk.cursor.at)
}

struct Walk<'a, F> {
    cursor: Cursor<'a>,
    names: &'a Names<'a>,
    /// The fields of the records that the cursor is in.
    fields: Vec<Field<'a>>,
    maps: usize,
    entries: usize,
    visit: F,
}

impl<'a, F: FnMut(&Field<'a>)> Walk<'a, F> {
    /// Walks one value, and returns its text if it is a string. `parent` is the hash of the nearest declared name above it.
    #[inline(always)]
    fn value(&mut self, parent: u64, depth: usize) -> Option<Option<&'a [u8]>> {
        match self.cursor.next().filter(|_| depth <= MAX_DEPTH)? {
            Token::Text(text) => return Some(Some(text)),
            Token::Scalar(..) => {}
            Token::Array(len) => self.array(len, parent, depth + 1)?,
            Token::Map(len) => self.map(len, parent, depth + 1)?,
        }
        Some(None)
    }

    fn array(&mut self, len: usize, parent: u64, depth: usize) -> Option<()> {
        (0..len).try_for_each(|_| self.value(parent, depth).map(drop))
    }

    fn map(&mut self, len: usize, parent: u64, depth: usize) -> Option<()> {
        let (first, map, mut siblings) = (self.fields.len(), self.maps, 0_u64);
        self.maps += 1;
        for _ in 0..len {
            let (start, entry) = (self.cursor.at, self.entries);
            self.entries += 1;
            let name = self.value(parent, depth)?.filter(|_| len <= MAX_FIELDS);
            let key = start..self.cursor.at;
            let declared = name.and_then(|name| self.names.get(name).copied());
            self.value(declared.map_or(parent, |(hash, _)| hash), depth)?;
            let Some(name) = name else { continue };
            let (hash, is_declared) = declared.unwrap_or_else(|| (hash(name), false));
            siblings = siblings.wrapping_add(hash);
            self.fields.push(Field {
                name,
                is_declared,
                value: self.cursor.bytes.get(key.end..self.cursor.at)?,
                key,
                hash,
                parent,
                siblings: 0,
                map,
                entry,
            });
        }
        if self.fields.len() == first + len {
            for field in self.fields.get_mut(first..)? {
                field.siblings = siblings;
                (self.visit)(field);
            }
        }
        self.fields.truncate(first);
        Some(())
    }
}

/// Replaces each of the values at `ranges`. Maps and arrays store counts rather than lengths, so the result is valid too.
pub(super) fn splice(bytes: &[u8], mut ranges: Vec<Range<usize>>, with: &[u8]) -> Vec<u8> {
    ranges.sort_unstable_by_key(|range| range.start);
    let (mut spliced, mut at) = (Vec::with_capacity(bytes.len() + with.len()), 0);
    for range in ranges {
        // A range inside the previous one has already been replaced.
        if let Some(before) = bytes.get(at..range.start) {
            spliced.extend_from_slice(before);
            spliced.extend_from_slice(with);
            at = range.end;
        }
    }
    spliced.extend_from_slice(bytes.get(at..).unwrap_or_default());
    spliced
}

/// Removes the entries of maps that begin at these offsets.
pub(super) fn remove(bytes: &[u8], mut starts: Vec<usize>) -> Result<Vec<u8>, String> {
    starts.sort_unstable();
    let (mut cursor, mut kept) = (Cursor::new(bytes), Vec::with_capacity(bytes.len()));
    copy(&mut cursor, &starts, &mut kept, 0).ok_or(MALFORMED)?;
    kept.extend_from_slice(bytes.get(cursor.at..).unwrap_or_default());
    Ok(kept)
}

/// Copies one value without the entries at `starts`.
fn copy(from: &mut Cursor<'_>, starts: &[usize], to: &mut Vec<u8>, depth: usize) -> Option<()> {
    let (start, header) = (from.at, to.len());
    let token = from.next().filter(|_| depth <= MAX_DEPTH)?;
    to.extend_from_slice(from.bytes.get(start..from.at)?);
    let header = header..to.len();
    match token {
        Token::Text(_) | Token::Scalar(..) => Some(()),
        Token::Array(len) => (0..len).try_for_each(|_| copy(from, starts, to, depth + 1)),
        Token::Map(len) => (0..len).try_for_each(|_| {
            let (is_removed, before) = (starts.binary_search(&from.at).is_ok(), to.len());
            (0..2).try_for_each(|_| copy(from, starts, to, depth + 1))?;
            if is_removed {
                to.truncate(before);
                // Each form of a header ends with the count, in big-endian order.
                for byte in to.get_mut(header.clone())?.iter_mut().rev() {
                    *byte = byte.wrapping_sub(1);
                    if *byte != u8::MAX {
                        break;
                    }
                }
            }
            Some(())
        }),
    }
}

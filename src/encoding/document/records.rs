//! Walks encoded `MessagePack` without building a tree of it, which would take ten times the memory of a large state.

use std::ops::Range;

use rmp::Marker;

use super::notes::{Names, Role};
use crate::encoding::digest::pair;

/// How deeply values can be nested.
pub(super) const MAX_DEPTH: usize = 256;

/// A map with more entries than this is data, and not a struct.
const MAX_FIELDS: usize = 1_024;

const MALFORMED: &str = "the data is truncated, damaged or nested too deeply";

/// An entry of a *record*: a map whose keys are all strings, so that it can be a struct.
#[derive(Clone, Debug)]
pub(super) struct Field<'a> {
    pub(super) name: &'a [u8],
    /// Some struct in the document has a field with this name.
    pub(super) is_declared: bool,
    pub(super) key: Range<usize>,
    pub(super) value: Range<usize>,
    /// A hash of the name and of all names in the record, regardless of their order. Documents store it, so it must never change.
    pub(super) id: u64,
    /// A hash of the name and of the nearest declared name above the record. It stands for one field of one type, wherever that occurs.
    pub(super) place: u64,
    /// How many maps and how many entries begin before this field's own, which locates its [`Notes`](super::notes::Notes).
    pub(super) map: usize,
    pub(super) entry: usize,
}

impl Field<'_> {
    /// A hash that stands for the value. All arrays and maps with content get the same one, because their own fields may have changed.
    pub(super) fn mark(&self, bytes: &[u8]) -> u64 {
        let bytes = bytes.get(self.value.clone()).unwrap_or_default();
        match (Cursor { bytes, at: 0 }).next() {
            Some(Token::Array(1..) | Token::Map(1..)) => 1,
            _ => hash(bytes),
        }
    }
}

pub(super) enum Token<'a> {
    Array(usize),
    Map(usize),
    Text(&'a [u8]),
    /// Any other value, with its marker.
    Scalar(Marker, &'a [u8]),
}

#[derive(Clone, Copy)]
pub(super) struct Cursor<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) at: usize,
}

impl<'a> Cursor<'a> {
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

    #[inline]
    pub(super) fn next(&mut self) -> Option<Token<'a>> {
        let marker = Marker::from_u8(*self.take(1)?.first()?);
        let len = match marker {
            Marker::FixArray(len) => return Some(Token::Array(len.into())),
            Marker::Array16 => return self.len(2).map(Token::Array),
            Marker::Array32 => return self.len(4).map(Token::Array),
            Marker::FixMap(len) => return Some(Token::Map(len.into())),
            Marker::Map16 => return self.len(2).map(Token::Map),
            Marker::Map32 => return self.len(4).map(Token::Map),
            Marker::Reserved => return None,
            Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => {
                0
            }
            Marker::U8 | Marker::I8 => 1,
            Marker::U16 | Marker::I16 | Marker::FixExt1 => 2,
            Marker::FixExt2 => 3,
            Marker::U32 | Marker::I32 | Marker::F32 => 4,
            Marker::FixExt4 => 5,
            Marker::U64 | Marker::I64 | Marker::F64 => 8,
            Marker::FixExt8 => 9,
            Marker::FixExt16 => 17,
            Marker::FixStr(len) => len.into(),
            Marker::Str8 | Marker::Bin8 => self.len(1)?,
            Marker::Str16 | Marker::Bin16 => self.len(2)?,
            Marker::Str32 | Marker::Bin32 => self.len(4)?,
            Marker::Ext8 => self.len(1)?.checked_add(1)?,
            Marker::Ext16 => self.len(2)?.checked_add(1)?,
            Marker::Ext32 => self.len(4)?.checked_add(1)?,
        };
        let content = self.take(len)?;
        Some(match marker {
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                Token::Text(content)
            }
            _ => Token::Scalar(marker, content),
        })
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
    let last = (rest.iter()).fold(0, |word, byte| word << 8 | u64::from(*byte));
    pair(sum, last)
}

/// How many arrays and maps enclose the innermost part of the first value. Counting stops at damaged data, and above [`MAX_DEPTH`].
pub(super) fn depth(bytes: &[u8]) -> usize {
    // The number of values that are still to come in the current container, and in each one around it.
    let (mut left, mut outer) = (1_usize, Vec::new());
    let (mut cursor, mut deepest) = (Cursor { bytes, at: 0 }, 0);
    while let Some(token) = cursor.next().filter(|_| deepest <= MAX_DEPTH) {
        left -= 1;
        let parts = match token {
            Token::Array(len) => len,
            Token::Map(len) => len.saturating_mul(2),
            Token::Text(_) | Token::Scalar(..) => 0,
        };
        if parts > 0 {
            outer.push(std::mem::replace(&mut left, parts));
            deepest = deepest.max(outer.len());
        }
        while left == 0 {
            let Some(next) = outer.pop() else {
                return deepest;
            };
            left = next;
        }
    }
    deepest
}

/// Calls `visit` with the fields of each record in the first value of `bytes`, inner records first. Returns the length of that value.
pub(super) fn for_each_record<'a>(
    bytes: &'a [u8],
    names: &Names,
    visit: impl FnMut(&[Field<'a>]),
) -> Result<usize, String> {
    let mut walk = Walk {
        cursor: Cursor { bytes, at: 0 },
        names,
        fields: Vec::new(),
        maps: 0,
        entries: 0,
        visit,
    };
    walk.value(hash(b""), 0).ok_or(MALFORMED)?;
    Ok(walk.cursor.at)
}

struct Walk<'a, 'n, F> {
    cursor: Cursor<'a>,
    names: &'n Names,
    /// The fields of the records that the cursor is in.
    fields: Vec<Field<'a>>,
    maps: usize,
    entries: usize,
    visit: F,
}

impl<'a, F: FnMut(&[Field<'a>])> Walk<'a, '_, F> {
    /// Walks one value, and returns its text if it is a string. `parent` is the hash of the nearest declared name above it.
    #[inline]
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
        let (first, map) = (self.fields.len(), self.maps);
        self.maps += 1;
        for _ in 0..len {
            let (start, entry) = (self.cursor.at, self.entries);
            self.entries += 1;
            let name = self.value(parent, depth)?.filter(|_| len <= MAX_FIELDS);
            let middle = self.cursor.at;
            let id = name.map_or(0, hash);
            let role = name.and_then(|name| self.names.role(id, name));
            self.value(role.map_or(parent, |_| id), depth)?;
            self.fields.extend(name.map(|name| Field {
                name,
                key: start..middle,
                value: middle..self.cursor.at,
                is_declared: role == Some(Role::Field),
                id,
                place: 0,
                map,
                entry,
            }));
        }
        let fields = self.fields.get_mut(first..)?;
        if fields.len() == len {
            let shape = fields.iter().fold(0, |sum, it| it.id.wrapping_add(sum));
            for field in &mut *fields {
                (field.id, field.place) = (pair(shape, field.id), pair(parent, field.id));
            }
            (self.visit)(fields);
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

/// A digest that ignores the order of elements and entries, and the declared fields that are empty. All releases must compute the same one.
pub(super) fn fingerprint(bytes: &[u8], names: &Names) -> Result<u64, String> {
    Ok(digest(&mut Cursor { bytes, at: 0 }, names, 0)
        .ok_or(MALFORMED)?
        .0)
}

/// The digest of one value, which is 0 if the value is empty, and whether the value is the name of a field.
fn digest(cursor: &mut Cursor<'_>, names: &Names, depth: usize) -> Option<(u64, bool)> {
    let token = cursor.next().filter(|_| depth <= MAX_DEPTH)?;
    let mut next = || digest(cursor, names, depth + 1);
    let sum = match token {
        Token::Text(text) => {
            let hash = hash(text);
            return Some((hash, names.role(hash, text) == Some(Role::Field)));
        }
        Token::Scalar(Marker::Null | Marker::False | Marker::FixPos(0), _) => 0,
        Token::Scalar(Marker::F32 | Marker::F64, bits) => float_digest(bits),
        Token::Scalar(marker, content) => pair(marker.to_u8().into(), hash(content)),
        Token::Array(len) => {
            (0..len).try_fold(0, |sum, _| Some(pair(1, next()?.0).wrapping_add(sum)))?
        }
        Token::Map(len) => {
            let (mut filled, mut empty, mut is_struct) = (0_u64, 0_u64, true);
            for _ in 0..len {
                let ((key, is_field), (value, _)) = (next()?, next()?);
                let sum = if value == 0 { &mut empty } else { &mut filled };
                *sum = sum.wrapping_add(pair(key, value));
                is_struct &= is_field;
            }
            filled.wrapping_add(if is_struct { 0 } else { empty })
        }
    };
    Some((sum, false))
}

fn float_digest(bits: &[u8]) -> u64 {
    let single = bits.try_into().map(|bits| f32::from_be_bytes(bits).into());
    match single.or_else(|_| bits.try_into().map(f64::from_be_bytes)) {
        // The bits of a NaN depend on the processor.
        Ok(number) if !number.is_nan() => number.to_bits(),
        _ => u64::MAX,
    }
}

//! Encodes a value exactly as `rmp_serde` does, with named fields. It also limits the nesting, reports the path to an error, and takes
//! [`Notes`] in the same pass.

mod serializer;

use std::any::type_name;
use std::fmt;
use std::ops::Range;

use rmp::encode::{write_array_len, write_map_len};
use serde::ser::{self, Serialize, Serializer};

use super::explain::{self, Path};
use super::notes::{IS_FIELD, IS_UNORDERED, Notes, Recorder, Role, TYPES};
use super::records::{MAX_DEPTH, hash};
use crate::encoding::digest::MAX_LEVELS;

/// Encodes a value without checking that it can be decoded.
pub(crate) fn to_bytes<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
    write(value, None, MAX_LEVELS)
}

pub(super) fn with_notes<T: Serialize>(value: &T) -> Result<(Vec<u8>, Notes), String> {
    let mut recorder = Recorder::new();
    let bytes = write(value, Some(&mut recorder), MAX_LEVELS)?;
    Ok((bytes, recorder.notes))
}

/// Encodes a value that has just been decoded, so the stack has room for it. Release 0.1.4 stores values with more than [`MAX_LEVELS`]
/// options and newtypes, and a node that refused one would stop.
pub(super) fn again<T: Serialize>(
    value: &T,
    recorder: Option<&mut Recorder>,
) -> Result<Vec<u8>, String> {
    write(value, recorder, usize::MAX)
}

fn write<T: Serialize>(
    value: &T,
    recorder: Option<&mut Recorder>,
    max_levels: usize,
) -> Result<Vec<u8>, String> {
    let mut writer = Writer {
        bytes: Vec::with_capacity(128),
        recorder,
        max_levels,
        ..Writer::default()
    };
    writer.value(value).map_err(|error| error.to_string())?;
    Ok(writer.bytes)
}

#[derive(Debug)]
struct Error(Box<(Path, String)>);

type Written = Result<(), Error>;

impl ser::Error for Error {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        let reason = explain::without_values(&reason.to_string());
        Self(Box::new((Path::default(), reason)))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, reason) = &*self.0;
        write!(f, "the value at `{path}` cannot be encoded: {reason}")
    }
}

impl std::error::Error for Error {}

impl Error {
    #[cold]
    fn inside(mut self, key: Option<&[u8]>, index: usize) -> Self {
        self.0.0.prepend(key, index);
        self
    }
}

#[derive(Default)]
struct Writer<'r> {
    bytes: Vec<u8>,
    recorder: Option<&'r mut Recorder>,
    /// The number of open arrays and maps.
    depth: usize,
    /// The number of open values, including each `Some` and each newtype.
    levels: usize,
    max_levels: usize,
    /// The Rust type of the value that began last.
    rust_type: &'static str,
    /// The running sum behind [`TYPES`].
    types: u16,
    /// The number of finished collections whose order can mean something.
    ordered: usize,
}

/// An entry of a map whose value has not ended yet.
#[derive(Default)]
struct Entry {
    index: usize,
    key: Range<usize>,
    is_field: bool,
    /// The writer's counters before the entry.
    types: u16,
    ordered: usize,
}

/// Derived code passes names and tags as `str`, which is unsized. A collection can hold only sized keys and values.
const fn is_literal<T: ?Sized>() -> bool {
    size_of::<&T>() > size_of::<usize>()
}

impl<'r> Writer<'r> {
    #[inline]
    fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        if self.depth > MAX_DEPTH || self.levels > self.max_levels {
            return Err(ser::Error::custom(explain::TOO_DEEP));
        }
        self.rust_type = type_name::<T>();
        self.levels += 1;
        value.serialize(&mut *self)?;
        self.levels -= 1;
        Ok(())
    }

    #[inline]
    fn plain(&mut self) -> rmp_serde::Serializer<&mut Vec<u8>> {
        rmp_serde::Serializer::new(&mut self.bytes)
    }

    /// Adds the name of a type to the checksum of the open entries.
    #[inline]
    fn saw(&mut self, name: &'static str) {
        if let Some(recorder) = &mut self.recorder {
            let hash = recorder.name(name, Role::Unwritten);
            self.types = self.types.wrapping_add(hash as u16);
        }
    }

    #[inline]
    fn begin_entry(&mut self, is_field: bool) -> Entry {
        let mut index = 0;
        if let Some(recorder) = &mut self.recorder {
            index = recorder.notes.entries.len();
            recorder.notes.entries.push(0);
        }
        Entry {
            index,
            key: self.bytes.len()..self.bytes.len(),
            is_field,
            types: self.types,
            ordered: self.ordered,
        }
    }

    #[inline]
    fn end_entry(&mut self, entry: &Entry) {
        let notes = self.recorder.as_mut().map(|it| &mut it.notes);
        if let Some(note) = notes.and_then(|it| it.entries.get_mut(entry.index)) {
            *note = self.types.wrapping_sub(entry.types) & TYPES
                | if entry.is_field { IS_FIELD } else { 0 }
                | if self.ordered == entry.ordered {
                    IS_UNORDERED
                } else {
                    0
                };
        }
    }

    /// Begins the map with one entry that encloses the content of a variant.
    fn begin_variant(&mut self, variant: &'static str) -> Result<Entry, Error> {
        if let Some(recorder) = &mut self.recorder {
            recorder.notes.kinds.push(0);
            recorder.name(variant, Role::Variant);
        }
        header(&mut self.bytes, true, 1)?;
        self.depth += 1;
        let mut entry = self.begin_entry(false);
        (self.plain().serialize_str(variant)).map_err(ser::Error::custom)?;
        entry.key.end = self.bytes.len();
        Ok(entry)
    }

    fn end_variant(&mut self, variant: &Entry) {
        self.end_entry(variant);
        self.depth -= 1;
    }

    #[inline]
    fn begin(
        &mut self,
        name: &'static str,
        is_map: bool,
        len: Option<usize>,
    ) -> Result<Parts<'_, 'r>, Error> {
        self.saw(name);
        let mut map = 0;
        if let Some(recorder) = self.recorder.as_mut().filter(|_| is_map) {
            let [name, rust_type] =
                [name, self.rust_type].map(|it| recorder.name(it, Role::Unwritten));
            map = recorder.notes.kinds.len();
            recorder
                .notes
                .kinds
                .push((name ^ rust_type.rotate_left(1)) as u32);
        }
        let missing_header = len.is_none().then_some(self.bytes.len());
        if let Some(len) = len {
            header(&mut self.bytes, is_map, len)?;
        }
        self.depth += 1;
        Ok(Parts {
            to: self,
            missing_header,
            count: 0,
            map,
            has_order: true,
            entry: Entry::default(),
            variant: None,
        })
    }
}

#[inline]
fn header(to: &mut Vec<u8>, is_map: bool, len: usize) -> Written {
    let len = u32::try_from(len).map_err(ser::Error::custom)?;
    let written = if is_map {
        write_map_len(to, len)
    } else {
        write_array_len(to, len)
    };
    written.map(drop).map_err(ser::Error::custom)
}

/// An open array or map.
struct Parts<'w, 'r> {
    to: &'w mut Writer<'r>,
    /// The offset for the header, if the length is known only at the end.
    missing_header: Option<usize>,
    count: usize,
    /// The index of the map's kind in the notes.
    map: usize,
    has_order: bool,
    entry: Entry,
    variant: Option<Entry>,
}

impl Parts<'_, '_> {
    #[cold]
    fn locate(&self, error: Error, key: Option<Range<usize>>) -> Error {
        let text = |key| self.to.bytes.get(key);
        let error = error.inside(key.and_then(text), self.count);
        match &self.variant {
            Some(variant) => error.inside(text(variant.key.clone()), 0),
            None => error,
        }
    }

    #[inline]
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.to.value(value).map_err(|it| self.locate(it, None))?;
        self.count += 1;
        Ok(())
    }

    #[inline]
    fn describe(&mut self, name: &'static str, role: Role) {
        if let Some(recorder) = &mut self.to.recorder {
            let hash = recorder.name(name, role);
            recorder.describe(self.map, hash);
        }
    }

    /// Adds the name or the tag that was written from `start` on to the map's kind.
    fn describe_literal(&mut self, start: usize) {
        if let (Some(recorder), Some(text)) = (&mut self.to.recorder, self.to.bytes.get(start..)) {
            recorder.describe(self.map, hash(text));
        }
    }

    #[inline]
    fn name(&mut self, name: &'static str) -> Written {
        self.describe(name, Role::Field);
        self.entry = self.to.begin_entry(true);
        (self.to.plain().serialize_str(name)).map_err(ser::Error::custom)
    }

    #[inline]
    fn entry_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        let start = self.to.bytes.len();
        let written = self.to.value(value);
        written.map_err(|it| self.locate(it, Some(self.entry.key.start..start)))?;
        if is_literal::<T>() && self.entry.is_field {
            self.describe_literal(start);
        }
        self.to.end_entry(&self.entry);
        self.count += 1;
        Ok(())
    }

    #[inline]
    fn close(self, is_map: bool) -> Written {
        if let Some(at) = self.missing_header {
            let mut bytes = Vec::new();
            header(&mut bytes, is_map, self.count)?;
            self.to.bytes.splice(at..at, bytes);
        }
        self.to.depth -= 1;
        self.to.ordered += usize::from(self.has_order && self.count > 1);
        if let Some(variant) = &self.variant {
            self.to.end_variant(variant);
        }
        Ok(())
    }
}

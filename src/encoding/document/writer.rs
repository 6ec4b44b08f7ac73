//! Encodes a value exactly as `rmp_serde` does, with named fields. It also limits the nesting, reports the path to an error, and takes
//! [`Notes`] in the same pass.

use std::any::type_name;
use std::collections::{BTreeSet, HashMap, HashSet};

use rmp::encode::{write_array_len, write_map_len, write_str};
use serde::Serialize;
use serde::de::Error as _;
use serde::de::value::Error;

use super::Draft;
use super::difference::Path;
use super::explain::without_values;
use super::notes::{DIGEST, IS_FIELD, IS_FLATTENED, IS_UNORDERED, Notes};
use super::records::{MAX_DEPTH, hash};
use crate::encoding::digest::{Mode, fast_hash};
use crate::encoding::pass::{Form, Name, Observer, Pass, Step, TOO_DEEP};

/// A hand-written `Serialize` can make a map look like a flattened struct. Each of its keys would be tested as a field, with a decode.
const MAX_FLATTENED: usize = 64;

/// Returns only the bytes. With the notes and the digest of a [`draft`], decoding a small command takes about twice the instructions.
pub(super) fn plain<T: Serialize>(value: &T, max_levels: usize) -> Result<Vec<u8>, String> {
    let mut pass = Pass::new(Writer::<false>::default(), Mode::Fast, max_levels);
    pass.observer.bytes.reserve(128);
    let _ = pass.value(value);
    pass.observer.failure.map_or(Ok(pass.observer.bytes), Err)
}

pub(super) fn draft<T: Serialize>(
    value: &T,
    mode: Mode,
    max_levels: usize,
) -> Result<Draft, String> {
    let mut pass = Pass::new(Writer::<true>::default(), mode, max_levels);
    pass.observer.bytes.reserve(128);
    pass.observer.notes.skipped = (mode == Mode::Fast).then(BTreeSet::new);
    let mut digest = pass.value(value).ok();
    pass.observer.failure.map_or(Ok(()), Err)?;
    // A digest covers the form that is not human-readable, which the writer has not seen.
    if pass.has_two_forms.get() {
        digest = mode.digest(value);
    }
    Ok(Draft {
        body: pass.observer.bytes,
        notes: pass.observer.notes,
        mode,
        digest,
    })
}

#[derive(Default)]
struct Writer<const TAKES_NOTES: bool> {
    bytes: Vec<u8>,
    notes: Notes,
    /// The arrays and maps around the current value.
    open: Vec<Open>,
    /// The number of finished collections whose order can mean something.
    ordered: usize,
    /// The first error, even if the value's `Serialize` ignores it.
    failure: Option<String>,
}

struct Open {
    form: Form,
    /// The offset for the header, if the length is known only at the end.
    missing_header: Option<usize>,
    count: usize,
    /// Of a map: the index of its kind in the notes.
    map: usize,
    entry: Entry,
    /// The last step into a part, until that part ends.
    step: Option<Step<'static>>,
}

/// The latest entry of a map.
#[derive(Default)]
struct Entry {
    /// Its index in the notes, and the offset of its key.
    index: usize,
    start: usize,
    is_field: bool,
    key_digest: u64,
    /// The writer's counter before the entry.
    ordered: usize,
}

/// Only the name of its type tells a hash set from a list. If that fails, its order counts, so fewer fields pass for defaults.
fn is_hashed(collection: &str) -> bool {
    let standard = [type_name::<&HashSet<()>>(), type_name::<&HashMap<(), ()>>()];
    let mut generics = standard.iter().filter_map(|it| it.get(..=it.find('<')?));
    generics.any(|it| collection.starts_with(it))
}

#[inline]
fn header(to: &mut Vec<u8>, form: Form, len: usize) -> Result<(), Error> {
    let len = u32::try_from(len).map_err(Error::custom)?;
    let written = match form {
        Form::Struct | Form::Map => write_map_len(to, len),
        Form::Tuple | Form::List => write_array_len(to, len),
    };
    written.map(drop).map_err(Error::custom)
}

impl<const TAKES_NOTES: bool> Observer for Writer<TAKES_NOTES> {
    /// Serde always decodes in the human-readable form below `flatten`, `tag` and `untagged`, so only that form works everywhere.
    const IS_HUMAN_READABLE: bool = true;
    const NEEDS_DIGESTS: bool = TAKES_NOTES;

    #[inline]
    fn output(&mut self) -> Option<&mut Vec<u8>> {
        Some(&mut self.bytes)
    }

    #[inline]
    fn open(&mut self, form: Form, len: Option<usize>, types: &[Name]) -> Result<(), Error> {
        let map = self.notes.kinds.len();
        if TAKES_NOTES && matches!(form, Form::Struct | Form::Map) {
            self.notes.kinds.push(0);
            for name in types {
                self.notes.describe(map, fast_hash(name.as_bytes()));
            }
        }
        self.open.push(Open {
            form,
            missing_header: len.is_none().then_some(self.bytes.len()),
            count: 0,
            map,
            entry: Entry::default(),
            step: None,
        });
        len.map_or(Ok(()), |len| header(&mut self.bytes, form, len))
    }

    #[inline(always)]
    fn enter(&mut self, step: Step<'static>, _: Option<Name>) -> Result<(), Error> {
        if let Step::Variant(..) = step {
            // A map with one entry encloses the content of a variant.
            self.open(Form::Map, Some(1), &[])?;
        }
        let Some(open) = self.open.last_mut().filter(|_| !matches!(step, Step::Some)) else {
            return Ok(());
        };
        open.step = Some(step);
        if let Step::Key | Step::Field(_) | Step::Variant(..) = step {
            open.entry = Entry {
                index: self.notes.entries.len(),
                start: self.bytes.len(),
                is_field: matches!(step, Step::Field(_)),
                key_digest: 0,
                ordered: self.ordered,
            };
            if TAKES_NOTES {
                self.notes.entries.push(0);
            }
        }
        if let Step::Field(name) | Step::Variant(_, name) = step {
            write_str(&mut self.bytes, name).map_err(Error::custom)?;
            if TAKES_NOTES {
                self.notes
                    .declare(name, open.entry.is_field.then_some(open.map));
            }
        }
        if self.open.len() > MAX_DEPTH {
            self.fail(Error::custom(TOO_DEEP))?;
        }
        Ok(())
    }

    #[inline(always)]
    fn leave(&mut self, step: Step<'static>, digest: u64, is_literal: bool) {
        let Some(open) = self.open.last_mut().filter(|_| !matches!(step, Step::Some)) else {
            return;
        };
        let entry = &mut open.entry;
        open.step = None;
        if let Step::Key = step {
            (entry.is_field, entry.key_digest) = (is_literal, digest);
        } else {
            open.count += 1;
        }
        // The name of a flattened field, or the tag of an enum.
        if TAKES_NOTES && is_literal && entry.is_field {
            self.notes.describe(open.map, digest);
        }
        if let Step::Value | Step::Field(_) | Step::Variant(..) = step
            && let Some(note) = self.notes.entries.get_mut(entry.index)
        {
            let flag = |flag, is_set| if is_set { flag } else { 0 };
            *note = ((entry.key_digest >> 1) ^ digest) as u16 & DIGEST
                | flag(IS_FIELD, entry.is_field)
                | flag(IS_UNORDERED, self.ordered == entry.ordered);
            if matches!(step, Step::Value) && entry.is_field && open.missing_header.is_some() {
                *note |= flag(IS_FLATTENED, open.count <= MAX_FLATTENED);
            }
        }
        if let Step::Variant(..) = step {
            self.open.pop();
        }
    }

    fn skip(&mut self, field: Name) {
        if let Some(open) = self.open.last() {
            let name = hash(field.as_bytes());
            self.notes.describe(open.map, name);
            if let Some(skipped) = &mut self.notes.skipped {
                skipped.insert(name);
            }
        }
    }

    #[inline]
    fn close(&mut self, collection: Option<Name>) -> Result<(), Error> {
        let Some(open) = self.open.pop() else {
            return Ok(());
        };
        let has_order = TAKES_NOTES && open.form != Form::Struct && open.count > 1;
        if has_order && !collection.is_some_and(is_hashed) {
            self.ordered += 1;
        }
        if let Some(at) = open.missing_header {
            let mut bytes = Vec::new();
            header(&mut bytes, open.form, open.count)?;
            self.bytes.splice(at..at, bytes);
        }
        Ok(())
    }

    #[cold]
    fn fail(&mut self, error: Error) -> Result<u64, Error> {
        self.failure.get_or_insert_with(|| {
            let mut path = Path::default();
            for open in &self.open {
                let key = match open.step {
                    None => continue,
                    Some(Step::Key | Step::Element | Step::Item { .. }) => None,
                    Some(_) => self.bytes.get(open.entry.start..),
                };
                path.push(key, open.count);
            }
            let reason = without_values(&error.to_string());
            format!("the value at `{path}` cannot be encoded: {reason}")
        });
        Err(error)
    }
}

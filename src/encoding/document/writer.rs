//! Encodes a value exactly as `rmp_serde` does, with named fields. It also limits the nesting, reports the path to an error, and takes
//! [`Notes`] in the same pass.

use std::any::type_name;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::LazyLock;

use rmp::encode::{write_array_len, write_map_len, write_str};
use serde::Serialize;
use serde::de::Error as _;
use serde::de::value::Error;

use super::difference::Path;
use super::explain::without_values;
use super::notes::{DIGEST, IS_FIELD, IS_FLATTENED, IS_UNORDERED, Notes, Role};
use super::records::MAX_DEPTH;
use super::{Draft, Value};
use crate::encoding::digest::{Mode, fast_hash};
use crate::encoding::pass::{Form, Name, Observer, Pass, Step, TOO_DEEP, pack};

/// A hand-written `Serialize` can make a map look like a flattened struct. Each of its keys would be tested as a field, with a decode.
const MAX_FLATTENED: usize = 64;

/// From this number of entries on, the writer caches the declared names in as many slots.
const SLOTS: usize = 1_024;

/// The initial room for bytes and for the notes of entries. A command with one record fits, and so needs no reallocation.
const FIRST_BYTES: usize = 512;
const FIRST_ENTRIES: usize = 32;

impl<T: Serialize> Value for T {
    fn plain(&self, max_levels: usize) -> Result<Vec<u8>, String> {
        let mut pass = Pass::new(Writer::<false>::default(), Mode::Fast, max_levels);
        pass.observer.bytes.reserve(128);
        let _ = pass.value(self);
        pass.observer.check().map(|()| pass.observer.bytes)
    }

    fn draft(
        &self,
        mode: Mode,
        max_levels: usize,
        skipped: Option<BTreeSet<u64>>,
    ) -> Result<Draft, String> {
        let mut pass = Pass::new(Writer::<true>::default(), mode, max_levels);
        pass.observer.bytes.reserve(FIRST_BYTES);
        pass.observer.notes.entries.reserve(FIRST_ENTRIES);
        pass.observer.notes.skipped = skipped;
        let mut digest = pass.value(self).ok();
        pass.observer.check()?;
        // A digest covers the form that is not human-readable, which the writer has not seen.
        if pass.has_two_forms.get() {
            digest = mode.digest(self);
        }
        Ok(Draft {
            body: pass.observer.bytes,
            notes: pass.observer.notes,
            mode,
            digest,
        })
    }

    fn digest(&self, mode: Mode) -> (Option<u64>, bool) {
        mode.digest_and_forms(self)
    }
}

#[derive(Default)]
struct Writer<const TAKES_NOTES: bool> {
    bytes: Vec<u8>,
    notes: Notes,
    /// The hashes of names that the notes already have. All records of a type repeat the same ones.
    declared: Vec<u64>,
    /// The number of arrays and maps around the current value.
    depth: usize,
    /// The number of finished collections whose order can mean something.
    ordered: usize,
    /// The first error, even if the value's `Serialize` ignores it.
    failure: Option<Failure>,
}

struct Failure {
    reason: String,
    /// The steps from the failed value outwards, as far as the array or map at `depth`.
    path: Path,
    depth: usize,
}

/// An array or a map that is being written.
#[derive(Default)]
struct Open {
    form: Form,
    depth: usize,
    /// The offset for the header, if the length is known only at the end.
    missing_header: Option<usize>,
    count: usize,
    /// Of a map: the index of its kind in the notes, and that kind so far.
    map: usize,
    kind: u32,
    entry: Entry,
}

/// Without optimization, a derived `serialize` keeps several copies of this on the stack for each variant of its enum. Unless it is
/// small, a recursive enum overflows the stack before it reaches the limit of nesting.
#[cfg(debug_assertions)]
type Held = Box<Open>;
#[cfg(not(debug_assertions))]
type Held = Open;

impl Open {
    #[inline(always)]
    fn hold(self) -> Held {
        cfg_select! {
            debug_assertions => Box::new(self),
            _ => self,
        }
    }

    /// Adds the hash of a name or a tag to the kind.
    #[inline]
    fn describe(&mut self, hash: u64) {
        self.kind = self.kind.wrapping_mul(31).wrapping_add(hash as u32);
    }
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
    static GENERICS: LazyLock<[Option<Name>; 2]> = LazyLock::new(|| {
        let standard = [type_name::<&HashSet<()>>(), type_name::<&HashMap<(), ()>>()];
        standard.map(|it| it.get(..=it.find('<')?))
    });
    (GENERICS.iter().flatten()).any(|it| collection.starts_with(it))
}

#[inline]
fn header(to: &mut Vec<u8>, form: Form, len: usize) -> Result<(), Error> {
    let is_map = matches!(form, Form::Struct | Form::Map);
    if len >= 16 {
        return long_header(to, is_map, len);
    }
    to.push(len as u8 | if is_map { 0x80 } else { 0x90 });
    Ok(())
}

fn long_header(to: &mut Vec<u8>, is_map: bool, len: usize) -> Result<(), Error> {
    let write = if is_map {
        write_map_len
    } else {
        write_array_len
    };
    let len = u32::try_from(len).map_err(Error::custom)?;
    write(to, len).map(drop).map_err(Error::custom)
}

fn insert_header(to: &mut Vec<u8>, at: usize, form: Form, len: usize) -> Result<(), Error> {
    let end = to.len();
    header(to, form, len)?;
    let header_len = to.len() - end;
    to.get_mut(at..)
        .unwrap_or_default()
        .rotate_right(header_len);
    Ok(())
}

impl<const TAKES_NOTES: bool> Writer<TAKES_NOTES> {
    fn check(&mut self) -> Result<(), String> {
        let Some(Failure { reason, path, .. }) = &mut self.failure else {
            return Ok(());
        };
        path.reverse();
        Err(format!("the value at `{path}` cannot be encoded: {reason}"))
    }

    /// Adds a step to the path of the failure. A `Serialize` that ignores the error continues with further parts, which do not count.
    #[cold]
    fn unwind(&mut self, depth: usize, key_start: Option<usize>, index: usize) {
        if let Some(failure) = self.failure.as_mut().filter(|it| it.depth > depth) {
            let key = key_start.and_then(|at| self.bytes.get(at..));
            failure.path.push(key, index);
            failure.depth = depth;
        }
    }

    #[inline]
    fn begin(&mut self, form: Form, len: Option<usize>) -> Result<Open, Error> {
        self.depth += 1;
        let open = Open {
            form,
            depth: self.depth,
            missing_header: len.is_none().then_some(self.bytes.len()),
            map: self.notes.kinds.len(),
            ..Open::default()
        };
        if TAKES_NOTES && matches!(form, Form::Struct | Form::Map) {
            self.notes.kinds.push(0);
        }
        len.map_or(Ok(()), |len| header(&mut self.bytes, form, len))?;
        Ok(open)
    }

    /// Adds a name to the notes. `hash` is its [`fast_hash`].
    #[inline]
    fn note_name(&mut self, name: Name, hash: u64, role: Role) {
        let hash = hash.rotate_left(role as u32);
        if self.declared.get(hash as usize % SLOTS) != Some(&hash) {
            self.note_new_name(name, hash, role);
        }
    }

    #[inline(never)]
    fn note_new_name(&mut self, name: Name, hash: u64, role: Role) {
        self.notes.declare(name, role);
        if self.notes.entries.len() >= SLOTS {
            self.declared.resize(SLOTS, 0);
        }
        if let Some(slot) = self.declared.get_mut(hash as usize % SLOTS) {
            *slot = hash;
        }
    }
}

impl<const TAKES_NOTES: bool> Observer for Writer<TAKES_NOTES> {
    /// Serde always decodes in the human-readable form below `flatten`, `tag` and `untagged`, so only that form works everywhere.
    const IS_HUMAN_READABLE: bool = true;
    const NEEDS_DIGESTS: bool = TAKES_NOTES;

    type Open = Held;

    #[inline]
    fn output(&mut self) -> Option<&mut Vec<u8>> {
        Some(&mut self.bytes)
    }

    #[inline(always)]
    fn open(&mut self, form: Form, len: Option<usize>, types: [Name; 2]) -> Result<Held, Error> {
        let mut open = self.begin(form, len)?.hold();
        if TAKES_NOTES && matches!(form, Form::Struct | Form::Map) {
            open.describe(fast_hash(types[0].as_bytes()));
            open.describe(fast_hash(types[1].as_bytes()));
        }
        Ok(open)
    }

    #[inline(always)]
    fn declare(&mut self, open: &mut Held, field: Name, hash: u64) {
        if TAKES_NOTES {
            open.describe(hash);
            self.note_name(field, hash, Role::Field);
        }
    }

    #[inline(always)]
    fn enter(
        &mut self,
        open: &mut Held,
        step: Step<'static>,
        _: Option<Name>,
    ) -> Result<(), Error> {
        if let Step::Variant(_, name) = step {
            // A map with one entry encloses the content of a variant.
            *open = self.begin(Form::Map, Some(1))?.hold();
            if TAKES_NOTES {
                self.note_name(name, fast_hash(name.as_bytes()), Role::Variant);
            }
        }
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
        if let Step::Field(name) | Step::Variant(_, name) = step
            && !pack::text(&mut self.bytes, name)
        {
            write_str(&mut self.bytes, name).map_err(Error::custom)?;
        }
        if open.depth > MAX_DEPTH {
            self.fail(Error::custom(TOO_DEEP))?;
        }
        Ok(())
    }

    #[inline(always)]
    fn leave(&mut self, open: &mut Held, step: Step<'static>, digest: u64, is_literal: bool) {
        if self.failure.is_some() {
            self.abandon(open, step);
        }
        match step {
            Step::Some => return,
            Step::Key => (open.entry.is_field, open.entry.key_digest) = (is_literal, digest),
            Step::Variant(..) => self.depth = open.depth - 1,
            _ => open.count += 1,
        }
        // The name of a flattened field, or the tag of an enum.
        if TAKES_NOTES && is_literal && open.entry.is_field {
            open.describe(digest);
        }
        if TAKES_NOTES
            && let Step::Value | Step::Field(_) | Step::Variant(..) = step
            && let Some(note) = self.notes.entries.get_mut(open.entry.index)
        {
            let (entry, flag) = (&open.entry, |flag, is_set| if is_set { flag } else { 0 });
            *note = ((entry.key_digest >> 1) ^ digest) as u16 & DIGEST
                | flag(IS_FIELD, entry.is_field)
                | flag(IS_UNORDERED, self.ordered == entry.ordered);
            if matches!(step, Step::Value) && entry.is_field && open.missing_header.is_some() {
                *note |= flag(IS_FLATTENED, open.count <= MAX_FLATTENED);
            }
        }
    }

    #[inline(always)]
    fn abandon(&mut self, open: &Held, step: Step<'static>) {
        let has_key = matches!(step, Step::Value | Step::Field(_) | Step::Variant(..));
        if !matches!(step, Step::Some) {
            self.unwind(open.depth, has_key.then_some(open.entry.start), open.count);
        }
    }

    #[inline]
    fn skip(&mut self, open: &mut Held, field: Name) {
        if TAKES_NOTES {
            let hash = fast_hash(field.as_bytes());
            open.describe(hash);
            self.note_name(field, hash, Role::Skipped);
        }
    }

    #[inline(always)]
    fn close(&mut self, open: Held, collection: Option<Name>) -> Result<(), Error> {
        let form = open.form;
        self.depth = open.depth - 1;
        if TAKES_NOTES
            && let Form::Struct | Form::Map = form
            && let Some(kind) = self.notes.kinds.get_mut(open.map)
        {
            *kind = open.kind;
        }
        let has_order = TAKES_NOTES && form != Form::Struct && open.count > 1;
        if has_order && !collection.is_some_and(is_hashed) {
            self.ordered += 1;
        }
        match open.missing_header {
            Some(at) => insert_header(&mut self.bytes, at, form, open.count),
            None => Ok(()),
        }
    }

    #[cold]
    fn fail(&mut self, error: Error) -> Result<u64, Error> {
        self.failure.get_or_insert_with(|| Failure {
            reason: without_values(&error.to_string()),
            path: Path::default(),
            depth: usize::MAX,
        });
        Err(error)
    }
}

//! The module's only serde `Serializer`. It computes a [digest](super::digest) of a value, and shows the value's parts to an
//! [`Observer`] on the way, so that one pass can also encode the value or record its shape.

pub(super) mod pack;

use std::any::type_name;
use std::cell::Cell;

use serde::de::value::Error;
use serde::{Deserialize, Serialize, Serializer, ser};

use super::digest::{Mode, fast_hash, fast_pair, pair};
use super::mix;
use Content::{Empty, Other, Signed, Unsigned};

pub(super) const TOO_DEEP: &str =
    "it is nested too deeply: the limit is 255 levels of structs, enums and collections";

pub(super) type Name = &'static str;

/// The way from a value to one of its parts. Snapshots store this type and the next, so never reorder their fields or variants.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Step<'a> {
    Some,
    Element,
    Key,
    Value,
    Item { index: usize, len: usize },
    Field(&'a str),
    Variant(u32, &'a str),
}

/// The postcard encoding of a value. If the values at a node of a shape differ, the highest variant counts.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Content {
    /// The value takes no bytes, so its position does not matter.
    #[default]
    Empty,
    /// Includes the integer 0, which is encoded alike with and without a sign.
    Other,
    Unsigned,
    Signed,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Form {
    #[default]
    Tuple,
    Struct,
    List,
    Map,
}

/// Sees the parts of a value in order. After an error, it may miss the `leave` and `close` of the values around the error.
pub(super) trait Observer {
    const IS_HUMAN_READABLE: bool = false;
    /// Otherwise the digests mean nothing, and cost almost nothing.
    const NEEDS_DIGESTS: bool = true;
    /// The digests are those that all releases compute.
    const IS_STABLE: bool = false;

    /// Its state for one value with parts. The caller keeps that on the stack, where the compiler can leave it in registers.
    type Open: Default;

    /// Where to write the values without parts, as `MessagePack`.
    fn output(&mut self) -> Option<&mut Vec<u8>> {
        None
    }

    /// A value without parts. A unit variant has a step.
    fn scalar(&mut self, _: Content, _: Option<Step<'static>>) {}

    /// A value with parts begins. `types` are the names of its type in serde and in Rust.
    fn open(
        &mut self,
        _: Form,
        _len: Option<usize>,
        _types: [Name; 2],
    ) -> Result<Self::Open, Error> {
        Ok(Self::Open::default())
    }

    /// A part begins. The content of a tuple variant or a struct variant has no Rust type. `Some` and a variant get a new state.
    fn enter(
        &mut self,
        _: &mut Self::Open,
        _: Step<'static>,
        _rust_type: Option<Name>,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// A field of a struct begins. This call comes before `enter`, and has the [`fast_hash`] of the name if the digests are needed.
    fn declare(&mut self, _: &mut Self::Open, _field: Name, _hash: u64) {}

    /// A part ends. `is_literal` if it was passed as an unsized type, as derived code passes names and tags, and no collection can.
    fn leave(&mut self, _: &mut Self::Open, _: Step<'static>, _digest: u64, _is_literal: bool) {}

    /// A part has failed, so it gets no `leave`.
    fn abandon(&mut self, _: &Self::Open, _: Step<'static>) {}

    /// A field that `skip_serializing_if` has omitted.
    fn skip(&mut self, _: &mut Self::Open, _field: Name) {}

    /// A value with parts ends. A collection has a Rust type, if serde reveals it.
    fn close(&mut self, _: Self::Open, _collection: Option<Name>) -> Result<(), Error> {
        Ok(())
    }

    /// The current value has failed. Returns the digest to continue with, or an error to stop.
    fn fail(&mut self, error: Error) -> Result<u64, Error> {
        Err(error)
    }
}

pub(super) struct Pass<O> {
    pub(super) observer: O,
    /// All ones in the strict mode, in which the hashes of names count, and 0 otherwise.
    name_mask: u64,
    /// The number of open values, including each `Some` and each newtype.
    levels: usize,
    max_levels: usize,
    /// The Rust type of the value that began last.
    rust_type: Name,
    pub(super) is_too_deep: bool,
    /// The value has asked whether the format is human-readable, so it may have a second form, which this pass has not seen.
    pub(super) has_two_forms: Cell<bool>,
}

impl<O: Observer> Pass<O> {
    pub(super) fn new(observer: O, mode: Mode, max_levels: usize) -> Self {
        Self {
            observer,
            name_mask: if mode == Mode::Strict { u64::MAX } else { 0 },
            levels: 0,
            max_levels,
            rust_type: "",
            is_too_deep: false,
            has_two_forms: Cell::new(false),
        }
    }

    #[inline]
    fn pair(first: u64, second: u64) -> u64 {
        match O::IS_STABLE {
            true => pair(first, second),
            false => fast_pair(first, second),
        }
    }

    #[inline]
    fn hash(bytes: &[u8]) -> u64 {
        // `crc32fast` is slow for a short input, which it reads byte by byte.
        match O::IS_STABLE || bytes.len() >= 256 {
            true => long_hash(bytes),
            false => fast_hash(bytes),
        }
    }

    #[inline]
    fn name_hash(name: Name) -> u64 {
        match O::NEEDS_DIGESTS && !O::IS_STABLE {
            true => fast_hash(name.as_bytes()),
            false => 0,
        }
    }

    /// Adds the name of a type to a digest, in the strict mode.
    #[inline]
    fn named(&self, name: Name, digest: u64) -> u64 {
        digest.wrapping_add(Self::name_hash(name) & self.name_mask)
    }

    /// Returns the digest of the value.
    #[inline(always)]
    pub(super) fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<u64, Error> {
        if self.levels > self.max_levels {
            self.is_too_deep = true;
            return self.observer.fail(ser::Error::custom(TOO_DEEP));
        }
        self.rust_type = type_name::<T>();
        self.levels += 1;
        let digest = value.serialize(&mut *self);
        self.levels -= 1;
        digest.or_else(|error| self.observer.fail(error))
    }

    #[inline(always)]
    fn part<T: Serialize + ?Sized>(
        &mut self,
        open: &mut O::Open,
        step: Step<'static>,
        value: &T,
    ) -> Result<u64, Error> {
        let digest = match self.observer.enter(open, step, Some(type_name::<T>())) {
            Ok(()) => self.value(value),
            Err(error) => Err(error),
        };
        let is_literal = size_of::<&T>() > size_of::<usize>();
        match digest {
            Ok(digest) => self.observer.leave(open, step, digest, is_literal),
            Err(_) => self.observer.abandon(open, step),
        }
        digest
    }

    #[inline(always)]
    fn open(
        &mut self,
        form: Form,
        name: Name,
        len: Option<usize>,
        variant: Option<(u32, Name)>,
    ) -> Result<Parts<'_, O>, Error> {
        let sum = self.named(name, variant.map_or(0, |it| it.0.into()));
        let mut variant =
            variant.map(|(index, name)| (Step::Variant(index, name), O::Open::default()));
        if let Some((step, open)) = &mut variant
            && let Err(error) = self.observer.enter(open, *step, None)
        {
            self.observer.abandon(open, *step);
            return Err(error);
        }
        Ok(Parts {
            open: self.observer.open(form, len, [name, self.rust_type])?,
            pass: self,
            variant,
            items: (0, len.unwrap_or_default()),
            sum,
            key: 0,
        })
    }
}

/// Methods for values without parts. Each has the name of its type, a digest and a [`Content`]. A unit variant also has a step.
/// The brackets hold a faster way to write the value.
macro_rules! scalars {
    ($this:ident; $($method:ident($($argument:ident: $type:ty),*) $([$pack:ident($packed:expr)])? => $name:expr, $digest:expr, $content:expr $(, $step:expr)?;)*) => {$(
        #[inline]
        fn $method($this, $($argument: $type),*) -> Result<u64, Error> {
            if let Some(output) = $this.observer.output() $(&& !pack::$pack(output, $packed))? {
                rmp_serde::Serializer::new(output).$method($($argument),*).map_err(ser::Error::custom)?;
            }
            $this.observer.scalar($content, None $(.or(Some($step)))?);
            Ok(if O::NEEDS_DIGESTS { $this.named($name, $digest) } else { 0 })
        }
    )*};
}

/// Methods that begin a value with parts.
macro_rules! compounds {
    ($($method:ident($($arguments:tt)*) => $form:ident, $name:expr, $len:expr, $variant:expr;)*) => {$(
        #[inline]
        fn $method(self, $($arguments)*) -> Result<Parts<'a, O>, Error> {
            self.open(Form::$form, $name, $len, $variant)
        }
    )*};
}

fn integer(is_zero: bool, content: Content) -> Content {
    if is_zero { Other } else { content }
}

fn long_hash(bytes: &[u8]) -> u64 {
    pair(bytes.len() as u64, crc32fast::hash(bytes).into())
}

fn wide(bytes: [u8; 16]) -> u64 {
    bytes.map(u64::from).into_iter().fold(0, pair)
}

/// The bits of a NaN depend on the processor.
fn float(it: f64) -> u64 {
    if it.is_nan() { u64::MAX } else { it.to_bits() }
}

fn exact_len(all: &impl Iterator) -> Option<usize> {
    let (least, most) = all.size_hint();
    most.filter(|most| *most == least)
}

impl<'a, O: Observer> Serializer for &'a mut Pass<O> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts<'a, O>;
    type SerializeTuple = Parts<'a, O>;
    type SerializeTupleStruct = Parts<'a, O>;
    type SerializeTupleVariant = Parts<'a, O>;
    type SerializeMap = Parts<'a, O>;
    type SerializeStruct = Parts<'a, O>;
    type SerializeStructVariant = Parts<'a, O>;

    scalars! { self;
        serialize_bool(it: bool) [marker(0xc2 | u8::from(it))] => "bool", it.into(), Other;
        serialize_char(it: char) => "char", it.into(), Other;
        serialize_u8(it: u8) [integer(it)] => "u8", it.into(), integer(it == 0, Unsigned);
        serialize_u16(it: u16) [integer(it)] => "u16", it.into(), integer(it == 0, Unsigned);
        serialize_u32(it: u32) [integer(it)] => "u32", it.into(), integer(it == 0, Unsigned);
        serialize_u64(it: u64) [integer(it)] => "u64", it, integer(it == 0, Unsigned);
        serialize_u128(it: u128) => "u128", wide(it.to_le_bytes()), integer(it == 0, Unsigned);
        // Unlike the other signed integers, a positive `i8` is encoded like an unsigned one.
        serialize_i8(it: i8) [integer(it)] => "i8", i64::from(it).cast_unsigned(), Other;
        serialize_i16(it: i16) [integer(it)] => "i16", i64::from(it).cast_unsigned(), integer(it == 0, Signed);
        serialize_i32(it: i32) [integer(it)] => "i32", i64::from(it).cast_unsigned(), integer(it == 0, Signed);
        serialize_i64(it: i64) [integer(it)] => "i64", it.cast_unsigned(), integer(it == 0, Signed);
        serialize_i128(it: i128) => "i128", wide(it.to_le_bytes()), integer(it == 0, Signed);
        serialize_f32(it: f32) => "f32", float(it.into()), Other;
        serialize_f64(it: f64) => "f64", float(it), Other;
        serialize_str(it: &str) [text(it)] => "str", Pass::<O>::hash(it.as_bytes()), Other;
        serialize_bytes(it: &[u8]) => "bytes", Pass::<O>::hash(it), Other;
        serialize_none() [marker(0xc0)] => "none", 0, Other;
        serialize_unit() => "unit", 0, Empty;
        serialize_unit_struct(name: Name) => name, 0, Empty;
        serialize_unit_variant(name: Name, index: u32, variant: Name) [text(variant)] => name, index.into(), Other, Step::Variant(index, variant);
    }

    compounds! {
        serialize_seq(len: Option<usize>) => List, "seq", len, None;
        serialize_map(len: Option<usize>) => Map, "map", len, None;
        serialize_tuple(len: usize) => Tuple, "tuple", Some(len), None;
        serialize_tuple_struct(name: Name, len: usize) => Tuple, name, Some(len), None;
        serialize_struct(name: Name, len: usize) => Struct, name, Some(len), None;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize) => Tuple, name, Some(len), Some((index, variant));
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize) => Struct, name, Some(len), Some((index, variant));
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        let inner = self.part(&mut O::Open::default(), Step::Some, value)?;
        Ok(self.named("some", Pass::<O>::pair(1, inner)))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<u64, Error> {
        if name == rmp_serde::MSGPACK_EXT_STRUCT_NAME
            && let Some(output) = self.observer.output()
        {
            let written = rmp_serde::Serializer::new(output).serialize_newtype_struct(name, value);
            // No observer has seen this form, so the digest needs a pass of its own.
            self.has_two_forms.set(true);
            return written.map(|()| 0).map_err(ser::Error::custom);
        }
        let inner = self.value(value)?;
        Ok(self.named(name, inner))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<u64, Error> {
        let inner = self.part(
            &mut O::Open::default(),
            Step::Variant(index, variant),
            value,
        )?;
        Ok(self.named(name, Pass::<O>::pair(index.into(), inner)))
    }

    fn collect_seq<C: IntoIterator<Item: Serialize>>(self, all: C) -> Result<u64, Error> {
        let mut all = all.into_iter();
        let mut parts = self.serialize_seq(exact_len(&all))?;
        all.try_for_each(|element| parts.add(Step::Element, &element))?;
        parts.close(Some(type_name::<C>()))
    }

    fn collect_map<K: Serialize, V: Serialize, C: IntoIterator<Item = (K, V)>>(
        self,
        all: C,
    ) -> Result<u64, Error> {
        let mut all = all.into_iter();
        let mut parts = self.serialize_map(exact_len(&all))?;
        all.try_for_each(|it| ser::SerializeMap::serialize_entry(&mut parts, &it.0, &it.1))?;
        parts.close(Some(type_name::<C>()))
    }

    fn is_human_readable(&self) -> bool {
        self.has_two_forms.set(true);
        O::IS_HUMAN_READABLE
    }
}

/// An open value with parts.
pub(super) struct Parts<'a, O: Observer> {
    pass: &'a mut Pass<O>,
    open: O::Open,
    variant: Option<(Step<'static>, O::Open)>,
    /// Of a tuple: the index of the next item, and the number of items.
    items: (usize, usize),
    /// The digests of the parts so far, and of the key or the name whose value comes next.
    sum: u64,
    key: u64,
}

impl<O: Observer> Parts<'_, O> {
    #[inline(always)]
    fn add<T: Serialize + ?Sized>(&mut self, step: Step<'static>, value: &T) -> Result<(), Error> {
        let part = self.pass.part(&mut self.open, step, value);
        if let (Err(_), Some((step, open))) = (&part, &self.variant) {
            self.pass.observer.abandon(open, *step);
        }
        let (part, pair) = (part?, Pass::<O>::pair);
        match step {
            _ if !O::NEEDS_DIGESTS => {}
            Step::Key => self.key = part,
            Step::Value => self.sum = self.sum.wrapping_add(mix(pair(self.key, part))),
            Step::Element => self.sum = self.sum.wrapping_add(mix(part)),
            Step::Field(_) => self.sum = pair(self.sum, part.wrapping_add(self.key)),
            _ => self.sum = pair(self.sum, part),
        }
        Ok(())
    }

    /// The compiler computes the hash of a constant name only if this function is part of its caller. In a debug build, that
    /// would only enlarge the stack frame of a struct with many fields.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
        self.hashed_field(name, Pass::<O>::name_hash(name), value)
    }

    #[inline]
    fn hashed_field<T: Serialize + ?Sized>(
        &mut self,
        name: Name,
        hash: u64,
        value: &T,
    ) -> Result<(), Error> {
        self.pass.observer.declare(&mut self.open, name, hash);
        self.key = hash & self.pass.name_mask;
        self.add(Step::Field(name), value)
    }

    #[inline]
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let (index, len) = self.items;
        self.items.0 += 1;
        self.add(Step::Item { index, len }, value)
    }

    #[inline]
    fn close(self, collection: Option<Name>) -> Result<u64, Error> {
        self.pass.observer.close(self.open, collection)?;
        if let Some((step, mut open)) = self.variant {
            self.pass.observer.leave(&mut open, step, self.sum, false);
        }
        Ok(self.sum)
    }
}

/// `$add` is the method of [`Parts`] that takes a part. Structs also have a method `$skip`.
macro_rules! parts {
    ($($trait:ident { $(#[$inline:meta] $method:ident($($name:ident)?) => $add:ident($($step:expr)?)),* $(; $skip:ident)? })*) => {$(
        impl<O: Observer> ser::$trait for Parts<'_, O> {
            type Ok = u64;
            type Error = Error;

            $(#[$inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Result<(), Error> {
                self.$add($($name,)? $($step,)? value)
            })*

            $(fn $skip(&mut self, name: Name) -> Result<(), Error> {
                self.pass.observer.skip(&mut self.open, name);
                Ok(())
            })?

            #[inline]
            fn end(self) -> Result<u64, Error> {
                self.close(None)
            }
        }
    )*};
}

parts! {
    SerializeSeq { #[inline] serialize_element() => add(Step::Element) }
    SerializeMap { #[inline] serialize_key() => add(Step::Key), #[inline] serialize_value() => add(Step::Value) }
    SerializeTuple { #[inline] serialize_element() => item() }
    SerializeTupleStruct { #[inline] serialize_field() => item() }
    SerializeTupleVariant { #[inline] serialize_field() => item() }
    SerializeStruct { #[cfg_attr(not(debug_assertions), inline(always))] serialize_field(name) => field(); skip_field }
    SerializeStructVariant { #[cfg_attr(not(debug_assertions), inline(always))] serialize_field(name) => field(); skip_field }
}

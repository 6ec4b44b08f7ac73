//! Records what a type expects at each part of a value, while the type decodes the stored bytes.
//!
//! The type sees exactly what postcard alone would show it. A made-up value or error could make its `Deserialize` panic, which ends a
//! program that is built with `panic = "abort"`.

#![expect(
    clippy::indexing_slicing,
    reason = "a trace creates its own indices, and never removes a part"
)]

use std::any::type_name;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{fmt, ptr};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

use crate::types::unreadable::Unreadable;

/// Deeper parts are decoded without a trace, so that a deep value needs little more stack than with postcard alone.
const MAX_DEPTH: usize = 256;

/// Serde lists the aliases of a field or variant next to its name, and does not mark them.
pub(super) type Names = &'static [&'static str];

#[derive(Clone, Copy, Default)]
pub(super) enum Expected {
    Fields(Names),
    Variants(Names),
    Items(usize),
    Optional,
    Elements,
    Entries,
    Signed,
    Unsigned,
    /// Any other value, or a part at which a custom `Deserialize` reads different types.
    #[default]
    Unknown,
}

/// The parts of a value. The value itself is part 0, and all elements of a collection share one part.
#[derive(Default)]
pub(super) struct Trace {
    parts: Vec<Part>,
    /// The first part that each type of visitor has read. It records for all others, so a recursive type has a small trace.
    by_visitor: BTreeMap<&'static str, usize>,
    /// Fields that the bytes lack. A struct that expects one of them fails, because it would read the next field's bytes.
    skipped: Vec<&'static str>,
    /// The part of an enum and a variant index. Decoding stops there, after it has noted whether the enum lacks that variant.
    question: Option<(usize, u32)>,
    lacks_variant: bool,
}

#[derive(Default)]
struct Part {
    expected: Expected,
    /// The type of the visitor, and the part that records for this one.
    visitor: Option<(&'static str, usize)>,
    /// The slot and index of each part inside this one. A slot is a position, a variant index, or 1 for the values of a map.
    children: Vec<(usize, usize)>,
}

impl Trace {
    /// Decodes like [`postcard::take_from_bytes`]. After an error, the trace covers the parts before it.
    pub(super) fn decode<'a, T: DeserializeOwned>(
        bytes: &'a [u8],
        skipped: &[&'static str],
    ) -> (Self, Result<(T, &'a [u8]), Unreadable>) {
        let mut trace = Self {
            skipped: skipped.to_vec(),
            ..Self::default()
        };
        let decoded = trace.run(bytes);
        (trace, decoded)
    }

    /// Returns whether the enum at this part of the bytes' trace has a variant. The type gets an error, so ask only one that was edited.
    pub(super) fn has_variant<T: DeserializeOwned>(bytes: &[u8], part: usize, index: u32) -> bool {
        let mut trace = Self {
            question: Some((part, index)),
            ..Self::default()
        };
        // A custom `Deserialize` may unwrap the error.
        let _ = catch_unwind(AssertUnwindSafe(|| trace.run::<T>(bytes).is_ok()));
        !trace.lacks_variant
    }

    fn run<'a, T: DeserializeOwned>(
        &mut self,
        bytes: &'a [u8],
    ) -> Result<(T, &'a [u8]), Unreadable> {
        self.parts.push(Part::default());
        let mut input = postcard::Deserializer::from_bytes(bytes);
        let at = Cursor {
            trace: self,
            part: 0,
            depth: 0,
        };
        Ok((T::deserialize(Traced(&mut input, at))?, input.finalize()?))
    }

    /// The part that records for this one, and what the type expects there.
    pub(super) fn expected(&self, part: usize) -> (usize, Expected) {
        match self.parts[part] {
            Part {
                expected: Expected::Unknown,
                ..
            }
            | Part { visitor: None, .. } => (part, Expected::Unknown),
            Part {
                visitor: Some((_, part)),
                ..
            } => (part, self.parts[part].expected),
        }
    }

    #[inline]
    pub(super) fn child(&self, part: usize, slot: usize) -> Option<usize> {
        let children = &self.parts[part].children;
        let has_slot = |child: &&(usize, usize)| child.0 == slot;
        let found = children.get(slot).filter(has_slot);
        Some(found.or_else(|| children.iter().find(has_slot))?.1)
    }

    /// How many fields of a struct the type has begun to read.
    pub(super) fn len(&self, part: usize) -> usize {
        self.parts[part].children.len()
    }
}

/// The part that is being decoded.
struct Cursor<'t> {
    trace: &'t mut Trace,
    part: usize,
    depth: usize,
}

impl Cursor<'_> {
    /// Records what the visitor expects. With `is_shared`, the cursor moves to the first part that this type of visitor has read.
    #[inline]
    fn expect(mut self, expected: Expected, visitor: &'static str, is_shared: bool) -> Self {
        let Trace {
            parts, by_visitor, ..
        } = &mut *self.trace;
        let part = &mut parts[self.part];
        if let Some((first, shared)) = part.visitor {
            let is_same = ptr::eq(first, visitor) || first == visitor;
            if !is_same || discriminant(&part.expected) != discriminant(&expected) {
                part.expected = Expected::Unknown;
            }
            self.part = shared;
        } else {
            if is_shared {
                self.part = *by_visitor.entry(visitor).or_insert(self.part);
            }
            (part.expected, part.visitor) = (expected, Some((visitor, self.part)));
        }
        self
    }

    /// Moves to a part inside this one, which is added if it is new.
    #[inline]
    fn into_child(mut self, slot: usize) -> Self {
        self.part = self.trace.child(self.part, slot).unwrap_or_else(|| {
            let parts = &mut self.trace.parts;
            let child = parts.len();
            parts.push(Part::default());
            parts[self.part].children.push((slot, child));
            child
        });
        self.depth += 1;
        self
    }

    #[inline]
    fn child(&mut self, slot: usize) -> Cursor<'_> {
        let (part, depth) = (self.part, self.depth);
        let trace = &mut *self.trace;
        Cursor { trace, part, depth }.into_child(slot)
    }

    fn check_skipped<E: de::Error>(&self, fields: Names) -> Result<(), E> {
        match self.trace.skipped.iter().find(|it| fields.contains(it)) {
            Some(field) => Err(E::missing_field(field)),
            None => Ok(()),
        }
    }
}

/// A deserializer, visitor, seed or accessor, which passes the cursor on to whatever it calls.
struct Traced<'t, X>(X, Cursor<'t>);

/// Methods for values without parts.
macro_rules! plain {
    ($($method:ident($($name:ident)?))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: &'static str,)? visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method($($name,)? visitor)
        }
    )*};
}

macro_rules! integers {
    ($expected:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.1.expect(Expected::$expected, "", false);
            self.0.$method(visitor)
        }
    )*};
}

/// Methods for values with parts.
macro_rules! compounds {
    ($($method:ident($($name:ident: $type:ty),*) => $expected:expr,)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            let expected = $expected;
            if let Expected::Fields(fields) = expected {
                self.1.check_skipped::<D::Error>(fields)?;
            }
            let at = self.1.expect(expected, type_name::<V>(), true);
            self.0.$method($($name,)* Traced(visitor, at))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Traced<'_, D> {
    type Error = D::Error;

    integers! { Unsigned: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 }
    integers! { Signed: deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 }

    plain! {
        deserialize_any() deserialize_bool() deserialize_i8() deserialize_f32() deserialize_f64() deserialize_char() deserialize_str()
        deserialize_string() deserialize_bytes() deserialize_byte_buf() deserialize_unit() deserialize_unit_struct(name)
        deserialize_identifier() deserialize_ignored_any()
    }

    compounds! {
        deserialize_option() => Expected::Optional,
        deserialize_seq() => Expected::Elements,
        deserialize_map() => Expected::Entries,
        deserialize_tuple(len: usize) => Expected::Items(len),
        deserialize_tuple_struct(name: &'static str, len: usize) => Expected::Items(len),
        deserialize_struct(name: &'static str, fields: Names) => Expected::Fields(fields),
        deserialize_enum(name: &'static str, variants: Names) => Expected::Variants(variants),
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let visitor = Traced(visitor, self.1);
        self.0.deserialize_newtype_struct(name, visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

/// Postcard calls only these methods for a value with parts.
impl<'de, V: Visitor<'de>> Visitor<'de> for Traced<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_none<E: de::Error>(self) -> Result<V::Value, E> {
        self.0.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<V::Value, D::Error> {
        if self.1.depth > MAX_DEPTH {
            return self.0.visit_some(input);
        }
        self.0.visit_some(Traced(input, self.1.into_child(0)))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, input: D) -> Result<V::Value, D::Error> {
        self.0.visit_newtype_struct(Traced(input, self.1))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let expected = self.1.trace.parts[self.1.part].expected;
        let has_positions = matches!(expected, Expected::Fields(_) | Expected::Items(_));
        let items = Items {
            access,
            slot: 0,
            step: has_positions.into(),
        };
        self.0.visit_seq(Traced(items, self.1))
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(Traced(access, self.1))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.0.visit_enum(Traced(access, self.1))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Traced<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<S::Value, D::Error> {
        if self.1.depth > MAX_DEPTH {
            return self.0.deserialize(input);
        }
        self.0.deserialize(Traced(input, self.1))
    }
}

struct Items<A> {
    access: A,
    slot: usize,
    /// 1 in a tuple or struct, and 0 in a collection.
    step: usize,
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Traced<'_, Items<A>> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let at = self.1.child(self.0.slot);
        self.0.slot += self.0.step;
        self.0.access.next_element_seed(Traced(seed, at))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.access.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Traced<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(Traced(seed, self.1.child(0)))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Traced(seed, self.1.child(1)))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, 't, A: EnumAccess<'de>> EnumAccess<'de> for Traced<'t, A> {
    type Error = A::Error;
    type Variant = Traced<'t, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let Self(access, at) = self;
        let identify = |index: u32| seed.deserialize(index.into_deserializer());
        if let Some((_, index)) = at.trace.question.filter(|(part, _)| *part == at.part) {
            let variant: Result<_, A::Error> = identify(index);
            at.trace.lacks_variant = variant.is_err();
            return Err(de::Error::custom("the question is answered"));
        }
        let (index, content) = access.variant::<u32>()?;
        let variant = identify(index)?;
        Ok((variant, Traced(content, at.into_child(index as usize))))
    }
}

/// The visitors of all variants of an enum have the same type name, so each variant records for itself.
impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Traced<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Traced(seed, self.1))
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        let at = self.1.expect(Expected::Items(len), "", false);
        self.0.tuple_variant(len, Traced(visitor, at))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.1.check_skipped::<A::Error>(fields)?;
        let at = self.1.expect(Expected::Fields(fields), "", false);
        self.0.struct_variant(fields, Traced(visitor, at))
    }
}

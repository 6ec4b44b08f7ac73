//! Digests of any serializable value. All releases must compute the same [`digest`], because it compares replicas.
//!
//! Equal hash maps and hash sets serialize in different orders, and serde does not tell a set from a list. So the digests of the elements
//! of a collection are added up. Names of types and fields do not count, as in a snapshot, except in the [strict](STRICT) mode.

use std::cell::Cell;
use std::fmt::Error;

use serde::ser::{self, Serialize, Serializer};

use super::mix;

/// How many values can be nested, counting each `Some` and each newtype. Serde recurses, so a deeper value could overflow the stack.
pub(crate) const MAX_LEVELS: usize = 1_024;

/// The mode of [`digest`].
const STABLE: u8 = 0;

/// Tells the same values apart as [`digest`], but is faster for short strings. The result must not leave the process.
#[cfg_attr(
    not(feature = "codec"),
    expect(dead_code, reason = "only documents use it")
)]
pub(crate) const FAST: u8 = 1;

/// Also counts the names of types and fields, and the types of scalars. Only they reveal that an untagged enum has come back as another
/// variant with the same content. The result must not leave the process.
pub(crate) const STRICT: u8 = 2;

/// A value that fails to serialize has the digest 0, and so does one that is nested too deeply.
pub(crate) fn digest<T: Serialize + ?Sized>(value: &T) -> u64 {
    let digest = Observed::default().digest::<STABLE, T>(value);
    digest.unwrap_or_default()
}

/// Whether the value has more than [`MAX_LEVELS`] levels.
pub(crate) fn is_too_deep<T: Serialize + ?Sized>(value: &T) -> bool {
    Observed::default().digest::<STABLE, T>(value).is_none()
}

/// The facts about a value that computing its digest reveals.
#[derive(Default)]
pub(crate) struct Observed {
    is_too_deep: Cell<bool>,
    /// The value has asked whether the format is human-readable, so it may have a second form, which the digest does not cover.
    pub(crate) has_two_forms: Cell<bool>,
}

impl Observed {
    pub(crate) fn digest<const MODE: u8, T: Serialize + ?Sized>(&self, value: &T) -> Option<u64> {
        let root = Digest::<MODE> {
            level: 0,
            observed: self,
        };
        Some(root.of(value)).filter(|_| !self.is_too_deep.get())
    }
}

#[derive(Clone, Copy)]
struct Digest<'a, const MODE: u8> {
    level: usize,
    observed: &'a Observed,
}

/// The digest of a value with parts.
struct Sum<'a, const MODE: u8> {
    digest: Digest<'a, MODE>,
    sum: u64,
    /// The digest of the key whose value comes next.
    key: u64,
}

#[inline]
pub(crate) fn pair(first: u64, second: u64) -> u64 {
    mix(mix(first) ^ second)
}

impl<const MODE: u8> Digest<'_, MODE> {
    #[inline]
    fn of<T: Serialize + ?Sized>(self, value: &T) -> u64 {
        if self.level > MAX_LEVELS {
            self.observed.is_too_deep.set(true);
            return 0;
        }
        let level = self.level + 1;
        value.serialize(Self { level, ..self }).unwrap_or_default()
    }

    #[inline]
    fn of_bytes(bytes: &[u8]) -> u64 {
        // `crc32fast` is slow for a short input, which it reads byte by byte.
        if MODE == STABLE || bytes.len() >= 256 {
            return pair(bytes.len() as u64, crc32fast::hash(bytes).into());
        }
        let last = match bytes.last_chunk() {
            Some(last) => u64::from_le_bytes(*last),
            None => (bytes.iter()).fold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        let add = |sum, word: &[u8; 8]| mix(sum ^ u64::from_le_bytes(*word));
        let words = bytes.as_chunks().0.iter();
        words.fold(pair(bytes.len() as u64, last), add)
    }

    /// Adds the name of a type or a field to a digest, in the strict mode.
    #[inline]
    fn named(name: &str, digest: u64) -> u64 {
        if MODE != STRICT {
            return digest;
        }
        digest.wrapping_add(Self::of_bytes(name.as_bytes()))
    }
}

/// Methods of a serializer that never fail. Each names its type in the data model, and computes a digest.
macro_rules! methods {
    ($this:ident, $output:ty, $wrap:expr; $($name:ident $(<$type:ident>)? ($($arguments:tt)*) => $kind:expr, $result:expr;)*) => {$(
        #[inline]
        fn $name $(<$type: Serialize + ?Sized>)? ($this, $($arguments)*) -> Result<$output, Error> {
            Ok($wrap(Self::named($kind, $result)))
        }
    )*};
}

impl<'a, const MODE: u8> Serializer for Digest<'a, MODE> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Sum<'a, MODE>;
    type SerializeTuple = Sum<'a, MODE>;
    type SerializeTupleStruct = Sum<'a, MODE>;
    type SerializeTupleVariant = Sum<'a, MODE>;
    type SerializeMap = Sum<'a, MODE>;
    type SerializeStruct = Sum<'a, MODE>;
    type SerializeStructVariant = Sum<'a, MODE>;

    methods! { self, u64, u64::from;
        serialize_bool(value: bool) => "bool", value.into();
        serialize_char(value: char) => "char", value.into();
        serialize_u8(value: u8) => "u8", value.into();
        serialize_u16(value: u16) => "u16", value.into();
        serialize_u32(value: u32) => "u32", value.into();
        serialize_u64(value: u64) => "u64", value;
        serialize_u128(value: u128) => "u128", value.to_le_bytes().map(u64::from).into_iter().fold(0, pair);
        serialize_i8(value: i8) => "i8", i64::from(value).cast_unsigned();
        serialize_i16(value: i16) => "i16", i64::from(value).cast_unsigned();
        serialize_i32(value: i32) => "i32", i64::from(value).cast_unsigned();
        serialize_i64(value: i64) => "i64", value.cast_unsigned();
        serialize_i128(value: i128) => "i128", self.serialize_u128(value.cast_unsigned())?;
        serialize_f32(value: f32) => "f32", self.serialize_f64(value.into())?;
        // The bits of a NaN depend on the processor.
        serialize_f64(value: f64) => "f64", if value.is_nan() { u64::MAX } else { value.to_bits() };
        serialize_str(value: &str) => "str", Self::of_bytes(value.as_bytes());
        serialize_bytes(value: &[u8]) => "bytes", Self::of_bytes(value);
        serialize_none() => "none", 0;
        serialize_some<T>(value: &T) => "some", pair(1, self.of(value));
        serialize_unit() => "unit", 0;
        serialize_unit_struct(name: &str) => name, 0;
        serialize_unit_variant(name: &str, variant: u32, _: &str) => name, variant.into();
        serialize_newtype_struct<T>(name: &str, value: &T) => name, self.of(value);
        serialize_newtype_variant<T>(name: &str, variant: u32, _: &str, value: &T) => name, pair(variant.into(), self.of(value));
    }

    methods! { self, Sum<'a, MODE>, |sum| Sum { digest: self, sum, key: 0 };
        serialize_seq(_: Option<usize>) => "seq", 0;
        serialize_map(_: Option<usize>) => "map", 0;
        serialize_tuple(_: usize) => "tuple", 0;
        serialize_tuple_struct(name: &str, _: usize) => name, 0;
        serialize_struct(name: &str, _: usize) => name, 0;
        serialize_tuple_variant(name: &str, variant: u32, _: &str, _: usize) => name, variant.into();
        serialize_struct_variant(name: &str, variant: u32, _: &str, _: usize) => name, variant.into();
    }

    fn is_human_readable(&self) -> bool {
        self.observed.has_two_forms.set(true);
        false
    }
}

/// Values that consist of parts. `$add` adds the digest of a part to that of the earlier ones.
macro_rules! parts {
    ($($trait:ident::$method:ident($($name:ident)?) => $add:expr,)*) => {$(
        impl<const MODE: u8> ser::$trait for Sum<'_, MODE> {
            type Ok = u64;
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Result<(), Error> {
                let part = self.digest.of(value);
                $(let part = Digest::<MODE>::named($name, part);)?
                self.sum = $add(self.sum, part);
                Ok(())
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.sum)
            }
        }
    )*};
}

parts! {
    SerializeSeq::serialize_element() => unordered,
    SerializeTuple::serialize_element() => pair,
    SerializeTupleStruct::serialize_field() => pair,
    SerializeTupleVariant::serialize_field() => pair,
    SerializeStruct::serialize_field(name) => pair,
    SerializeStructVariant::serialize_field(name) => pair,
}

#[inline]
fn unordered(sum: u64, element: u64) -> u64 {
    sum.wrapping_add(mix(element))
}

impl<const MODE: u8> ser::SerializeMap for Sum<'_, MODE> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.digest.of(key);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.sum = unordered(self.sum, pair(self.key, self.digest.of(value)));
        Ok(())
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.sum)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::digest;

    #[test]
    fn small_differences_change_the_digest() {
        let map = |a, b| digest(&HashMap::from([("a", a), ("b", b)]));
        assert_ne!(map(1, 2), map(2, 1));
        assert_ne!(digest(&(1, 2)), digest(&(2, 1)));
        assert_ne!(digest(&vec![1, 4]), digest(&vec![2, 3]));
        assert_ne!(digest(&vec![0]), digest(&vec![0, 0]));
        assert_ne!(digest(&Some(0)), digest(&None::<u8>));
        assert_ne!(digest("ab"), digest("ba"));
    }

    #[test]
    fn the_digest_is_that_of_earlier_releases() {
        let value = (
            HashMap::from([("a", vec![Some(-1), None])]),
            0.5,
            Ok::<_, ()>(7_u128),
        );
        assert_eq!(digest(&value), 0xa3aa_61f8_363d_7b70);
    }
}

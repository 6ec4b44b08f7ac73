//! Maps serde's data model to the [`Writer`].

use std::any::type_name;
use std::collections::{HashMap, HashSet};

use serde::ser::{self, Serialize, Serializer};

use super::{Error, Parts, Role, Writer, Written, is_literal};

/// Whether `I` is a reference to the standard collection `C`, with any type parameters.
fn is_reference_to<I, C>() -> bool {
    let generic = |name: &'static str| name.split_once('<').map(|it| it.0);
    generic(type_name::<I>()) == generic(type_name::<&C>())
}

/// Values without parts, which `rmp_serde` writes.
macro_rules! leaves {
    ($($method:ident($($argument:ident: $type:ty),*),)*) => {$(
        #[inline]
        fn $method(self, $($argument: $type),*) -> Written {
            self.types = self.types.wrapping_add(const { checksum(stringify!($method)) });
            self.plain().$method($($argument),*).map_err(ser::Error::custom)
        }
    )*};
}

const fn checksum(name: &str) -> u16 {
    let (mut sum, mut rest) = (0_u16, name.as_bytes());
    while let [byte, others @ ..] = rest {
        (sum, rest) = (sum.wrapping_mul(31).wrapping_add(*byte as u16), others);
    }
    sum
}

impl<'w, 'r> Serializer for &'w mut Writer<'r> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'w, 'r>;
    type SerializeTuple = Parts<'w, 'r>;
    type SerializeTupleStruct = Parts<'w, 'r>;
    type SerializeTupleVariant = Parts<'w, 'r>;
    type SerializeMap = Parts<'w, 'r>;
    type SerializeStruct = Parts<'w, 'r>;
    type SerializeStructVariant = Parts<'w, 'r>;

    leaves! {
        serialize_bool(value: bool), serialize_char(value: char), serialize_f32(value: f32), serialize_f64(value: f64),
        serialize_u8(value: u8), serialize_u16(value: u16), serialize_u32(value: u32), serialize_u64(value: u64),
        serialize_i8(value: i8), serialize_i16(value: i16), serialize_i32(value: i32), serialize_i64(value: i64),
        serialize_u128(value: u128), serialize_i128(value: i128), serialize_str(value: &str), serialize_bytes(value: &[u8]),
        serialize_none(), serialize_unit(), serialize_unit_struct(name: &'static str),
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str),
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        self.types = self.types.wrapping_add(const { checksum("Some") });
        self.value(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Written {
        if name == rmp_serde::MSGPACK_EXT_STRUCT_NAME {
            let written = self.plain().serialize_newtype_struct(name, value);
            return written.map_err(ser::Error::custom);
        }
        self.saw(name);
        self.value(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Written {
        let entry = self.begin_variant(variant)?;
        let written = self.value(value);
        written.map_err(|it| it.inside(self.bytes.get(entry.key.clone()), 0))?;
        self.end_variant(&entry);
        Ok(())
    }

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Parts<'w, 'r>, Error> {
        self.begin("[]", false, len)
    }

    #[inline]
    fn serialize_tuple(self, len: usize) -> Result<Parts<'w, 'r>, Error> {
        self.begin("()", false, Some(len))
    }

    #[inline]
    fn serialize_tuple_struct(
        self,
        name: &'static str,
        len: usize,
    ) -> Result<Parts<'w, 'r>, Error> {
        self.begin(name, false, Some(len))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Parts<'w, 'r>, Error> {
        let variant = Some(self.begin_variant(variant)?);
        let parts = self.serialize_tuple_struct(name, len)?;
        Ok(Parts { variant, ..parts })
    }

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Parts<'w, 'r>, Error> {
        self.begin("{}", true, len)
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Parts<'w, 'r>, Error> {
        let mut parts = self.begin(name, true, Some(len))?;
        parts.has_order = false;
        Ok(parts)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Parts<'w, 'r>, Error> {
        let variant = Some(self.begin_variant(variant)?);
        let parts = self.serialize_struct(name, len)?;
        Ok(Parts { variant, ..parts })
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, all: I) -> Written {
        let mut all = all.into_iter();
        let is_noted = self.recorder.is_some();
        let mut parts = self.serialize_seq(exact_len(&all))?;
        all.try_for_each(|element| parts.element(&element))?;
        parts.has_order = !(is_noted && parts.count > 1 && is_reference_to::<I, HashSet<()>>());
        parts.close(false)
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        all: I,
    ) -> Written {
        let mut all = all.into_iter();
        let is_noted = self.recorder.is_some();
        let mut parts = self.serialize_map(exact_len(&all))?;
        all.try_for_each(|(key, value)| {
            ser::SerializeMap::serialize_entry(&mut parts, &key, &value)
        })?;
        parts.has_order = !(is_noted && parts.count > 1 && is_reference_to::<I, HashMap<(), ()>>());
        parts.close(true)
    }

    /// Serde always decodes in the human-readable form below `flatten`, `tag` and `untagged`, so only that form works everywhere.
    fn is_human_readable(&self) -> bool {
        true
    }
}

fn exact_len(all: &impl Iterator) -> Option<usize> {
    let (least, most) = all.size_hint();
    most.filter(|most| *most == least)
}

macro_rules! arrays {
    ($($trait:ident::$method:ident)*) => {$(
        impl ser::$trait for Parts<'_, '_> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
                self.element(value)
            }

            #[inline]
            fn end(self) -> Written {
                self.close(false)
            }
        }
    )*};
}

arrays! {
    SerializeSeq::serialize_element SerializeTuple::serialize_element
    SerializeTupleStruct::serialize_field SerializeTupleVariant::serialize_field
}

macro_rules! structs {
    ($($trait:ident)*) => {$(
        impl ser::$trait for Parts<'_, '_> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Written {
                self.name(name)?;
                self.entry_value(value)
            }

            fn skip_field(&mut self, name: &'static str) -> Written {
                self.describe(name, Role::Unwritten);
                Ok(())
            }

            #[inline]
            fn end(self) -> Written {
                self.close(true)
            }
        }
    )*};
}

structs!(SerializeStruct SerializeStructVariant);

impl ser::SerializeMap for Parts<'_, '_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Written {
        self.entry = self.to.begin_entry(is_literal::<T>());
        self.to.value(key).map_err(|it| self.locate(it, None))?;
        if is_literal::<T>() {
            self.describe_literal(self.entry.key.start);
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.entry_value(value)
    }

    fn end(self) -> Written {
        self.close(true)
    }
}

//! Values and types behind trait objects, so that the checks of a document are compiled once instead of for each of the user's types.
//!
//! Only serde's own passes remain generic. A dynamic call therefore happens once per pass, and never per field.

use std::collections::BTreeSet;

use rmp_serde::config::{DefaultConfig, HumanReadableConfig};
use rmp_serde::decode::{Error, ReadReader};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Draft, MAX_DEPTH, caught, from_bytes};
use crate::encoding::digest::Mode;

/// The passes over a value of any type.
pub(crate) trait Value {
    /// Returns only the bytes, which takes less than half the instructions of a [`draft`](Self::draft).
    fn plain(&self, max_levels: usize) -> Result<Vec<u8>, String>;

    /// If there is a set for the `skipped` fields, the notes also have those.
    fn draft(
        &self,
        mode: Mode,
        max_levels: usize,
        skipped: Option<BTreeSet<u64>>,
    ) -> Result<Draft, String>;

    /// See [`Mode::digest_and_forms`].
    fn digest(&self, mode: Mode) -> (Option<u64>, bool);
}

type Decoded<'t> = Result<Box<dyn Value + 't>, String>;

/// Unlike the deserializer of [`from_bytes`], this one reveals how far it has come.
type Reader<'a, 'b> =
    rmp_serde::Deserializer<ReadReader<&'a mut &'b [u8]>, HumanReadableConfig<DefaultConfig>>;

/// Decodes the values of one type.
#[derive(Clone, Copy)]
pub(crate) struct Decoder<'t> {
    /// See [`from_bytes`].
    pub(super) decode: fn(&[u8]) -> Decoded<'t>,
    read: fn(&mut Reader<'_, '_>) -> Result<(), Error>,
}

impl<'t> Decoder<'t> {
    pub(crate) const fn of<T: Serialize + DeserializeOwned + 't>() -> Self {
        Self {
            decode: |bytes| Ok(Box::new(from_bytes::<T>(bytes)?)),
            read: |from| T::deserialize(from).map(drop),
        }
    }

    /// Decodes again what has failed. Returns how many bytes that has read, and the error, unless the type has panicked.
    pub(super) fn failure(self, body: &[u8]) -> (usize, Option<Error>) {
        let mut rest = body;
        let error = caught(|| {
            let mut from = rmp_serde::Deserializer::new(&mut rest).with_human_readable();
            from.set_max_depth(MAX_DEPTH);
            Ok((self.read)(&mut from).err())
        });
        (body.len() - rest.len(), error.ok().flatten())
    }
}

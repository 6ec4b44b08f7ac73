//! [`Fields`]: the hashes of a state's fields, by which releases with different types compare their states.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

/// One field in all its records. Names and paths are hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Field {
    pub path: u32,
    /// The path of the enclosing field.
    pub parent: u32,
    pub name: u32,
    pub hash: u64,
    /// Whether it is empty or holds its default. `None`: it has the same short value in all records, and was not tested.
    pub is_default: Option<bool>,
}

const IS_DEFAULT: [Option<bool>; 3] = [None, Some(false), Some(true)];

/// Sorted by path. There are none if they are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "Bytes", try_from = "Bytes")]
pub struct Fields(Vec<Field>);

impl From<Fields> for Bytes {
    fn from(fields: Fields) -> Self {
        let mut bytes = Vec::new();
        fields.encode(&mut bytes);
        bytes.into()
    }
}

impl TryFrom<Bytes> for Fields {
    type Error = &'static str;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        Self::decode(&bytes).ok_or("invalid fields")
    }
}

impl FromIterator<Field> for Fields {
    fn from_iter<T: IntoIterator<Item = Field>>(fields: T) -> Self {
        let mut fields = Vec::from_iter(fields);
        fields.sort_by_key(|it| it.path);
        Self(fields)
    }
}

impl Fields {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, path: u32) -> Option<&Field> {
        let at = self.0.binary_search_by_key(&path, |it| it.path).ok()?;
        self.0.get(at)
    }

    /// Whether added and removed fields are the only difference between two states whose complete hashes differ.
    ///
    /// A field's hash does not tell to which record of a list each value belongs. So if both have the same fields, the states differ.
    pub(super) fn explain_difference(&self, other: &Self) -> bool {
        let has_new = |a: &Self, b: &Self| a.0.iter().any(|it| b.get(it.path).is_none());
        (has_new(self, other) || has_new(other, self)) && self.fit(other) && other.fit(self)
    }

    fn fit(&self, other: &Self) -> bool {
        self.0.iter().all(|field| match other.get(field.path) {
            Some(same) => same.hash == field.hash,
            // The enclosing field decides.
            None if other.get(field.parent).is_none() => true,
            // A skipped field has its name as its path. The other release knows that field, so its absence is a change of the state.
            None => (field.is_default).unwrap_or_else(|| other.get(field.name).is_none()),
        })
    }

    /// Writes the path, the parent, the name, the hash and a byte for each field, little-endian.
    pub fn encode(&self, to: &mut Vec<u8>) {
        for field in &self.0 {
            for number in [field.path, field.parent, field.name] {
                to.put_u32_le(number);
            }
            to.put_u64_le(field.hash);
            to.put_u8(field.is_default.map_or(0, |it| 1 + u8::from(it)));
        }
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut fields = Vec::new();
        while !bytes.is_empty() {
            fields.push(Field {
                path: bytes.try_get_u32_le().ok()?,
                parent: bytes.try_get_u32_le().ok()?,
                name: bytes.try_get_u32_le().ok()?,
                hash: bytes.try_get_u64_le().ok()?,
                is_default: *IS_DEFAULT.get(usize::from(bytes.try_get_u8().ok()?))?,
            });
        }
        Some(fields.into_iter().collect())
    }
}

//! An encoded value as a tree, to tell where two values differ.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::document;

/// A key in a path is shortened to this many characters.
const MAX_KEY_LEN: usize = 40;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tree {
    Text(String),
    /// Any other value without parts, as it is printed.
    Scalar(String),
    Sequence(Vec<Tree>),
    Map(BTreeMap<Tree, Tree>),
}

/// The keys and indexes that lead to a part of a tree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Path(Vec<Tree>);

impl Tree {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        document::from_bytes(bytes)
    }

    /// Returns the name of the variant, if the value looks like an enum. A string looks like one too.
    pub(crate) fn into_variant(self) -> Option<String> {
        let name = match self {
            Self::Map(mut entries) if entries.len() == 1 => entries.pop_first()?.0,
            other => other,
        };
        matches!(name, Self::Text(_)).then(|| name.label())
    }

    /// Returns the number of values in the tree.
    pub(crate) fn count(&self) -> usize {
        1 + match self {
            Self::Sequence(items) => items.iter().map(Self::count).sum(),
            Self::Map(entries) => entries.values().map(Self::count).sum(),
            _ => 0,
        }
    }

    /// Extends `path` to the innermost entry of a map that differs by more than the order of its sequences.
    pub(crate) fn locate_difference(&self, other: &Self, path: Path) -> Path {
        let (Self::Map(left), Self::Map(right)) = (self, other) else {
            return path;
        };
        let differs =
            |key: &&Self| left.get(key).map(Self::sorted) != right.get(key).map(Self::sorted);
        let Some(key) = left.keys().chain(right.keys()).find(differs) else {
            return path;
        };
        match (left.get(key), right.get(key)) {
            (Some(left), Some(right)) => left.locate_difference(right, path.join(key.clone())),
            _ => path.join(key.clone()),
        }
    }

    /// Returns the sequences whose order differs, in two trees that are otherwise equal.
    pub(crate) fn reordered(&self, other: &Self, path: &Path) -> Vec<Path> {
        match (self, other) {
            _ if self == other => Vec::new(),
            (Self::Map(left), Self::Map(right)) => {
                let pairs = left.iter();
                let pairs = pairs.filter_map(|(key, left)| Some((key, left, right.get(key)?)));
                pairs
                    .flat_map(|(key, left, right)| left.reordered(right, &path.join(key.clone())))
                    .collect()
            }
            (Self::Sequence(left), Self::Sequence(right)) => {
                let pairs = left.iter().zip(right);
                if pairs
                    .clone()
                    .any(|(left, right)| left.sorted() != right.sorted())
                {
                    return vec![path.clone()];
                }
                let at = |index: usize| path.join(Self::Scalar(index.to_string()));
                pairs
                    .enumerate()
                    .flat_map(|(index, (left, right))| left.reordered(right, &at(index)))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the tree with all its sequences sorted.
    fn sorted(&self) -> Self {
        match self {
            Self::Sequence(items) => {
                let mut items = Vec::from_iter(items.iter().map(Self::sorted));
                items.sort_unstable();
                Self::Sequence(items)
            }
            Self::Map(entries) => {
                let entries = entries.iter();
                Self::Map(
                    entries
                        .map(|(key, it)| (key.clone(), it.sorted()))
                        .collect(),
                )
            }
            scalar => scalar.clone(),
        }
    }

    fn label(&self) -> String {
        match self {
            Self::Text(text) | Self::Scalar(text) => {
                let shortened = text.chars().take(MAX_KEY_LEN);
                shortened.flat_map(char::escape_debug).collect()
            }
            Self::Sequence(_) | Self::Map(_) => "_".to_owned(),
        }
    }
}

impl Path {
    pub(crate) fn new(root: &str) -> Self {
        Self(vec![Tree::Text(root.to_owned())])
    }

    /// Returns `true` if this path or one of its ancestors is among `paths`.
    pub(crate) fn is_within(&self, paths: &BTreeSet<Self>) -> bool {
        let mut ancestor = Self(Vec::new());
        self.0.iter().any(|key| {
            ancestor.0.push(key.clone());
            paths.contains(&ancestor)
        })
    }

    fn join(&self, key: Tree) -> Self {
        Self(self.0.iter().cloned().chain([key]).collect())
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(Tree::label)).join("."))
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

macro_rules! scalars {
    ($($method:ident($type:ty),)*) => {$(
        fn $method<E: Error>(self, value: $type) -> Result<Tree, E> {
            Ok(Tree::Scalar(format!("{value:?}")))
        }
    )*};
}

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars! {
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_bytes(&[u8]),
    }

    fn visit_unit<E: Error>(self) -> Result<Tree, E> {
        Ok(Tree::Scalar("null".to_owned()))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::Text(text.to_owned()))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Tree, D::Error> {
        Tree::deserialize(inner)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let items = std::iter::from_fn(|| access.next_element().transpose());
        items.collect::<Result<_, _>>().map(Tree::Sequence)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Tree, A::Error> {
        let entries = std::iter::from_fn(|| access.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Tree::Map)
    }
}

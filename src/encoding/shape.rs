//! The shape of a value: the fields and variants that it contains, which postcard does not store.

#![expect(
    clippy::indexing_slicing,
    reason = "a tree creates its own indices, and never removes a node"
)]

use std::any::type_name;
use std::fmt::Error;
use std::iter::successors;

use serde::{Deserialize, Serialize, Serializer, ser};

/// A tree whose root comes first. All elements of a collection share one node, and so do all levels of a recursive type, so the size of
/// a shape does not grow with the value. Snapshots store these types, so never reorder their fields or variants.
#[derive(Serialize, Deserialize)]
pub(super) struct Shape<'a>(#[serde(borrow)] pub(super) Vec<Node<'a>>);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Node<'a> {
    pub(super) content: Content,
    /// The parts of the value, each with the index of its node. Fields are in order.
    #[serde(borrow)]
    pub(super) children: Vec<(Step<'a>, usize)>,
}

/// The way from a value to one of its parts.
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

/// The kind of the values at a node. If they differ, the highest variant counts.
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

impl Shape<'static> {
    /// Returns the shape of a value, and the names of the fields that serde has skipped in it.
    pub(super) fn of<T: Serialize>(value: &T) -> (Self, Vec<&'static str>) {
        let mut tree = Tree {
            nodes: vec![Node::default()],
            origins: vec![Origin::default()],
            skipped: Vec::new(),
        };
        // A value that fails to serialize is in no snapshot.
        let content = value.serialize(Recorder::new(&mut tree, 0));
        tree.nodes[0].content = content.unwrap_or_default();
        (Self(tree.nodes), tree.skipped)
    }
}

/// A shape under construction. Each node has one origin.
struct Tree {
    nodes: Vec<Node<'static>>,
    origins: Vec<Origin>,
    skipped: Vec<&'static str>,
}

#[derive(Default)]
struct Origin {
    parent: Option<usize>,
    type_name: Option<&'static str>,
    /// The node that records the parts of this one: an ancestor of the same type, or else the node itself.
    recorded_at: usize,
}

impl Tree {
    /// Finds or adds a node.
    fn child(&mut self, of: usize, step: Step<'static>, type_name: Option<&'static str>) -> usize {
        if let Some((_, child)) = self.nodes[of].children.iter().find(|it| it.0 == step) {
            return *child;
        }
        let (child, type_name) = (
            self.nodes.len(),
            type_name.map(|it| it.trim_start_matches('&')),
        );
        let mut ancestors = successors(Some(of), |at| self.origins[*at].parent);
        let same =
            ancestors.find(|at| type_name.is_some() && self.origins[*at].type_name == type_name);
        self.origins.push(Origin {
            parent: Some(of),
            type_name,
            recorded_at: same.unwrap_or(child),
        });
        self.nodes.push(Node::default());
        self.nodes[of].children.push((step, child));
        child
    }
}

/// Records a value in one node.
struct Recorder<'a> {
    tree: &'a mut Tree,
    at: usize,
    /// Of a value with parts: whether it takes any bytes.
    content: Content,
    /// Of a tuple: the index of the next item, and the number of items.
    items: (usize, usize),
}

impl<'a> Recorder<'a> {
    fn new(tree: &'a mut Tree, at: usize) -> Self {
        Self {
            tree,
            at,
            content: Content::Empty,
            items: (0, 0),
        }
    }

    fn part<T: Serialize + ?Sized>(&mut self, step: Step<'static>, value: &T) -> Result<(), Error> {
        let child = self.tree.child(self.at, step, Some(type_name::<T>()));
        let at = self.tree.origins[child].recorded_at;
        let content = value.serialize(Recorder::new(self.tree, at))?;
        let node = &mut self.tree.nodes[child];
        node.content = node.content.max(content);
        self.content = self.content.max(content.min(Content::Other));
        Ok(())
    }

    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let (index, len) = self.items;
        self.items.0 += 1;
        self.part(Step::Item { index, len }, value)
    }

    fn skip(&mut self, name: &'static str) {
        if !self.tree.skipped.contains(&name) {
            self.tree.skipped.push(name);
        }
    }

    /// For a value that starts with a length or a tag.
    fn prefixed(mut self) -> Self {
        self.content = Content::Other;
        self
    }

    fn tuple(mut self, len: usize) -> Self {
        self.items = (0, len);
        self
    }

    fn variant(mut self, index: u32, name: &'static str) -> Self {
        self.at = self.tree.child(self.at, Step::Variant(index, name), None);
        self.prefixed()
    }
}

/// Methods that record an integer.
macro_rules! integers {
    ($content:ident: $($name:ident($type:ty))*) => {$(
        fn $name(self, value: $type) -> Result<Content, Error> {
            Ok(if value == 0 { Content::Other } else { Content::$content })
        }
    )*};
}

/// Methods that cannot fail. `$this` names their `self`.
macro_rules! methods {
    ($this:ident -> $output:ty; $($name:ident($($arguments:tt)*) => $result:expr,)*) => {$(
        fn $name($this, $($arguments)*) -> Result<$output, Error> {
            Ok($result)
        }
    )*};
}

impl Serializer for Recorder<'_> {
    type Ok = Content;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    integers! { Unsigned: serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128) }
    integers! { Signed: serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128) }

    methods! { self -> Content;
        // Unlike the other signed integers, a positive `i8` is encoded like an unsigned one.
        serialize_i8(_: i8) => Content::Other,
        serialize_bool(_: bool) => Content::Other,
        serialize_char(_: char) => Content::Other,
        serialize_f32(_: f32) => Content::Other,
        serialize_f64(_: f64) => Content::Other,
        serialize_str(_: &str) => Content::Other,
        serialize_bytes(_: &[u8]) => Content::Other,
        serialize_none() => Content::Other,
        serialize_unit() => Content::Empty,
        serialize_unit_struct(_: &str) => Content::Empty,
        serialize_unit_variant(_: &str, index: u32, name: &'static str) => self.variant(index, name).content,
    }

    methods! { self -> Self;
        serialize_seq(_: Option<usize>) => self.prefixed(),
        serialize_map(_: Option<usize>) => self.prefixed(),
        serialize_tuple(len: usize) => self.tuple(len),
        serialize_tuple_struct(_: &str, len: usize) => self.tuple(len),
        serialize_struct(_: &str, _: usize) => self,
        serialize_tuple_variant(_: &str, index: u32, name: &'static str, len: usize) => self.variant(index, name).tuple(len),
        serialize_struct_variant(_: &str, index: u32, name: &'static str, _: usize) => self.variant(index, name),
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Content, Error> {
        self.part(Step::Some, value).map(|()| Content::Other)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<Content, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        _: &str,
        index: u32,
        name: &'static str,
        value: &T,
    ) -> Result<Content, Error> {
        self.part(Step::Variant(index, name), value)
            .map(|()| Content::Other)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Values that consist of parts. `$record` is the method of the recorder that takes a part. Structs also have a method `$skip`.
macro_rules! parts {
    ($($trait:ident { $($method:ident($($name:ident)?) => $record:ident($($step:expr)?)),* $(; $skip:ident)? })*) => {$(
        impl ser::$trait for Recorder<'_> {
            type Ok = Content;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), Error> {
                self.$record($($step,)? value)
            })*

            $(fn $skip(&mut self, name: &'static str) -> Result<(), Error> {
                self.skip(name);
                Ok(())
            })?

            fn end(self) -> Result<Content, Error> {
                Ok(self.content)
            }
        }
    )*};
}

parts! {
    SerializeSeq { serialize_element() => part(Step::Element) }
    SerializeMap { serialize_key() => part(Step::Key), serialize_value() => part(Step::Value) }
    SerializeTuple { serialize_element() => item() }
    SerializeTupleStruct { serialize_field() => item() }
    SerializeTupleVariant { serialize_field() => item() }
    SerializeStruct { serialize_field(name) => part(Step::Field(name)); skip_field }
    SerializeStructVariant { serialize_field(name) => part(Step::Field(name)); skip_field }
}

//! The shape of a value: the fields and variants that it contains, which postcard does not store.

#![expect(
    clippy::indexing_slicing,
    reason = "a tree creates its own indices, and never removes a node"
)]

use std::iter::successors;

use serde::de::value::Error;
use serde::{Deserialize, Serialize};

use super::digest::Mode;
use super::pass::{Content, Form, Name, Observer, Pass, Step};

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

impl Shape<'static> {
    /// Returns the shape of a value, and the names of the fields that serde has skipped in it.
    pub(super) fn of<T: Serialize>(value: &T) -> (Self, Vec<&'static str>) {
        let tree = Tree {
            nodes: vec![Node::default()],
            origins: vec![Origin::default()],
            ..Tree::default()
        };
        let mut pass = Pass::new(tree, Mode::Fast, usize::MAX);
        // A value that fails to serialize is in no snapshot.
        let _ = pass.value(value);
        let mut tree = pass.observer;
        tree.nodes[0].content = tree.content;
        (Self(tree.nodes), tree.skipped)
    }
}

/// A shape under construction. Each node has one origin.
#[derive(Default)]
struct Tree {
    nodes: Vec<Node<'static>>,
    origins: Vec<Origin>,
    skipped: Vec<&'static str>,
    /// The node that records the parts of the current value, and that value's content so far.
    at: usize,
    content: Content,
    /// For each part that has begun: its node unless it has no type, and `at` and `content` of the value around it.
    open: Vec<(Option<usize>, usize, Content)>,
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

impl Observer for Tree {
    const NEEDS_DIGESTS: bool = false;

    type Open = ();

    fn scalar(&mut self, content: Content, variant: Option<Step<'static>>) {
        self.content = content;
        if let Some(step) = variant {
            self.child(self.at, step, None);
        }
    }

    fn open(&mut self, form: Form, _: Option<usize>, _: [Name; 2]) -> Result<(), Error> {
        // A collection starts with its length.
        if let Form::List | Form::Map = form {
            self.content = Content::Other;
        }
        Ok(())
    }

    fn enter(
        &mut self,
        (): &mut (),
        step: Step<'static>,
        rust_type: Option<Name>,
    ) -> Result<(), Error> {
        // An option or a variant starts with a tag.
        if let Step::Some | Step::Variant(..) = step {
            self.content = Content::Other;
        }
        let child = self.child(self.at, step, rust_type);
        self.open
            .push((rust_type.map(|_| child), self.at, self.content));
        (self.at, self.content) = (self.origins[child].recorded_at, Content::Empty);
        Ok(())
    }

    fn leave(&mut self, (): &mut (), _: Step<'static>, _: u64, _: bool) {
        let Some((child, at, outer)) = self.open.pop() else {
            return;
        };
        if let Some(child) = child {
            let node = &mut self.nodes[child];
            node.content = node.content.max(self.content);
        }
        (self.at, self.content) = (at, outer.max(self.content.min(Content::Other)));
    }

    fn skip(&mut self, (): &mut (), field: Name) {
        if !self.skipped.contains(&field) {
            self.skipped.push(field);
        }
    }
}

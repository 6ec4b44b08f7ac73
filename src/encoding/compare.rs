//! Decides whether a type has misread a value that was stored with a given shape.
//!
//! Only evidence counts. An unknown name may have been renamed, and whatever the trace has not reached is accepted.

use serde::de::DeserializeOwned;

use super::pass::{Content, Step};
use super::shape::{Node, Shape};
use super::trace::{Expected, Names, Trace};

/// Deeper parts are not compared, which bounds the stack.
const MAX_DEPTH: usize = 64;

/// Whether the type that reads a value can differ from the one that has written it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edits {
    Possible,
    /// No regrouping of fields explains why a struct or a tuple reads more fields than were written.
    Excluded,
}

/// Compares the stored shape with the trace of decoding `bytes` as a `T`. `restored` is the shape of the result, unless decoding failed.
///
/// Returns the first struct whose number of fields has changed. That can be harmless, but it explains a state that fails to decode.
///
/// # Errors
/// Names the field or variant that `T` has misread.
pub(super) fn compare<T: DeserializeOwned>(
    stored: &Shape<'_>,
    bytes: &[u8],
    trace: &Trace,
    restored: Option<&Shape<'_>>,
    edits: Edits,
) -> Result<Option<String>, String> {
    let mut comparison = Comparison {
        unvisited: stored.0.iter().map(Some).collect(),
        trace,
        restored,
        has_variant: &|part, index| Trace::has_variant::<T>(bytes, part, index),
        edits,
        depth: 0,
        edit: None,
    };
    let root = restored.and_then(|shape| shape.0.first());
    comparison.visit(0, 0, root, "state")?;
    Ok(comparison.edit)
}

struct Comparison<'a> {
    /// Each node is taken out when it is visited, in case a stored shape is no tree.
    unvisited: Vec<Option<&'a Node<'a>>>,
    trace: &'a Trace,
    restored: Option<&'a Shape<'a>>,
    has_variant: &'a dyn Fn(usize, u32) -> bool,
    edits: Edits,
    depth: usize,
    edit: Option<String>,
}

impl<'a> Comparison<'a> {
    /// Visits one place, which is a node of the stored shape, a part of the trace, and possibly a node of the restored shape.
    fn visit(
        &mut self,
        node: usize,
        part: usize,
        restored: Option<&'a Node<'a>>,
        place: &str,
    ) -> Result<(), String> {
        let node = self.unvisited.get_mut(node).and_then(Option::take);
        let Some(node) = node.filter(|_| self.depth < MAX_DEPTH) else {
            return Ok(());
        };
        let (part, expected) = self.trace.expected(part);
        match (expected, node.content) {
            (Expected::Signed, Content::Unsigned) | (Expected::Unsigned, Content::Signed) => {
                return Err(format!(
                    "`{place}` has changed between a signed and an unsigned integer"
                ));
            }
            (Expected::Fields(names), _) => self.check_fields(node, names, place)?,
            _ => {}
        }
        for (at, &(step, child)) in node.children.iter().enumerate() {
            // Serde reports neither `skip_serializing`, nor `skip_serializing_if` in a tuple struct or a tuple variant.
            let (written, read) = match (step, expected) {
                (Step::Item { len, .. }, Expected::Items(read)) => (len, read),
                (Step::Field(_), Expected::Fields(names)) => {
                    (node.children.len(), self.trace.len(part).min(names.len()))
                }
                _ => (0, 0),
            };
            if self.edits == Edits::Excluded && written < read {
                return Err(format!(
                    "serde has skipped a field of `{place}`: it has written {written}, but {read} are read"
                ));
            }
            let (slot, place) = match (step, expected) {
                (Step::Field(name), Expected::Fields(names)) => {
                    let (stored, read) = (node.children.len(), self.trace.len(part));
                    // With aliases, the position of a name is not that of its field.
                    let has_no_aliases = names.len() == read || names.len() == stored;
                    let named = names.iter().position(|it| *it == name);
                    let unmoved = (stored == read || stored == names.len()).then_some(at);
                    let Some(slot) = named.filter(|_| has_no_aliases).or(unmoved) else {
                        continue;
                    };
                    (slot, format!("{place}.{name}"))
                }
                (Step::Variant(index, name), Expected::Variants(names)) => {
                    if self.has_variant_moved(part, restored, (index, name), names) {
                        return Err(format!("the variant `{place}::{name}` has moved"));
                    }
                    (index as usize, format!("{place}::{name}"))
                }
                (Step::Item { index, len }, Expected::Items(read)) if len == read => {
                    (index, format!("{place}.{index}"))
                }
                (Step::Element, Expected::Elements) | (Step::Key, Expected::Entries) => {
                    (0, format!("{place}[_]"))
                }
                (Step::Value, Expected::Entries) => (1, format!("{place}[_]")),
                (Step::Some, Expected::Optional) => (0, place.to_owned()),
                _ => continue,
            };
            let Some(part) = self.trace.child(part, slot) else {
                continue;
            };
            let restored = restored.and_then(|node| counterpart(node, step, slot));
            let restored = restored.and_then(|(_, node)| self.restored?.0.get(node));
            self.depth += 1;
            self.visit(child, part, restored, &place)?;
            self.depth -= 1;
        }
        Ok(())
    }

    fn check_fields(&mut self, node: &Node<'_>, names: Names, place: &str) -> Result<(), String> {
        let stored = node.children.iter().filter_map(|(step, child)| {
            match (step, self.unvisited.get(*child)?) {
                (Step::Field(name), Some(child)) if child.content != Content::Empty => Some(*name),
                _ => None,
            }
        });
        let stored: Vec<&str> = stored.collect();
        let change = || format!("`{place}` had the fields {stored:?}, and now has {names:?}");
        // More names can be aliases, or the fields of a struct that was inlined. Fewer names can mean that fields were grouped into a
        // struct. Each such name shifts the later ones, although the bytes stay in place.
        let more = names.len().saturating_sub(stored.len());
        let fewer = stored.len().saturating_sub(names.len());
        for (was, name) in stored.iter().enumerate() {
            let is = names.iter().position(|it| it == name);
            if is.is_some_and(|is| is + fewer < was || is > was + more) {
                return Err(format!(
                    "the field `{place}.{name}` has moved: {}",
                    change()
                ));
            }
        }
        if stored.len() != names.len() && !stored.is_empty() {
            self.edit.get_or_insert_with(change);
        }
        Ok(())
    }

    fn has_variant_moved(
        &self,
        part: usize,
        restored: Option<&Node<'_>>,
        (index, name): (u32, &str),
        names: Names,
    ) -> bool {
        let Some(position) = names.iter().position(|it| *it == name) else {
            return false;
        };
        let step = Step::Variant(index, name);
        let today = restored.and_then(|node| counterpart(node, step, 0));
        let is_edited = self.restored.is_none() || today.is_some_and(|(it, _)| it != step);
        let exists = |index| (self.has_variant)(part, u32::try_from(index).unwrap_or(u32::MAX));
        match position.checked_sub(index as usize) {
            None => true,
            Some(0) => false,
            // Aliases explain the shift only if the enum has that many fewer variants than names. With `#[serde(other)]`, every index
            // exists, so the number of variants is unknown.
            Some(shift) => is_edited && exists(names.len() - shift) && !exists(names.len()),
        }
    }
}

/// The child of a restored node that was read from the bytes of a stored step. `slot` is the position at which a field was read.
fn counterpart<'a>(node: &Node<'a>, stored: Step<'_>, slot: usize) -> Option<(Step<'a>, usize)> {
    let found = node
        .children
        .iter()
        .find(|(step, _)| match (*step, stored) {
            (Step::Variant(index, _), Step::Variant(stored, _)) => index == stored,
            (step, stored) => step == stored,
        });
    let is_field = matches!(stored, Step::Field(_));
    let renamed = node.children.get(slot).filter(|_| is_field);
    found.or(renamed).copied()
}

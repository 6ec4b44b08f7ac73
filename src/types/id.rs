//! The name of a node: the [`Id`] that every type of this crate is generic over, and [`NodeId`], its default.

use std::any::Any;
use std::borrow::Borrow;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// A type that can identify nodes, such as [`NodeId`], `u64`, a UUID or a `SocketAddr`.
///
/// This trait has a blanket implementation for every type with these bounds. Ids are cloned often, so cloning should be
/// cheap. Their order breaks ties between otherwise equal nodes, so it must be the same on every node.
///
/// # Stored and sent ids
/// The stores, the codecs and the mesh of this crate encode ids with [postcard](https://docs.rs/postcard), which stores no names of fields
/// or variants. They refuse an id that does not read back equal, with an error that names its type. Strings, integers, and types that
/// derive `Serialize` and `Deserialize` without attributes always work. Avoid `untagged`, `tag`, `flatten`, `skip` and
/// `skip_serializing_if`.
///
/// A store checks its node's id when it is opened, and the other ids before it saves them. A node whose store refuses an id stops, and
/// its stored data stays intact.
pub trait Id: Clone + Eq + Ord + Hash + fmt::Debug + Send + Sync + Unpin + 'static {}

impl<T: Clone + Eq + Ord + Hash + fmt::Debug + Send + Sync + Unpin + 'static> Id for T {}

/// A node's name: 1 to 63 bytes of text without whitespace. Cloning it costs one atomic increment.
///
/// ```
/// use streamraft::NodeId;
///
/// let id: NodeId = "orders-1".parse()?;
/// assert_eq!(id.as_str(), "orders-1");
/// assert_eq!(
///     "orders 1".parse::<NodeId>().unwrap_err().to_string(),
///     r#"node id: "orders 1" (8 bytes): it must have 1 to 63 bytes and no white space"#,
/// );
/// # Ok::<(), streamraft::ConfigError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(Arc<str>);

impl NodeId {
    /// The maximum length of a name, in bytes. A DNS label has the same limit, so the host name of a Kubernetes pod
    /// fits.
    pub const MAX_LEN: usize = 63;

    /// The name, if it is valid. `config/node_id.rs` makes an error of `None`.
    pub(crate) fn checked(name: &str) -> Option<Self> {
        let is_valid =
            (1..=Self::MAX_LEN).contains(&name.len()) && !name.contains(char::is_whitespace);
        is_valid.then(|| Self(name.into()))
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl AsRef<str> for NodeId {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for NodeId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl PartialEq<str> for NodeId {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for NodeId {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

/// Lists ids with quotes and escapes around each name, which reveal a wrong separator, a stray quote or an invisible character.
pub(crate) fn quoted<'a, I: Id>(ids: impl IntoIterator<Item = &'a I>) -> String {
    let quote = |id: &I| match (id as &dyn Any).downcast_ref::<NodeId>() {
        Some(name) => format!("{:?}", name.as_str()),
        None => format!("{id:?}"),
    };
    ids.into_iter().map(quote).collect::<Vec<_>>().join(", ")
}

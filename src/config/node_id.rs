//! How text becomes a [`NodeId`], or an error that names the setting.

use std::str::FromStr;

use super::ConfigError;
use crate::types::id::NodeId;

impl NodeId {
    /// Validates a name and copies it.
    ///
    /// # Errors
    /// Returns [`ConfigError::InvalidId`] if the name is empty, too long, or contains whitespace.
    pub fn new(name: impl AsRef<str>) -> Result<Self, ConfigError> {
        Self::from_setting("node id", name.as_ref())
    }

    /// Checks a name. An error names the setting that holds it.
    pub(crate) fn from_setting(field: &'static str, name: &str) -> Result<Self, ConfigError> {
        Self::checked(name).ok_or_else(|| ConfigError::InvalidId {
            field,
            id: name.chars().take(Self::MAX_LEN).collect(),
            len: name.len(),
        })
    }
}

impl FromStr for NodeId {
    type Err = ConfigError;

    fn from_str(name: &str) -> Result<Self, ConfigError> {
        Self::new(name)
    }
}

impl TryFrom<&str> for NodeId {
    type Error = ConfigError;

    fn try_from(name: &str) -> Result<Self, ConfigError> {
        Self::new(name)
    }
}

impl TryFrom<String> for NodeId {
    type Error = ConfigError;

    fn try_from(name: String) -> Result<Self, ConfigError> {
        Self::new(name)
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for NodeId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for NodeId {
    /// Validates the name as [`NodeId::new`] does, because the bytes may come from another node.
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Name;
        impl serde::de::Visitor<'_> for Name {
            type Value = NodeId;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(
                    f,
                    "a node id of 1 to {} bytes without white space",
                    NodeId::MAX_LEN
                )
            }
            fn visit_str<E: serde::de::Error>(self, name: &str) -> Result<NodeId, E> {
                NodeId::new(name).map_err(E::custom)
            }
        }
        deserializer.deserialize_str(Name)
    }
}

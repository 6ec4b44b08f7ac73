//! The vocabulary of all other modules: ids, memberships, states, messages and errors.

pub(crate) mod error;
pub(crate) mod id;
#[cfg(any(feature = "codec", feature = "file", feature = "raft-redb"))]
pub(crate) mod id_check;
pub(crate) mod membership;
pub(crate) mod message;
#[cfg(feature = "serde")]
pub(crate) mod shared;
pub(crate) mod state;
#[cfg(feature = "codec")]
pub(crate) mod unreadable;
pub(crate) mod wall_clock;

//! Polls a node together with its transport: `Over` does it alone, and an `Adapter` lets two calls to `forward` do it.

pub(crate) mod adapter;
pub(crate) mod closing;
pub(crate) mod monitor;
pub(crate) mod outgoing;
pub(crate) mod over;

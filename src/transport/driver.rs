//! Polls a node together with its transport: `Over` does it alone, and an `Adapter` lets two calls to `forward` do it. Both reach the
//! transport through a `Link`.

pub(crate) mod adapter;
pub(crate) mod closing;
pub(super) mod link;
mod outgoing;
pub(crate) mod over;

/// How many messages one poll moves in each direction before it lets other tasks run.
pub(super) const ROUNDS: usize = 64;

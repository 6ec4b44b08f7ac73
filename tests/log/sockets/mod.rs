//! Nodes over real sockets.

mod encrypted;
pub(crate) mod loopback;

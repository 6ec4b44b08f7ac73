//! Rules that hold for any input to the codecs, to one election, to nodes with a log, and to the file that stores a
//! vote.
//!
//! Each check makes its input of bytes, so that it can be used twice. Here, every test run tries random bytes. In
//! `tests/fuzz`, a fuzzer searches for the bytes that matter.

pub(crate) mod client;
pub(crate) mod codec;
pub(crate) mod election;
pub(crate) mod log;
pub(crate) mod store;

#[cfg(test)]
mod twins;

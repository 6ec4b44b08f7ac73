//! Helpers that examples and tests share. None of them is about elections.

pub mod folder;
pub mod log;
pub mod process;
pub mod reserved_port;

//! The check for linearizability, which `replicated` shares with the tests of the log.
#![expect(dead_code, reason = "`tests/log` and `tests/programs` use the rest")]

#[path = "../log/linear/book.rs"]
pub(crate) mod book;
#[path = "../log/linear/history.rs"]
pub(crate) mod history;

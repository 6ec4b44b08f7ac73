//! The part of a node's state that matters: two nodes with the same view behave the same from here on. `../tables.rs` checks that on
//! every run.
//!
//! `../view.rs` defines the view of an election. The log is shown nearly unchanged.

use std::fmt::{Debug, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use streamraft::raft::Replication;

use crate::log::bounds::TIMEOUT;
use crate::view::{Value, assert_declared, nanos, ticks, write};

/// Fields that no rule reads within the bounds of a run.
const NEVER: [(&str, &str); 13] = [
    // Constant for a node's whole life.
    ("Replication", "limits"),
    ("Replication", "cluster"),
    ("Replication", "leadership_timeout"),
    ("Replication", "stats"),
    // Counts of all bytes that ever went through, far below every limit.
    ("Tail", "end"),
    ("TailBatch", "end"),
    ("FollowerProgress", "sent"),
    ("FollowerProgress", "acknowledged"),
    ("Load", "total"),
    // These follow from the pending writes, which are part of the view.
    ("Load", "entries"),
    ("Load", "parts"),
    ("Load", "flushing"),
    // Only a buffer for counting.
    ("LeaderState", "counts"),
];

/// The view of a node with a log at `now`, together with `rest`, and a digest of all of it.
pub(crate) fn view(
    raft: &Replication<u8>,
    now: Instant,
    rest: &(impl Debug + Hash),
) -> (String, u64) {
    let text = format!("{raft:?}");
    // Batches and snapshot parts are shown in words. The hyphens make each a single value for the parser.
    let text = text
        .replace(" to ", "-to-")
        .replace(" of term ", "-of-term-");
    let text = text.replace(" of ", "-of-").replace("::", "-");
    let text = text
        .replace("entries ", "entries-")
        .replace("bytes ", "bytes-");
    let mut out = String::with_capacity(text.len());
    let writer = Writer { now: nanos(now) };
    writer.write(&Value::of(&text), &mut out);
    // The text does not show the content of entries everywhere. `rest` has it.
    let mut hasher = DefaultHasher::new();
    rest.hash(&mut hasher);
    let _ = write!(out, "{:x}", hasher.finish());
    text.hash(&mut hasher);
    (out, hasher.finish())
}

struct Writer {
    now: i128,
}

impl Writer {
    fn write(&self, value: &Value<'_>, out: &mut String) {
        match value {
            Value::Plain(text) => out.push_str(text),
            Value::Fields("Instant", _) => {
                let since = ticks(value.nanos() - self.now).max(-i64::from(TIMEOUT));
                let _ = write!(out, "{since}");
            }
            Value::Fields("Election", _) => {
                write(value, self.now, TIMEOUT.into(), true, out);
            }
            Value::Fields(name, fields) => {
                out.push('{');
                let shown = fields
                    .iter()
                    .filter(|(field, _)| !NEVER.contains(&(name, field)));
                for (_, value) in shown {
                    self.write(value, out);
                    out.push(' ');
                }
                out.push('}');
            }
            Value::Items(name, open, items) => {
                out.push_str(name);
                out.push(*open);
                for item in items {
                    self.write(item, out);
                    out.push(' ');
                }
                out.push(')');
            }
        }
    }
}

#[test]
fn every_field_that_the_log_view_names_exists() {
    assert_declared(&["raft/replication", "raft/tail"], &NEVER);
}

//! State machines on the byte-level API: sessions, snapshots, new rules, comparisons and repairs.

mod comparisons;
pub(crate) mod new_rules;
mod repairs;
mod session_table;
mod sessions;
mod state_machine;

//! Whole replicas in this process, the programs of the last release, and the data of all releases.
//! `tests/programs` runs replicas as processes.

mod cut_runs;
mod doubtful_settings;
mod env_files;
mod expiring_state;
mod first_start;
mod healthy_state;
mod incidents;
mod mistakes;
mod nobody_fit;
mod peer_settings;
mod registers;
#[path = "../released/46c01af.rs"]
mod released_46c01af;
mod run_chances;
mod secret_references;
mod service;
mod slow_saves;
mod stored;
mod strangers;
mod streams;
mod typed_settings;
mod with_register;

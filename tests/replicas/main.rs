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
#[path = "../released/02ef48e.rs"]
mod released_02ef48e;
mod run_chances;
mod secret_references;
mod service;
mod slow_saves;
mod stored;
mod strangers;
mod streams;
mod typed_settings;
mod with_register;

//! Measures the cost of routing: the call itself, the extra hop, and how long requests wait while replicas stop, start and die.
//!
//! Run `cargo bench --package routing-bench`. The replicas are processes on this host, with a register in a file.

#[cfg(unix)]
#[path = "../../tests/programs/routing/service.rs"]
mod service;

#[cfg(unix)]
mod measure;

fn main() {
    #[cfg(unix)]
    match std::env::var_os(service::REPLICA) {
        Some(_) => service::replica(),
        None => measure::all(),
    }
}

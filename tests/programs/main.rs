//! Runs the examples and other real processes as a user does. This is the second level of tests: it takes minutes, and some
//! tests need root or a server. Plain `cargo test` leaves it out. `tests/long` runs it, and so does `cargo test --test programs`.
#![cfg(unix)]

mod alerts;
mod bucket_mounts;
mod certs;
mod compiler_errors;
mod disk;
mod faults;
mod fences;
mod frozen_writer;
mod groups;
mod job;
mod kv;
mod linear;
mod manifests;
mod member;
mod outbox;
mod processes;
mod replicas;
mod routing;
mod row_locks;
mod schedule;
mod settings;
mod shares;
mod singleton;
mod skips;
mod transports;
mod vote_disks;

fn ms(millis: u64) -> std::time::Duration {
    std::time::Duration::from_millis(millis)
}

//! Runs the examples and other real processes as a user does.
#![cfg(unix)]
#![expect(
    clippy::duplicate_mod,
    reason = "the examples of transports share files"
)]

mod certs;
mod faults;
mod fences;
mod groups;
mod job;
mod kv;
mod manifests;
mod member;
#[cfg(target_os = "linux")]
mod once;
mod processes;
mod registers;
#[path = "../released/0d6ee5b.rs"]
mod released_0d6ee5b;
#[path = "../released/3335a9c.rs"]
mod released_3335a9c;
#[path = "../released/591148c.rs"]
mod released_591148c;
#[path = "../released/aa73668.rs"]
mod released_aa73668;
#[path = "../released/c45527e.rs"]
mod released_c45527e;
mod replicas;
mod routing;
mod schedule;
mod settings;
mod shares;
mod singleton;
mod skips;
mod stored;
mod transports;
mod typed_settings;

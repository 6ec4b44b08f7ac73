//! A replicated, durable key-value store with an HTTP interface: a template for your own service.
//!
//! ```text
//! cargo run --features heavy --example kv
//! ```
//!
//! This starts three nodes as processes, while clients write and read. It kills each node in turn, and then all at once. At the
//! end, it checks on every node that no acknowledged write is lost. To run the nodes yourself, use three terminals:
//!
//! ```text
//! mkdir -p /tmp/kv/1 /tmp/kv/2 /tmp/kv/3
//! cargo run --features heavy --example kv -- serve --id 1 --listen 127.0.0.1:7101 --http 127.0.0.1:8101 --data /tmp/kv/1 --peer 2=127.0.0.1:7102,127.0.0.1:8102 --peer 3=127.0.0.1:7103,127.0.0.1:8103
//! cargo run --features heavy --example kv -- serve --id 2 --listen 127.0.0.1:7102 --http 127.0.0.1:8102 --data /tmp/kv/2 --peer 1=127.0.0.1:7101,127.0.0.1:8101 --peer 3=127.0.0.1:7103,127.0.0.1:8103
//! cargo run --features heavy --example kv -- serve --id 3 --listen 127.0.0.1:7103 --http 127.0.0.1:8103 --data /tmp/kv/3 --peer 1=127.0.0.1:7101,127.0.0.1:8101 --peer 2=127.0.0.1:7102,127.0.0.1:8102
//! ```
//!
//! In a fourth terminal, write and read while you kill and restart the nodes:
//!
//! ```text
//! cargo run --features heavy --example kv -- put greeting hello
//! cargo run --features heavy --example kv -- get greeting
//! cargo run --features heavy --example kv -- status
//! curl -L -X PUT 127.0.0.1:8102/kv/greeting -d 'hello again'
//! ```
//!
//! # HTTP
//!
//! | request | answer |
//! |---|---|
//! | `PUT /kv/KEY`, the value as body | 200 `{"index":17}`: entry 17 of the log wrote the value, and a majority has it on disk |
//! | `GET /kv/KEY` | the value, after all writes that were acknowledged before (linearizable) |
//! | `GET /kv/KEY?stale` | the value on this node, at once, without asking the leader |
//! | `DELETE /kv/KEY` | 200 `{"index":18,"existed":true}` |
//! | `POST /session`, `DELETE /session/19` | 200 `{"session":19}`: opened, closed |
//! | `GET /status` | the state of this node |
//! | `PUT /members`, `[1,2,4]` as body | changes the voters, one after the other; stop a removed node once the status of a voter that stays has this list and `"confirmed":true` |
//! | `POST /recover`, `[1]` as body | makes a cluster of the survivors, after a lost majority |
//! | `GET /backup` | all keys and values, for `kv restore` |
//!
//! - **Conditions.** `ETag` is the entry that wrote the value. A write with `If-Match: 17` succeeds only if entry 17 wrote the current value.
//!   `If-Match: *` needs an existing key, and `If-None-Match: *` a missing one. Otherwise the answer is 412. `Kv-Version` counts the writes of
//!   a key since it was created. `Kv-Index` is the newest entry that the answer includes.
//! - **Leader.** Other nodes answer 307 with the leader's `Location`, or 503 and `Retry-After` if they know no leader.
//! - **Unknown outcomes.** After 504 `unknown` or a broken connection, a write may have happened. With the headers `Session: 19` and
//!   `Serial: 1` (then 2, 3, ..) you can repeat it at any node: it runs once, and always gets the same answer. A client with several
//!   writes in progress sends `Settled: N` when it has all answers up to serial N. There can be 4,096 sessions. Another one replaces the
//!   least recently used session, whose writes then get 410.
//! - **Errors** have a body in JSON. Programs can use its field `error` (`answer.rs`).
//!
//! # Rules
//!
//! Start all nodes of a new cluster with `--rules 1`. After an upgrade, add the option once you no longer need to roll
//! back to a release without it. `kv status` shows the `rules` in force and, on the leader, the nodes whose values are
//! `differing`.
//!
//! Under rules 1, `index`, `ETag` and `session` are large, unordered numbers that are never reissued after `restore` or
//! `recover`, so an outdated `If-Match` cannot overwrite another client's value. Responses to writes then also have a
//! `Kv-Index`.
//!
//! # A node
//!
//! A node prints one line per change on standard output: the seconds since startup, then
//! `serves id=.. http=.. mesh=..`, and later its role with `term=.. leader=..`. Errors, and the reason why a node has
//! no leader, go to standard error (`RUST_LOG=kv=debug` shows more). If the disk is full, the node gives up leadership,
//! and resumes when there is space. After any other disk error, the process prints the reason and exits with status 1.
//! On Ctrl-C or SIGTERM, the node finishes the requests in progress, hands leadership over, and exits.
//!
//! Clients are not authenticated, so use it in a trusted network only. Nodes that listen beyond loopback need the variable `PEERS_SECRET`:
//! `none`, or a shared secret if you build with `--features streamraft/tls`.
//!
//! # The parts
//!
//! ```text
//!   http.rs ──▶ replica.rs ──▶ Client ──▶ Raft over Mesh, DiskLog (serve.rs)
//!                   ▲                        │
//!                   └── machine.rs ◀── AppliedStream
//! ```
//!
//! To start your own service from it, replace `values.rs` (the state and its changes) and `http.rs` (the interface).

mod admin;
mod answer;
mod args;
mod client;
mod command;
mod http;
mod listen;
mod machine;
mod operator;
mod replica;
mod serve;
mod snapshots;
mod story;
mod values;

use std::io;
use std::process::ExitCode;

use clap::Parser;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

use args::{Arguments, Command};

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(io::stderr)
        .with_target(false)
        .finish()
        .with(example_support::log::filter(
            "warn,streamraft::election=info",
        ))
        .init();
    let done = match arguments.command {
        // Run on a worker thread. The thread of `main` is not one of them, and takes longer to wake.
        Some(Command::Serve(serve)) => match tokio::spawn(serve::run(serve)).await {
            Ok(done) => done,
            Err(error) => Err(error.into()),
        },
        Some(Command::Put(put)) => command::put(put).await,
        Some(Command::Get(get)) => command::get(get).await,
        Some(Command::Delete(delete)) => command::delete(delete).await,
        Some(Command::Status(nodes)) => command::status(nodes).await,
        Some(Command::Members(members)) => operator::members(members).await,
        Some(Command::Recover(recover)) => operator::recover(recover).await,
        Some(Command::Backup(file)) => operator::backup(file).await,
        Some(Command::Restore(file)) => operator::restore(file).await,
        Some(Command::Story) | None => story::run().await,
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kv: {error}");
            ExitCode::FAILURE
        }
    }
}

//! A write to a typed state, while all members run one release, and while they check its command for another one.
//!
//! valgrind runs `typed write NAME NODES` for `counts`. The leader takes each write. With `canary`, all followers run another release.
//!
//! `typed stop NAME NODES` counts the stop of a leader with a state of records. A member makes a digest, and a single node a snapshot.

use std::collections::BTreeMap;
use std::env;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::{FutureExt, Stream};
use serde::{Deserialize, Serialize};
use streamraft::MsgRouter;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::replicated::StateMachine;
use tokio::runtime::Runtime;
use tokio::task::unconstrained;

use peers::callgrind::{TIMES, measured};
use peers::election::core::configs;
use peers::streams::{EVENT_INTERVAL, runtime};

/// Each type of state counts as another release.
#[derive(Default, Serialize, Deserialize)]
struct Bank<const RELEASE: u8> {
    total: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit { account: String, amount: u64 },
}

impl<const RELEASE: u8> StateMachine for Bank<RELEASE> {
    type Command = Command;
    type Answer = u64;

    fn apply(&mut self, Command::Deposit { amount, .. }: Command, _: u32) -> u64 {
        self.total += amount;
        self.total
    }
}

/// The count of a stop is that of this many records. More would make the state large enough for another thread, which is not counted.
const RECORDS_PER_COUNT: u64 = 10;

#[derive(Default, Serialize, Deserialize)]
struct Users(BTreeMap<u64, User>);

#[derive(Serialize, Deserialize)]
struct User {
    name: String,
    logins: u64,
    roles: Vec<String>,
    phone: Option<String>,
}

impl StateMachine for Users {
    /// The number of users to create.
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, count: u64, _: u32) {
        let user = |id| User {
            name: format!("user {id}"),
            logins: id % 1_000,
            roles: vec!["reader".to_owned()],
            phone: None,
        };
        self.0.extend((0..count).map(|id| (id, user(id))));
    }
}

struct Node {
    raft: Raft<MemoryLog<u64>, u64>,
    applying: LocalBoxFuture<'static, ()>,
    is_due: bool,
}

/// Starts the nodes. `replicate` gives each one its state machine.
fn start(
    runtime: &Runtime,
    count: u64,
    mut replicate: impl FnMut(&mut Raft<MemoryLog<u64>, u64>) -> LocalBoxFuture<'static, ()>,
) -> Vec<Node> {
    let _guard = runtime.enter();
    let node = |config| {
        let mut raft =
            Raft::new(config, LogLimits::default(), MemoryLog::new()).expect("good settings");
        Node {
            applying: replicate(&mut raft),
            raft,
            is_due: true,
        }
    };
    configs(count).into_iter().map(node).collect()
}

/// Polls every node, and polls those that receive messages again, until no messages are left.
fn pump(nodes: &mut [Node], context: &mut Context<'_>) {
    nodes.iter_mut().for_each(|node| node.is_due = true);
    while let Some(at) = nodes.iter().position(|node| node.is_due) {
        nodes[at].is_due = false;
        while let Poll::Ready(Some(output)) = Pin::new(&mut nodes[at].raft).poll_next(context) {
            if let MsgRouter::ToNode(to, message) = output.expect("no node fails") {
                let other = &mut nodes[to as usize - 1];
                other.raft.on_receive(at as u64 + 1, message);
                other.is_due = true;
            }
        }
        assert!(nodes[at].applying.poll_unpin(context).is_pending());
    }
}

/// Drives the nodes until this work is done.
fn during<F: Future>(nodes: &mut [Node], work: F) -> impl Future<Output = F::Output> {
    unconstrained(async move {
        let mut work = pin!(work);
        let drive = |context: &mut Context<'_>| {
            let output = work.as_mut().poll(context);
            if output.is_pending() {
                pump(nodes, context);
            }
            output
        };
        poll_fn(drive).await
    })
}

fn main() {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let [work, name, count] = &arguments[..] else {
        panic!("usage: typed write one-release|canary NODES, or typed stop NAME NODES");
    };
    let (runtime, count) = (runtime(EVENT_INTERVAL), count.parse().expect("a number"));
    match work.as_str() {
        "stop" => count_stop(&runtime, count),
        _ => count_writes(&runtime, count, name == "canary"),
    }
}

fn count_stop(runtime: &Runtime, count: u64) {
    let mut handles = Vec::new();
    let mut nodes = start(runtime, count, |raft| {
        let (handle, applying) = raft.replicate::<Users>();
        handles.push(handle);
        applying.then(|()| pending()).boxed_local()
    });
    runtime.block_on(during(&mut nodes, async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        let written = handles[0].write(TIMES as u64 * RECORDS_PER_COUNT).await;
        written.expect("it is applied");
    }));
    measured(&mut || {
        let _guard = runtime.enter();
        nodes[0].raft.stop();
        runtime.block_on(during(&mut nodes, handles[0].ended()));
    });
}

fn count_writes(runtime: &Runtime, count: u64, has_canary: bool) {
    let mut handles = Vec::new();
    let mut nodes = start(runtime, count, |raft| {
        if has_canary && !handles.is_empty() {
            return raft.replicate::<Bank<1>>().1.boxed_local();
        }
        let (handle, applying) = raft.replicate::<Bank<2>>();
        handles.push(handle);
        applying.boxed_local()
    });
    let write = async || {
        for amount in 0..TIMES as u64 {
            let account = "alice".to_owned();
            let written = handles[0].write(Command::Deposit { account, amount }).await;
            written.expect("it is applied");
        }
    };
    runtime.block_on(during(&mut nodes, async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        write().await;
    }));
    assert!(nodes[0].raft.leadership().is_leader(), "it campaigns first");
    measured(&mut || runtime.block_on(during(&mut nodes, write())));
}

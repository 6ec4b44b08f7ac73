//! A write to a typed state, while all members run one release, and while they check its command for another one.
//!
//! valgrind runs `typed write NAME NODES` for `counts`. The leader takes each write. With `canary`, all followers run another release.

use std::env;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::{FutureExt, Stream};
use serde::{Deserialize, Serialize};
use streamraft::MsgRouter;
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::replicated::StateMachine;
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

struct Node {
    raft: Raft<MemoryLog<u64>, u64>,
    applying: LocalBoxFuture<'static, ()>,
    is_due: bool,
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
    let arguments: Vec<_> = env::args().skip(2).collect();
    let [name, count] = &arguments[..] else {
        panic!("usage: typed write one-release|canary NODES");
    };
    let (runtime, mut handles) = (runtime(EVENT_INTERVAL), Vec::new());
    let node = |config| {
        let _guard = runtime.enter();
        let mut raft =
            Raft::new(config, LogLimits::default(), MemoryLog::new()).expect("good settings");
        let applying = if name == "canary" && !handles.is_empty() {
            raft.replicate::<Bank<1>>().1.boxed_local()
        } else {
            let (handle, applying) = raft.replicate::<Bank<2>>();
            handles.push(handle);
            applying.boxed_local()
        };
        Node {
            raft,
            applying,
            is_due: true,
        }
    };
    let configs = configs(count.parse().expect("a number"));
    let mut nodes: Vec<_> = configs.into_iter().map(node).collect();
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

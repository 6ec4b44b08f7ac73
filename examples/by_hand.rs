//! Polls a node by hand inside your own pinned `Stream`. Run it with `cargo run --example by_hand`.
//!
//! The node needs no sink, combinator or task. `on_receive` accepts incoming messages, and `poll_next` returns
//! outgoing messages and state changes. An idle node returns `Pending` until its timer or a message wakes the task.
//! Three workers are connected in memory.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{SinkExt, Stream, StreamExt, stream};
use pin_project::pin_project;
use streamraft::transport::{MemoryNetwork, MemoryTransport};
use streamraft::{Config, MsgRouter, NodeId, NodeState, TinyRaft};
use tokio::time::{Instant, Sleep, sleep};

const PAUSE: Duration = Duration::from_millis(200);

/// A leader resigns after this many jobs.
const JOBS_PER_TERM: u32 = 3;

enum Event {
    State(NodeState),
    Job { token: u64 },
}

/// A stream of a node's states, and of a job every `PAUSE` while that node leads.
#[pin_project]
struct Worker {
    #[pin]
    node: TinyRaft,
    // `Sleep` is not `Unpin`, so a worker is not either.
    #[pin]
    next_job: Sleep,
    jobs: u32,
    peers: MemoryTransport,
}

impl Stream for Worker {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        let mut this = self.project();
        while let Poll::Ready(Some(Ok((from, message)))) = this.peers.poll_next_unpin(cx) {
            this.node.on_receive(from, message);
        }
        // Poll the node until it is pending. Only then will its timer wake this task.
        while let Poll::Ready(item) = this.node.as_mut().poll_next(cx) {
            match item {
                Some(MsgRouter::ToSelf(state)) => return Poll::Ready(Some(Event::State(state))),
                Some(MsgRouter::ToNode(to, message)) => {
                    // Never wait for a slow peer. The node repeats every message that matters.
                    if this.peers.poll_ready_unpin(cx).is_ready() {
                        let Ok(()) = this.peers.start_send_unpin((to, message));
                        let _ = this.peers.poll_flush_unpin(cx);
                    }
                }
                Some(_) => {}
                None => return Poll::Ready(None),
            }
        }
        loop {
            ready!(this.next_job.as_mut().poll(cx));
            this.next_job.as_mut().reset(Instant::now() + PAUSE);
            if this.node.is_leader() {
                let token = this.node.state().term();
                *this.jobs += 1;
                if this.jobs.is_multiple_of(JOBS_PER_TERM) {
                    this.node.resign();
                }
                return Poll::Ready(Some(Event::Job { token }));
            }
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (network, names) = (MemoryNetwork::new(), ["a", "b", "c"]);
    let mut workers = stream::SelectAll::new();
    for name in names {
        let worker = Worker {
            node: TinyRaft::new(Config::new(name, names)?)?,
            next_job: sleep(PAUSE),
            jobs: 0,
            peers: network.connect(NodeId::new(name)?),
        };
        workers.push(Box::pin(worker.map(move |event| (name, event))));
    }

    let mut jobs = 0;
    while jobs < 2 * JOBS_PER_TERM
        && let Some((name, event)) = workers.next().await
    {
        match event {
            Event::State(state) if state.lease().is_some() => println!("{name} leads"),
            Event::State(_) => {}
            Event::Job { token } => {
                jobs += 1;
                println!("  {name} does job {jobs}, with fencing token {token}");
            }
        }
    }
    Ok(())
}

//! Polls a node by hand inside your own pinned `Stream`. Run it with `cargo run --example by_hand`.
//!
//! The example uses no sink, combinator or task. `on_receive` accepts incoming messages, and `poll_next` returns
//! outgoing messages and state changes. An idle node returns `Pending` until its timer or a message wakes the task.
//! Three workers are connected by channels.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use pin_project::pin_project;
use streamraft::{Config, Message, MsgRouter, NodeId, NodeState, TinyRaft};
use tokio::sync::mpsc;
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
    inbox: mpsc::Receiver<(NodeId, Message)>,
    peers: BTreeMap<NodeId, mpsc::Sender<(NodeId, Message)>>,
}

impl Stream for Worker {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        let mut this = self.project();
        while let Poll::Ready(Some((from, message))) = this.inbox.poll_recv(cx) {
            this.node.on_receive(from, message);
        }
        // Poll the node until it is pending. Only then will its timer wake this task.
        while let Poll::Ready(item) = this.node.as_mut().poll_next(cx) {
            match item {
                Some(MsgRouter::ToSelf(state)) => return Poll::Ready(Some(Event::State(state))),
                Some(MsgRouter::ToNode(to, message)) => {
                    // Never wait for a slow peer. The node repeats every message that matters.
                    let _ = this.peers[&to].try_send((this.node.node_id().clone(), message));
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
    let (mut peers, mut inboxes) = (BTreeMap::new(), Vec::new());
    for name in ["a", "b", "c"] {
        let (sender, inbox) = mpsc::channel(8);
        peers.insert(NodeId::new(name)?, sender);
        inboxes.push((name, inbox));
    }
    let mut workers = stream::SelectAll::new();
    for (name, inbox) in inboxes {
        let worker = Worker {
            node: TinyRaft::new(Config::new(name, peers.keys())?)?,
            next_job: sleep(PAUSE),
            jobs: 0,
            inbox,
            peers: peers.clone(),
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

//! A network that loses, delays, duplicates and reorders messages, and whose links can be cut in each direction.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender};
use streamraft::raft::{Batch, RaftMessage};
use tokio::time::sleep;

use super::ms;
use super::world::{Event, World};

/// A message, and the node that sends or receives it.
pub(super) type Letter = (u64, RaftMessage<u64>);

type Inbox = UnboundedSender<Result<Letter, Infallible>>;

/// The longest delay in milliseconds. A message can outlive its term, and the processes of its sender and its receiver.
pub(super) const MAX_DELAY: u64 = 1_500;

#[derive(Default)]
pub(super) struct Network {
    /// The usual delay is up to this many milliseconds.
    latency: u64,
    /// Of 1,000 messages, this many are lost, as many are duplicated, and as many are late.
    pub(super) noise: Cell<u16>,
    /// The sender and the receiver of each link that is cut, once for each partition that cuts it.
    pub(super) cuts: RefCell<Vec<(u64, u64)>>,
    /// The inbox of each node's last process.
    pub(super) inboxes: RefCell<HashMap<u64, Inbox>>,
    forwarded_writes: RefCell<HashSet<Bytes>>,
    forwarded_reads: RefCell<HashSet<u64>>,
    /// For each node, term and write that was forwarded to that node in that term, the lowest index at which the node has sent it out.
    appended: RefCell<HashMap<(u64, u64, Bytes), Option<u64>>>,
}

impl Network {
    pub(super) fn new(latency: u64, noise: u16) -> Self {
        Self {
            latency,
            noise: Cell::new(noise),
            ..Self::default()
        }
    }
}

/// Carries the messages of one process.
pub(super) async fn carry(world: Rc<World>, from: u64, mut sent: UnboundedReceiver<Letter>) {
    let network = &world.network;
    while let Some((to, message)) = sent.next().await {
        check_copies(&world, from, &message);
        // This loss continues in the stable period, where only a retry to the same leader can make up for it.
        if is_first_attempt(&world, &message) && world.chance(20) {
            continue;
        }
        let is_hit = || world.chance(network.noise.get());
        if network.cuts.borrow().contains(&(from, to)) || is_hit() {
            continue;
        }
        for _ in 0..=u8::from(is_hit()) {
            let delay = world.up_to(if is_hit() { MAX_DELAY } else { network.latency });
            let (own, message) = (Rc::clone(&world), message.clone());
            world.executor.spawn(None, async move {
                sleep(ms(delay)).await;
                note_forwarded(&own, to, &message);
                // The receiver may be down.
                let _ = own.network.inboxes.borrow()[&to].unbounded_send(Ok((from, message)));
            });
        }
    }
}

fn note_forwarded(world: &World, to: u64, message: &RaftMessage<u64>) {
    if let RaftMessage::Forward(forward) = message {
        let mut appended = world.network.appended.borrow_mut();
        for proposal in &forward.proposals {
            let key = (to, forward.header.term, proposal.clone());
            if appended.entry(key).or_default().is_some() {
                world.count(Event::WriteCopyArrived);
            }
        }
    }
}

/// Checks that a leader appends a forwarded write again only after it has committed the first entry.
fn check_copies(world: &World, leader: u64, message: &RaftMessage<u64>) {
    let RaftMessage::AppendEntries(append) = message else {
        return;
    };
    let mut appended = world.network.appended.borrow_mut();
    for entry in append.entries.iter().flat_map(Batch::entries) {
        if let Some(first) = appended.get_mut(&(leader, entry.term, entry.data))
            && entry.term == append.header.term
        {
            let first = *first.insert(first.unwrap_or(u64::MAX).min(entry.index));
            assert!(
                entry.index == first || first <= append.commit,
                "node {leader} has appended its uncommitted entry {first} again, as entry {}",
                entry.index
            );
        }
    }
}

/// Returns whether the message forwards only new requests, and counts the repeated ones.
fn is_first_attempt(world: &World, message: &RaftMessage<u64>) -> bool {
    let RaftMessage::Forward(forward) = message else {
        return false;
    };
    let mut writes = world.network.forwarded_writes.borrow_mut();
    let mut reads = world.network.forwarded_reads.borrow_mut();
    let mut is_first = true;
    for proposal in &forward.proposals {
        if !writes.insert(proposal.clone()) {
            world.count(Event::WriteForwardedAgain);
            is_first = false;
        }
    }
    if forward.read.is_some_and(|id| !reads.insert(id)) {
        world.count(Event::ReadForwardedAgain);
        is_first = false;
    }
    is_first
}

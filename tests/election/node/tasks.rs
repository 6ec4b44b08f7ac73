//! A node can run on several threads, in two halves on two threads, or in the `select!` of futures.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use streamraft::{Command, Inbound, Message, MsgRouter, NodeState, NodeType};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::node::hand::{ELECTION, Node, config, node, shown, start};

type Letter = (u64, Message<u64>);
type State = (u64, NodeState<u64>);

/// One node and its channels.
struct Seat {
    node: Node,
    inbox: UnboundedReceiver<Letter>,
    others: BTreeMap<u64, UnboundedSender<Letter>>,
    shown: UnboundedSender<State>,
}

impl Seat {
    fn pass_on(
        id: u64,
        others: &BTreeMap<u64, UnboundedSender<Letter>>,
        shown: &UnboundedSender<State>,
        item: MsgRouter<u64>,
    ) {
        // Messages to a node that is gone are lost.
        match item {
            MsgRouter::ToSelf(state) => drop(shown.send((id, state))),
            MsgRouter::ToNode(to, message) => drop(others[&to].send((id, message))),
            _ => {}
        }
    }

    /// Runs both halves in one task.
    async fn whole(self) {
        let Self {
            mut node,
            mut inbox,
            others,
            shown,
        } = self;
        let id = *node.node_id();
        loop {
            tokio::select! {
                item = node.next() => match item {
                    Some(item) => Self::pass_on(id, &others, &shown, item),
                    None => return,
                },
                Some((from, message)) = inbox.recv() => node.on_receive(from, message),
            }
        }
    }
}

/// Three nodes that never ran, so that they elect at once, and the channel on which they show their states.
fn seats() -> (Vec<Seat>, UnboundedReceiver<State>) {
    let (shown, states) = unbounded_channel();
    let (senders, inboxes): (BTreeMap<_, _>, Vec<_>) = (1..=3)
        .map(|id| {
            let (sender, inbox) = unbounded_channel();
            ((id, sender), (id, inbox))
        })
        .unzip();
    let seats = inboxes.into_iter().map(|(id, inbox)| Seat {
        node: start(config(id, 3).bootstrap()),
        inbox,
        others: senders.clone(),
        shown: shown.clone(),
    });
    (seats.collect(), states)
}

/// Waits until one node leads with a lease and both others follow it.
async fn elected(states: &mut UnboundedReceiver<State>) {
    let mut newest: BTreeMap<u64, NodeState<u64>> = BTreeMap::new();
    loop {
        let state = timeout(Duration::from_secs(60), states.recv()).await;
        let (id, state) = state
            .expect("an election takes milliseconds")
            .expect("the nodes run");
        newest.insert(id, state);
        let led: Vec<_> = newest
            .values()
            .map(|state| (state.term(), state.leader()))
            .collect();
        let agree = led.len() == 3 && led.iter().all(|one| one.1.is_some() && *one == led[0]);
        if agree && newest.values().any(|state| state.lease().is_some()) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn nodes_elect_a_leader_on_several_threads() {
    let (seats, mut states) = seats();
    for seat in seats {
        tokio::spawn(seat.whole());
    }
    elected(&mut states).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn the_two_halves_of_a_node_work_on_two_threads() {
    let (seats, mut states) = seats();
    for Seat {
        node,
        inbox,
        others,
        shown,
    } in seats
    {
        let id = *node.node_id();
        let (sink, stream) = node.split();
        let letters = UnboundedReceiverStream::new(inbox);
        tokio::spawn(
            letters
                .map(|(from, message)| Ok(Inbound::FromNode(from, message)))
                .forward(sink),
        );
        tokio::spawn(stream.for_each(move |item| {
            Seat::pass_on(id, &others, &shown, item);
            std::future::ready(())
        }));
    }
    elected(&mut states).await;
}

#[tokio::test(start_paused = true)]
async fn closing_the_sink_half_ends_the_stream_half() {
    let (mut sink, stream) = node(1, 1).split();
    let stream = tokio::spawn(stream.collect::<Vec<_>>());
    tokio::time::sleep(ELECTION).await;
    sink.send(Command::SetPriority(2).into())
        .await
        .expect("it was not stopped");
    sink.close().await.expect("closing has no error");
    let items = timeout(ELECTION, stream)
        .await
        .expect("the stream ends")
        .expect("without a panic");
    let kinds: Vec<_> = items
        .iter()
        .filter_map(shown)
        .map(NodeState::node_type)
        .collect();
    assert_eq!(kinds, [NodeType::Leader, NodeType::Follower]);
}

#[tokio::test(start_paused = true)]
async fn a_select_over_a_fused_node_completes_when_it_ends() {
    let (mut node, mut polled, mut complete) = (node(1, 1), 0, false);
    while !complete {
        futures::select! {
            item = node.select_next_some() => {
                polled += 1;
                if shown(&item).is_some_and(|state| state.node_type() == NodeType::Leader) {
                    node.stop();
                }
            }
            complete => complete = true,
        }
    }
    assert_eq!(polled, 2, "it leads, and it does not any more");
}

//! Groups over a transport that works, and over one that fails.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::stream::FusedStream;
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use streamraft::groups::Groups;
use streamraft::{Command, Error, Message, NodeState, NodeType};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::groups::hand::{ELECTION, config};

type Letter = (u64, (u64, Message<u64>));

/// The transport of one machine.
struct Port {
    inbox: mpsc::Receiver<Result<Letter, &'static str>>,
    sent: mpsc::Sender<Letter>,
    /// The next message cannot be sent.
    fails: bool,
}

impl Stream for Port {
    type Item = Result<Letter, &'static str>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.inbox.poll_recv(cx)
    }
}

impl Sink<Letter> for Port {
    type Error = &'static str;

    fn poll_ready(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(if std::mem::take(&mut self.fails) {
            Err("no way out")
        } else {
            Ok(())
        })
    }

    fn start_send(self: Pin<&mut Self>, letter: Letter) -> Result<(), Self::Error> {
        // A message is lost if nobody takes it.
        let _ = self.sent.try_send(letter);
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }
}

type Over = streamraft::Over<Groups<u64, u64>, Port>;
type Inbox = mpsc::Sender<Result<Letter, &'static str>>;

/// Machine 1, which is alone in group 0 and shares group 1 with two others.
fn machine() -> (Over, Inbox, mpsc::Receiver<Letter>) {
    let (inbox_sender, inbox) = mpsc::channel(64);
    let (sent, letters) = mpsc::channel(64);
    let mut groups = Groups::new(&config(1, 3)).unwrap();
    let alone = config(1, 1);
    groups.insert(0, alone).unwrap();
    groups.insert(1, config(1, 3)).unwrap();
    let port = Port {
        inbox,
        sent,
        fails: false,
    };
    (groups.over(port), inbox_sender, letters)
}

async fn next(over: &mut Over) -> Option<Result<(u64, NodeState<u64>), String>> {
    let item = timeout(10 * ELECTION, over.next()).await;
    let item = item.expect("it says something within ten election timeouts");
    item.map(|item| item.map_err(|error| error.to_string()))
}

/// Waits until this group shows this node type.
async fn shows(over: &mut Over, group: u64, node_type: NodeType) {
    loop {
        let (key, state) = next(over).await.expect("it goes on").expect("no error");
        if (key, state.node_type()) == (group, node_type) {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn over_yields_states_takes_commands_and_sends_messages() {
    let (mut over, _inbox, mut letters) = machine();
    shows(&mut over, 0, NodeType::Leader).await;
    shows(&mut over, 1, NodeType::Candidate).await;
    let _ = over.next().now_or_never();
    let (to, (group, _)) = letters.try_recv().expect("it has asked for votes");
    assert_eq!((to, group), (2, 1));
    over.send((0, Command::Resign)).await.unwrap();
    shows(&mut over, 0, NodeType::Follower).await;
    let stranger = over.send((9, Command::Resign)).await;
    assert!(
        matches!(stranger, Err(Error::UnknownGroup { .. })),
        "{stranger:?}"
    );
    over.close().await.unwrap();
    while next(&mut over).await.is_some() {}
    assert!(over.is_terminated());
    assert_eq!(over.send((0, Command::Resign)).await, Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn transport_errors_are_items_and_do_not_end_the_stream() {
    let (mut over, inbox, _letters) = machine();
    inbox.send(Err("no way in")).await.unwrap();
    let mut errors = Vec::new();
    while errors.is_empty() {
        errors.extend(next(&mut over).await.unwrap().err());
    }
    over.transport_mut().fails = true;
    while errors.len() < 2 {
        errors.extend(next(&mut over).await.unwrap().err());
    }
    assert_eq!(
        errors,
        [
            "the transport reported an error: no way in",
            "the transport failed to send: no way out"
        ]
    );
    let _ = timeout(2 * ELECTION, over.next()).await;
    assert!(!over.is_terminated());
}

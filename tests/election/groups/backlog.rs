//! Groups that could send more than their peers can read: nodes that take turns on one slow processor, with deep sockets.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{FutureExt, Sink, Stream, StreamExt};
use streamraft::groups::Groups;
use streamraft::{Config, Message};
use tokio::time::{Instant, advance};

const GROUPS: u64 = 300;

/// The time to send or read a message, as in a debug build on a busy machine.
const COST: Duration = Duration::from_micros(150);

/// For how many milliseconds each node runs. The backlog grows before the slowest one.
const TURNS: [u128; 3] = [10, 30, 50];

type Letter = (usize, (u64, Message<usize>));

/// The id of a node, and the messages that wait for each node.
struct Sockets<'a>(usize, &'a RefCell<[VecDeque<Letter>; 3]>);

impl Stream for Sockets<'_> {
    type Item = Result<Letter, Infallible>;

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(letter) = self.1.borrow_mut()[self.0].pop_front() else {
            return Poll::Pending;
        };
        advance(COST).now_or_never();
        Poll::Ready(Some(Ok(letter)))
    }
}

impl Sink<Letter> for Sockets<'_> {
    type Error = Infallible;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, (to, message): Letter) -> Result<(), Infallible> {
        advance(COST).now_or_never();
        self.1.borrow_mut()[to].push_back((self.0, message));
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.poll_ready(cx)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.poll_ready(cx)
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn groups_settle_although_their_elections_use_up_the_processor() {
    let sockets = RefCell::default();
    let mut nodes = [0, 1, 2].map(|id| {
        let config = Config::with_id(id, 0..3).unwrap().seed(id as u64);
        let mut groups = Groups::new(&config).unwrap();
        (0..GROUPS).for_each(|key| groups.insert(key, config.clone()).unwrap());
        groups.over(Sockets(id, &sockets))
    });
    let began = Instant::now();
    let (mut changed_at, mut leases) = (began, [[false; GROUPS as usize]; 3]);
    while changed_at.elapsed() < Duration::from_secs(3) {
        for (node, leases) in nodes.iter_mut().zip(&mut leases) {
            let turn = Instant::now();
            while turn.elapsed().as_millis() < TURNS[node.transport().0]
                && let Some(item) = node.next().now_or_never()
            {
                let (key, state) = item.unwrap().unwrap();
                (changed_at, leases[key as usize]) = (Instant::now(), state.lease().is_some());
            }
        }
        advance(COST).await;
        assert!(began.elapsed() < Duration::from_secs(40), "no end of it");
    }
    let led = leases.as_flattened().iter().filter(|it| **it).count();
    assert_eq!(led as u64, GROUPS);
}

use futures::{Stream, ready};
use std::pin::Pin;
use std::task::{Context, Poll};
use streamraft::{Leadership, Over, TinyRaft, Token, transport::Mesh};

/// Yields a fencing token on each tick while the node is the leader.
#[pin_project::pin_project]
struct Tokens {
    leadership: Leadership, // created by `node.leadership()`
    #[pin]
    node: Over<TinyRaft, Mesh>, // created by `node.over(mesh)`
    tick: tokio::time::Interval,
}

impl Stream for Tokens {
    type Item = Token;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Token>> {
        let mut this = self.project();
        // Polling runs the election. Once it is `Pending`, a timer or the mesh wakes this task.
        while let Poll::Ready(state) = this.node.as_mut().poll_next(cx) {
            match state {
                Some(Ok(state)) => println!("{} in term {}", state.node_type(), state.term()),
                Some(Err(error)) => eprintln!("{error}"),
                None => return Poll::Ready(None),
            }
        }
        loop {
            ready!(this.tick.poll_tick(cx));
            if let Some(token) = this.leadership.token() {
                return Poll::Ready(Some(token));
            }
        }
    }
}
// end of the snippet

#[tokio::test]
async fn an_embedded_node_yields_tokens_and_its_successor_yields_newer_ones() {
    use futures::StreamExt;

    let all = super::three_nodes().map(|(node, mesh)| Tokens {
        leadership: node.leadership(),
        node: node.over(mesh),
        tick: tokio::time::interval(std::time::Duration::from_millis(10)),
    });
    let mut all = Vec::from(all);
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let next = futures::future::select_all(all.iter_mut().map(StreamExt::next));
        let next = tokio::time::timeout(support::PATIENCE, next).await;
        let (token, leader, _) = next.expect("a leader");
        tokens.push(token.expect("nobody stops it"));
        drop(all.remove(leader));
    }
    assert!(tokens[0] < tokens[1]);
}

use futures::{prelude::*, stream::BoxStream};
use std::pin::Pin;
use std::task::{Context, Poll};
use streamraft::{Over, Term, TinyRaft, transport::Mesh};

/// Yields orders while the node is the leader. A handover waits until the consumer asks for the next one.
#[pin_project::pin_project]
struct Orders {
    #[pin]
    node: Over<TinyRaft, Mesh>,
    orders: BoxStream<'static, (Term, String)>,
}

impl Orders {
    fn new(node: TinyRaft, mesh: Mesh, subscribe: fn() -> BoxStream<'static, String>) -> Self {
        let terms = node.leadership().terms();
        let orders = terms.flat_map(move |term| term.gate(subscribe())).boxed();
        let node = node.over(mesh);
        Self { node, orders }
    }
}

impl Stream for Orders {
    type Item = (Term, String);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut this = self.project();
        // Polling runs the election. Once it is `Pending`, a timer or the mesh wakes this task.
        while let Poll::Ready(state) = this.node.as_mut().poll_next(cx) {
            match state {
                Some(Ok(state)) => println!("{} in term {}", state.node_type(), state.term()),
                Some(Err(error)) => eprintln!("{error}"),
                None => return Poll::Ready(None),
            }
        }
        this.orders.poll_next_unpin(cx)
    }
}
// end of the snippet

#[tokio::test]
async fn an_embedded_node_yields_orders_and_its_successor_has_a_higher_token() {
    use futures::StreamExt;

    let subscribe = || stream::repeat("book".to_owned()).boxed();
    let all = super::three_nodes().map(|(node, mesh)| Orders::new(node, mesh, subscribe));
    let mut all = Vec::from(all);
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let next = future::select_all(all.iter_mut().map(StreamExt::next));
        let next = tokio::time::timeout(support::PATIENCE, next).await;
        let (item, leader, _) = next.expect("a leader");
        tokens.push(item.expect("nobody stops it").0.token());
        drop(all.remove(leader));
    }
    assert!(tokens[0] < tokens[1]);
}

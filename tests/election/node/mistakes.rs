//! A caller's mistake gives an error that says what was wrong. The node is unchanged and stays usable.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures::{Sink, SinkExt, StreamExt};
use streamraft::{Command, Error, Inbound};
use tokio::time::advance;

use crate::node::hand::{
    ELECTION, Node, candidate, crown, drain, follower, hear, heartbeat, leader, message, node,
    orders, poll, serve, willing,
};

/// Expects an error, and checks that neither the node nor its pending output has changed.
fn refused(node: &mut Node, act: impl FnOnce(&mut Node) -> Result<(), Error>) -> Error {
    let (state, stats) = (node.state().clone(), *node.stats());
    let error = act(node).expect_err("a mistake");
    assert_eq!((node.state(), node.stats()), (&state, &stats), "{error}");
    assert_eq!(
        poll(node),
        Poll::Pending,
        "{error}: nothing comes out for it"
    );
    error
}

#[tokio::test(start_paused = true)]
async fn transfer_on_a_non_leader_names_the_known_leader() {
    let mut node = follower();
    let error = refused(&mut node, |node| node.transfer(3));
    assert_eq!(
        error,
        Error::NotLeader {
            leader: Some("2".to_owned())
        }
    );
    assert_eq!(
        error.to_string(),
        "transfer: this node is not the leader: call transfer on 2"
    );

    let mut node = candidate().await;
    let error = refused(&mut node, |node| node.transfer(3));
    assert_eq!(error, Error::NotLeader { leader: None });
    crown(&mut node).await;
}

#[tokio::test(start_paused = true)]
async fn transfer_to_self_or_a_non_voter_is_refused() {
    let mut node = leader().await;
    assert_eq!(
        refused(&mut node, |node| node.transfer(1)),
        Error::TransferToSelf
    );
    let error = refused(&mut node, |node| node.transfer(9));
    assert_eq!(
        error,
        Error::TransferToNonVoter {
            node: "9".to_owned()
        }
    );
    assert!(node.is_leader());
    // The sink refuses it as well.
    let error = refused(&mut node, |node| {
        Pin::new(node).start_send(Command::Transfer(9).into())
    });
    assert_eq!(
        error,
        Error::TransferToNonVoter {
            node: "9".to_owned()
        }
    );
    node.transfer(3)
        .expect("the mistakes before it are forgotten");
    assert_eq!(orders(&drain(&mut node)), [3]);
}

#[tokio::test(start_paused = true)]
async fn a_second_transfer_is_refused_and_the_first_continues() {
    let mut node = leader().await;
    node.transfer(3).expect("it leads, and 3 votes");
    assert_eq!(orders(&drain(&mut node)), [3]);
    for to in [2, 3] {
        let error = refused(&mut node, |node| node.transfer(to));
        assert_eq!(error, Error::TransferRunning { to: "3".to_owned() });
    }
    assert_eq!(node.state().transferring_to(), Some(&3));
}

#[tokio::test(start_paused = true)]
async fn an_ignored_transfer_ends_after_an_election_timeout() {
    let mut node = leader().await;
    let term = node.state().term();
    node.transfer(3).expect("it leads, and 3 votes");
    // All peers answer the heartbeats, but none obeys `TimeoutNow`.
    for _ in 0..11 {
        serve(&mut node, |_, message| willing(message));
        advance(ELECTION / 10).await;
    }
    serve(&mut node, |_, message| willing(message));
    assert_eq!(node.state().transferring_to(), None);
    assert!(
        node.is_leader() && node.state().term() > term,
        "elected anew, so that the order is of an older term"
    );
    node.transfer(3).expect("another one can begin");
}

#[tokio::test(start_paused = true)]
async fn resign_and_mark_alive_are_no_ops_in_the_wrong_role() {
    for mut node in [follower(), candidate().await] {
        let state = node.state().clone();
        node.resign();
        assert_eq!((poll(&mut node), node.state()), (Poll::Pending, &state));
    }
    for mut node in [candidate().await, leader().await] {
        // Take the output that fell due while the other node was set up.
        drain(&mut node);
        let state = node.state().clone();
        node.mark_alive();
        assert_eq!((poll(&mut node), node.state()), (Poll::Pending, &state));
    }
}

/// Every input that reports whether it was accepted.
fn all_inputs(node: &mut Node) -> Vec<(&'static str, Result<(), Error>)> {
    let told = Inbound::FromNode(2, message(node, 1, heartbeat(0)));
    let ready = Pin::new(&mut *node).poll_ready(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(ready) = ready else {
        panic!("poll_ready is always ready")
    };
    let commands = [
        Command::Stop,
        Command::Resign,
        Command::MarkAlive,
        Command::SetNodes(vec![1]),
        Command::Transfer(2),
    ];
    let mut results = vec![
        ("poll_ready", ready),
        (
            "start_send(FromNode)",
            Pin::new(&mut *node).start_send(told),
        ),
        ("transfer", node.transfer(2)),
        ("set_nodes", node.set_nodes([1, 2])),
        ("force_nodes", node.force_nodes([1])),
    ];
    results.extend(commands.map(|command| {
        (
            "start_send(FromSelf)",
            Pin::new(&mut *node).start_send(command.into()),
        )
    }));
    results
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_accepts_no_input() {
    for mut node in [node(1, 3), follower(), candidate().await, leader().await] {
        node.stop();
        let (state, stats) = (node.state().clone(), *node.stats());
        // Once while output is still pending, and once after the end.
        for _ in 0..2 {
            for (name, result) in all_inputs(&mut node) {
                assert_eq!(result, Err(Error::Stopped), "{name}");
            }
            // These methods return no result, so they must have no effect.
            hear(&mut node, 2, 9, heartbeat(0));
            node.set_priority(1);
            node.mark_alive();
            node.resign();
            assert_eq!((node.state(), node.stats()), (&state, &stats));
            while node.next().await.is_some() {}
        }
        assert_eq!(node.send(Command::Resign.into()).await, Err(Error::Stopped));
    }
}

#[tokio::test(start_paused = true)]
async fn an_invalid_node_list_is_refused() {
    let lists = [
        (vec![], Error::NoNodes),
        (
            vec![1, 2, 1],
            Error::DuplicateNode {
                node: "1".to_owned(),
            },
        ),
        ((0..1_025).collect(), Error::TooManyNodes { count: 1_025 }),
    ];
    for mut node in [follower(), candidate().await, leader().await] {
        // Take the output that fell due while the other nodes were set up.
        drain(&mut node);
        for (list, expected) in &lists {
            let set = refused(&mut node, |node| node.set_nodes(list.clone()));
            let sent = refused(&mut node, |node| {
                Pin::new(node).start_send(Command::SetNodes(list.clone()).into())
            });
            let forced = refused(&mut node, |node| node.force_nodes(list.clone()));
            assert_eq!([&set, &sent, &forced], [expected; 3]);
        }
    }
}

//! Nodes with an `Acceptor` and a `Dialer` in turmoil's simulation.

use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use futures::prelude::*;
use streamraft::codec::{FrameCodec, Hello};
use streamraft::transport::{Acceptor, Dialer, PeerAddr, Router};
use streamraft::{Config, TinyRaft};
use turmoil::net::{TcpListener, TcpStream};

use super::{MS, SECOND};

#[derive(Debug, PartialEq)]
enum Event {
    Dial(PeerAddr),
    State { term: u64, leader: Option<u64> },
}

type Entry = (Option<Duration>, u64, Event);

async fn node(id: u64, dialer_seed: u64, history: Sender<Entry>) -> turmoil::Result {
    let record = move |event| history.send((turmoil::sim_elapsed(), id, event)).unwrap();
    let listener = TcpListener::bind("0.0.0.0:7000").await?;
    let incoming = stream::unfold(listener, async |it| {
        Some((it.accept().await.map(|(socket, _)| socket), it))
    });
    let greet = move |socket| async move {
        let greeted = Hello::new("", id).handshake(socket).await;
        greeted.map(|(peer, framed)| (peer, framed.map_codec(FrameCodec::new)))
    };
    let record_dial = record.clone();
    let connect = move |addr: PeerAddr| {
        record_dial(Event::Dial(addr.clone()));
        TcpStream::connect(addr.to_string())
    };
    let peers = (1..=3)
        .filter(|peer| *peer != id)
        .map(|peer| (peer, format!("n{peer}:7000")));
    let dialer = Dialer::with_connector(connect, move |_, socket| greet(socket));
    let dialer = dialer.seed(dialer_seed + id).peers(peers);
    let both = stream::select(Acceptor::with_incoming(incoming, greet), dialer);
    let node = TinyRaft::new(Config::with_id(id, 1..=3)?.seed(id).first_term(1))?;
    let mut states = node.over(Router::from_connections(both));
    while let Some(state) = states.next().await {
        if let Ok(state) = state {
            let (term, leader) = (state.term(), state.leader().copied());
            record(Event::State { term, leader });
        }
    }
    Ok(())
}

/// Restarts each node once.
fn history(dialer_seed: u64) -> Vec<Entry> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(7)
        .simulation_duration(60 * SECOND)
        .tick_duration(5 * MS)
        .max_message_latency(20 * MS)
        .build();
    let (sender, history) = channel();
    for id in 1..=3 {
        let sender = sender.clone();
        sim.host(format!("n{id}"), move || {
            node(id, dialer_seed, sender.clone())
        });
    }
    for id in 1..=3 {
        while sim.elapsed() < 3 * SECOND * id {
            sim.step().unwrap();
        }
        sim.bounce(format!("n{id}"));
    }
    history.try_iter().collect()
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_run_replays_from_its_seeds() {
    let first = history(10);
    assert!(first.iter().any(|it| matches!(
        it.2,
        Event::State {
            leader: Some(_),
            ..
        }
    )));
    assert_eq!(first, history(10));
    assert_ne!(first, history(20));
}

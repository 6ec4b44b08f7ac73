//! Generated sinks that fail for some peers. However such a sink reports its errors, they cost no message to a healthy peer.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use streamraft::Leadership;
use streamraft::transport::Both;
use tokio::time::sleep;

use super::drivers::{AnyTransport, Driver};
use super::kinds::{Id, Kind, Message};
use super::network::{Call, Port};

const SECOND: Duration = Duration::from_secs(1);

/// The minorities of five nodes that leave the leader alive, as positions among its followers.
const MINORITIES: [&[usize]; 10] = [
    &[0, 1],
    &[1, 2],
    &[2, 3],
    &[0, 2],
    &[0, 3],
    &[1, 3],
    &[0],
    &[1],
    &[2],
    &[3],
];

/// The calls that report a failed send.
const REPORTS: [&[Call]; 4] = [
    &[Call::Ready],
    &[Call::Send],
    &[Call::Flush],
    &[Call::Ready, Call::Flush],
];

/// This many seeds pair each minority with each way to report.
pub(super) const CASES: u64 = (MINORITIES.len() * REPORTS.len()) as u64;

/// A combinator of `futures` around the sink. Each one can move an error to a later call.
#[derive(Clone, Copy, Debug)]
enum Layer {
    With,
    Buffer(usize),
    Split,
}

impl Layer {
    fn wrap<K: Kind>(self, transport: AnyTransport<K>) -> AnyTransport<K> {
        match self {
            Self::With => Box::new(transport.with(future::ok)),
            Self::Buffer(capacity) => Box::new(transport.buffer(capacity)),
            Self::Split => {
                let (sink, stream) = transport.split();
                Box::new(Both::new(stream, sink))
            }
        }
    }
}

/// What a seed stands for.
#[derive(Clone, Debug)]
struct Plan {
    driver: Driver,
    minority: &'static [usize],
    reports: &'static [Call],
    /// How many items the sink holds before it must send them.
    capacity: usize,
    /// The share of the polls that return `Pending`.
    pending: f64,
    layers: Vec<Layer>,
}

impl Plan {
    fn new(seed: usize, rng: &mut SmallRng) -> Self {
        let layers = (0..rng.random_range(0..=3)).map(|_| {
            let buffer = Layer::Buffer(rng.random_range(1..=8));
            [Layer::With, buffer, Layer::Split][rng.random_range(0..3)]
        });
        Self {
            layers: layers.collect(),
            driver: Driver::ALL[rng.random_range(0..Driver::ALL.len())],
            minority: MINORITIES[seed % MINORITIES.len()],
            reports: REPORTS[seed / MINORITIES.len() % REPORTS.len()],
            capacity: [0, 1, 2, 8][rng.random_range(0..4)],
            pending: [0.0, 0.3][rng.random_range(0..2)],
        }
    }
}

/// A sink that returns one error for each message to a dead node, and loses no other message.
#[pin_project::pin_project]
struct Publisher<K: Kind> {
    port: Port<Id<K>, Message<K>>,
    dead: Arc<OnceLock<Vec<Id<K>>>>,
    plan: Plan,
    rng: SmallRng,
    buffer: VecDeque<(Id<K>, Message<K>)>,
    unreported: usize,
}

impl<K: Kind> Publisher<K> {
    /// Sends all but `keep` items. If this call reports errors, it stops at the first one.
    fn publish(&mut self, call: Call, keep: usize) -> Result<(), String> {
        loop {
            if self.unreported > 0 && self.plan.reports.contains(&call) {
                self.unreported -= 1;
                return Err("no subscriber".to_owned());
            }
            if self.buffer.len() <= keep {
                return Ok(());
            }
            let item = self.buffer.pop_front().unwrap();
            if self.dead.get().is_some_and(|dead| dead.contains(&item.0)) {
                self.unreported += 1;
            } else {
                self.port.send(item).now_or_never().unwrap()?;
            }
        }
    }

    fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.rng.random_bool(self.plan.pending) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

impl<K: Kind> Sink<(Id<K>, Message<K>)> for Publisher<K> {
    type Error = String;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        ready!(self.poll_turn(cx));
        let keep = self.plan.capacity.saturating_sub(1);
        Poll::Ready(self.publish(Call::Ready, keep))
    }

    fn start_send(mut self: Pin<&mut Self>, item: (Id<K>, Message<K>)) -> Result<(), String> {
        self.buffer.push_back(item);
        let keep = self.plan.capacity;
        self.publish(Call::Send, keep)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        ready!(self.poll_turn(cx));
        Poll::Ready(self.publish(Call::Flush, 0))
    }

    /// Does not flush, so that a driver cannot rely on it.
    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }
}

/// `kind` differs between the kinds of nodes, so that each gets other sinks.
pub(super) async fn a_healthy_majority_keeps_its_leader<K: Kind>(seed: u64, kind: u64) {
    let mut rng = SmallRng::seed_from_u64(seed ^ (kind << 56));
    let plan = Plan::new(seed as usize, &mut rng);
    let nodes = K::nodes::<5>();
    let ports = Port::connect(nodes.each_ref().map(|(id, _)| id.clone()));
    let dead = Arc::new(OnceLock::new());
    let members = nodes.into_iter().zip(ports).map(|((id, mut node), port)| {
        let publisher = Publisher::<K> {
            port: port.clone(),
            dead: Arc::clone(&dead),
            plan: plan.clone(),
            rng: SmallRng::from_rng(&mut rng),
            buffer: VecDeque::new(),
            unreported: 0,
        };
        let mut transport: AnyTransport<K> = Box::new(Both::new(port, publisher));
        for layer in &plan.layers {
            transport = layer.wrap::<K>(transport);
        }
        let view = K::leadership(&mut node);
        (
            id,
            view,
            plan.driver.start::<K>(node, transport, 3_600 * SECOND),
        )
    });
    let mut members: Vec<_> = members.collect();
    sleep(4 * SECOND).await;
    let leader = members.iter().position(|(_, view, _)| view.is_leader());
    let (_, leader, mut running) = members.remove(leader.expect("a leader"));

    let killed = plan.minority.iter().rev().map(|&index| {
        let (id, _, running) = members.remove(index);
        running.task.abort();
        id
    });
    dead.set(killed.collect()).unwrap();
    let seen_by = |view: &Leadership<K::Name>| {
        let state = view.state();
        (state.leader().cloned(), state.term())
    };
    let before = seen_by(&leader);
    for _ in 0..60 {
        sleep(SECOND / 20).await;
        assert!(leader.is_leader(), "{plan:?}");
        for (_, view, _) in &members {
            assert_eq!(seen_by(view), before, "{plan:?}");
        }
    }

    // The handover must arrive too. Dropping an `Over` cannot wait for a sink that is pending.
    if plan.driver == Driver::Over && plan.pending == 0.0 {
        running.task.abort();
    } else {
        running.stop.take().unwrap().send(()).unwrap();
    }
    sleep(K::NOTICE + SECOND / 10).await;
    let has_noticed = members.iter().any(|(_, view, _)| seen_by(view) != before);
    assert!(has_noticed, "no handover: {plan:?}");
}

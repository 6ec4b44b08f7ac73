//! Commands and stops, in a cluster of three whose leader runs a job.

use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{BoxFuture, pending};
use futures::prelude::*;
use streamraft::transport::Adapter;
use streamraft::{Error, Inbound, Leadership, Over, StopOn};
use support::traces::{Log, listen};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use super::kinds::{Id, Kind, Message};
use super::network::Port;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// How long the job takes to finish: far longer than a lease.
const WORK: Duration = Duration::from_secs(5);

/// Far below a lease, so only a handover is that fast.
const HANDOVER: Duration = Duration::from_millis(50);

/// After this time, a new leader has started its job, and knows the followers that can succeed it.
const SETTLING: Duration = Duration::from_secs(2);

type Signal = oneshot::Receiver<()>;
type Transport<K> = Port<Id<K>, Message<K>>;

/// A user's program, which runs a node until the signal.
type Program<K> = dyn FnMut(<K as Kind>::Node, Transport<K>, Signal) -> BoxFuture<'static, ()>;

struct Member<K: Kind> {
    leadership: Leadership<K::Name>,
    program: JoinHandle<()>,
    stop: Option<oneshot::Sender<()>>,
    has_drained: watch::Receiver<bool>,
}

struct Cluster<K: Kind>(Vec<Member<K>>);

/// What followed a stop of the leader.
struct Outcome {
    has_drained: bool,
    /// The time until the leader's program had returned and another node led.
    time: Duration,
    warnings: Log,
}

impl<K: Kind> Cluster<K> {
    /// `work` is how long a job needs after it was asked to finish.
    async fn start(work: Duration, program: &mut Program<K>) -> Self {
        let nodes = K::cluster();
        let ports = Port::connect(nodes.each_ref().map(|(id, _)| id.clone()));
        let members = nodes.into_iter().zip(ports).map(|((_, mut node), port)| {
            let leadership = K::leadership(&mut node);
            let (drained, has_drained) = watch::channel(false);
            tokio::spawn(leadership.each(async move |mut term| {
                term.ending().await;
                sleep(work).await;
                drained.send_replace(true);
            }));
            let (stop, signal) = oneshot::channel();
            Member {
                leadership,
                program: tokio::spawn(program(node, port, signal)),
                stop: Some(stop),
                has_drained,
            }
        });
        let cluster = Self(members.collect());
        let elected = cluster.0.iter().map(|it| it.leadership.elected().boxed());
        let elected = timeout(MINUTE, future::select_all(elected));
        drop(elected.await.expect("a leader"));
        sleep(SETTLING).await;
        cluster
    }

    async fn stop_leader(mut self) -> Outcome {
        let leader = self.0.iter().position(|it| it.leadership.is_leader());
        let mut leader = self.0.remove(leader.expect("a leader"));
        let ((warnings, _guard), since) = (listen(Level::WARN), Instant::now());
        leader.stop.take().unwrap().send(()).unwrap();
        let successors = self.0.iter().map(|it| it.leadership.elected().boxed());
        let both = future::join(&mut leader.program, future::select_all(successors));
        timeout(MINUTE, both).await.expect("an end").0.unwrap();
        self.0.iter().for_each(|it| it.program.abort());
        Outcome {
            has_drained: *leader.has_drained.borrow(),
            time: since.elapsed(),
            warnings,
        }
    }
}

impl Outcome {
    async fn of<K: Kind>(program: &mut Program<K>) -> Self {
        Cluster::<K>::start(WORK, program).await.stop_leader().await
    }

    #[track_caller]
    fn assert_drained(&self) {
        assert!(self.has_drained, "{:?}", self.warnings.lines());
        assert!(self.time < WORK + SECOND, "{:?}", self.time);
        assert_eq!(self.warnings.lines(), [""; 0]);
    }

    #[track_caller]
    fn assert_cut_short(&self, warning: &str) {
        let lines = self.warnings.lines();
        assert!(!self.has_drained);
        assert_eq!(self.warnings.count(warning), 1, "{lines:?}");
    }
}

/// The program of the guide.
fn two_forwards<K: Kind>(
    node: StopOn<K::Node, impl Future + Send + 'static>,
    transport: Transport<K>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (to_peers, from_peers) = Adapter::new(&node, transport).split();
        let (to_node, from_node) = node.split();
        tokio::try_join!(from_node.forward(to_peers), from_peers.forward(to_node)).unwrap();
    })
}

pub(super) async fn rejected_commands_leave_every_node_in_the_election<K: Kind>() {
    let (sender, handles) = std::sync::mpsc::channel();
    let cluster = Cluster::<K>::start(WORK, &mut move |node, transport, signal| {
        let node = StopOn::new(node, signal);
        sender.send(node.handle()).unwrap();
        let [rejected, _] = K::commands();
        let merged = stream::iter([Ok(Inbound::FromSelf(rejected))]);
        Box::pin(async move {
            let (to_peers, from_peers) = Adapter::new(&node, transport).split();
            let (to_node, from_node) = node.split();
            let incoming = stream::select(from_peers, merged).forward(to_node);
            tokio::try_join!(from_node.forward(to_peers), incoming).unwrap();
        })
    })
    .await;
    let handles: Vec<_> = handles.try_iter().collect();
    for handle in &handles {
        let [rejected, accepted] = K::commands();
        let error = handle.send(rejected).await.unwrap_err();
        assert!(matches!(error, Error::NoNodes | Error::NoList), "{error}");
        assert_eq!(handle.clone().send(accepted).await, Ok(()));
    }
    sleep(MINUTE).await;
    assert!(cluster.stop_leader().await.time < WORK + SECOND);
}

pub(super) async fn the_signal_drains_the_job_and_completes_both_forwards<K: Kind>() {
    let mut handles = Vec::new();
    let outcome = Outcome::of::<K>(&mut move |node, transport, signal| {
        let node = StopOn::new(node, signal);
        handles.push(node.handle());
        two_forwards::<K>(node, transport)
    })
    .await;
    if K::DRAIN_TIMEOUT.is_zero() {
        assert!(outcome.time < HANDOVER, "{:?}", outcome.time);
    } else {
        outcome.assert_drained();
    }
}

pub(super) async fn a_hanging_job_delays_the_stop_by_the_drain_timeout<K: Kind>() {
    let mut program =
        |node, transport, signal| two_forwards::<K>(StopOn::new(node, signal), transport);
    let cluster = Cluster::<K>::start(10 * MINUTE, &mut program).await;
    let outcome = cluster.stop_leader().await;
    let expected = K::DRAIN_TIMEOUT..K::DRAIN_TIMEOUT + SECOND;
    assert!(expected.contains(&outcome.time), "{:?}", outcome.time);
    assert_eq!(outcome.warnings.count("input was closed"), 0);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Stop,
    Close,
}

/// Polls `Over`, and takes these steps at the signal.
async fn over<K: Kind>(node: K::Node, transport: Transport<K>, signal: Signal, steps: &[Step]) {
    let (mut commands, states) = Over::new(node, transport).split();
    let stop = async {
        let _ = signal.await;
        for step in steps {
            match step {
                Step::Stop => commands.send(K::stop().unwrap()).await.unwrap(),
                Step::Close => commands.close().await.unwrap(),
            }
        }
    };
    future::join(states.count(), stop).await;
}

pub(super) async fn only_a_second_stop_or_a_second_close_cuts_the_drain_short<K: Kind>() {
    use Step::{Close, Stop};
    let cases: [(&'static [Step], bool); 7] = [
        (&[Stop], true),
        (&[Close], true),
        (&[Stop, Close], true),
        (&[Stop, Stop], false),
        (&[Close, Stop], false),
        (&[Close, Close], false),
        (&[Stop, Close, Close], false),
    ];
    for (steps, drains) in cases {
        println!("{steps:?}");
        let outcome = Outcome::of::<K>(&mut move |node, transport, signal| {
            over::<K>(node, transport, signal, steps).boxed()
        })
        .await;
        if drains {
            outcome.assert_drained();
        } else if let [.., Close] = steps {
            outcome.assert_cut_short("closed twice");
        } else {
            assert!(!outcome.has_drained && outcome.time < SECOND);
        }
    }
}

pub(super) async fn the_signal_does_not_cut_short_the_drain_of_an_earlier_stop<K: Kind>() {
    let outcome = Outcome::of::<K>(&mut |node, transport, signal| {
        let signal = signal.shared();
        let node = StopOn::new(node, signal.clone().then(|_| sleep(SECOND)));
        let handle = node.handle();
        let stop = signal.then(async move |_| handle.send(K::stop().unwrap()).await.unwrap());
        let both = future::join(two_forwards::<K>(node, transport), stop);
        both.map(drop).boxed()
    })
    .await;
    outcome.assert_drained();
}

pub(super) async fn dropping_over_during_a_drain_hands_over_at_once<K: Kind>() {
    let outcome = Outcome::of::<K>(&mut |node, transport, signal| {
        let signal = signal.shared();
        let (stop, stopped) = oneshot::channel();
        let dropped = signal.then(|_| stop.send(()).map(|()| sleep(SECOND)).unwrap());
        let over = over::<K>(node, transport, stopped, &[Step::Stop, Step::Close]);
        let first = future::select(over.boxed(), dropped.boxed());
        first.map(drop).boxed()
    })
    .await;
    outcome.assert_cut_short("its driver was dropped");
    assert!(outcome.time < SECOND + HANDOVER, "{:?}", outcome.time);
}

/// `take_until` on either stream of the bare node.
pub(super) async fn a_drain_that_ends_with_the_input_logs_a_warning<K: Kind>() {
    for ends_input in [true, false] {
        let outcome = Outcome::of::<K>(&mut move |node, transport, signal| {
            let mut signals = [signal.map(drop).boxed(), pending().boxed()];
            signals.rotate_left(usize::from(ends_input));
            let [of_output, of_input] = signals;
            let (to_peers, from_peers) = Adapter::new(&node, transport).split();
            let (to_node, from_node) = node.split();
            let outputs = from_node.take_until(of_output).map(K::output);
            let incoming = from_peers.take_until(of_input).forward(to_node);
            let both = future::join(outputs.forward(to_peers), incoming);
            both.map(drop).boxed()
        })
        .await;
        if ends_input && K::LEADS_ALONE {
            assert!(outcome.has_drained);
            assert_eq!(outcome.warnings.count("input was closed"), 0);
        } else {
            outcome.assert_cut_short("input was closed");
        }
    }
}

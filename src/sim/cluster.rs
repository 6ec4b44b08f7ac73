//! A running cluster: what a test sees of it, and how it lets time pass.

mod events;
mod network;
mod nodes;
mod output;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::Hasher;
use std::time::{Duration, Instant};

use super::builder::Builder;
use super::chart::{Recorder, broken};
use super::clock::Clock;
use super::failure::{Failure, Report};
use super::invariant::{Event, Invariant};
use super::node::Node;
use super::protocol::Protocol;
use super::rng::{Digest, Purpose, Rng, nanos};
use super::summary::Summary;
use super::world::{Link, World};
use crate::election::Election;

/// How far a node's clock can be ahead at the beginning: one hour.
const MOST_AHEAD: u64 = 3_600_000_000_000;

/// A simulated cluster, driven step by step by a test.
///
/// Create one with [`Builder::build`]. The same seed and the same calls always produce the same run.
///
/// ```
/// use std::time::Duration;
/// use streamraft::sim::Cluster;
///
/// let mut cluster = Cluster::elections(["a", "b", "c"]).build(7)?;
/// let first = cluster.settle(Duration::from_secs(1))?;
/// cluster.isolate(&first);
/// cluster.run(Duration::from_secs(1))?;
///
/// let (second, _) = cluster.world().lease_holders().next().unwrap();
/// assert_ne!(*second, first);
/// assert_eq!(cluster.world().lease_holders().count(), 1);
/// # Ok::<(), streamraft::sim::Failure>(())
/// ```
///
/// All invariants are checked after every event, and a call during which one is violated returns a [`Failure`]. Calls
/// that name an unknown node have no effect.
#[derive(Debug)]
pub struct Cluster<P: Protocol = Election<u64>> {
    world: World<P>,
    builder: Builder<P>,
    invariants: Vec<Box<dyn Invariant<P>>>,
    /// The messages on their way, by time of arrival and number. Of two that arrive at once, the one sent first comes first.
    mail: BTreeMap<(u64, u64), Letter<P::Message>>,
    /// The number of the last message put into `mail`.
    last_letter: u64,
    recorder: Recorder<P>,
    digest: Digest,
}

/// A message on its way. Sender and receiver are positions among the nodes.
#[derive(Debug)]
struct Letter<T> {
    from: usize,
    to: usize,
    sent: u64,
    /// How often the sender had started.
    start: u64,
    /// Whether the letter reports the end of the sender's process.
    is_last: bool,
    message: T,
}

/// Time and observation.
impl<P: Protocol> Cluster<P> {
    /// Starts a cluster. It records steps and messages for a report only if `is_recorded`.
    pub(super) fn new(builder: &Builder<P>, seed: u64, is_recorded: bool) -> Result<Self, Failure> {
        // Only distances from this instant matter, so a run does not depend on the real time.
        let origin = Instant::now();
        let mut rng = Rng::of(seed, Purpose::Clocks, [0, 0]);
        let nodes: Vec<Node<P>> = builder
            .ids()
            .into_iter()
            .map(|id| {
                let clock = Clock::new(origin, rng.up_to(MOST_AHEAD));
                let timing = builder.timing_of(&id);
                Node::new(id, clock, timing)
            })
            .collect();
        let timing = builder.timing();
        let mut cluster = Self {
            world: World {
                seed,
                now: 0,
                links: vec![Link::default(); nodes.len() * nodes.len()],
                nodes,
                conditions: builder.conditions,
                calm_since: builder.conditions.is_calm(&timing).then_some(0),
                slow_host: None,
                timing,
                summary: Summary::default(),
            },
            invariants: builder.new_invariants(),
            builder: builder.clone(),
            mail: BTreeMap::new(),
            last_letter: 0,
            recorder: Recorder::new(if is_recorded { builder.chart_lines } else { 0 }),
            digest: Digest::default(),
        };
        for id in builder.voters.iter().chain(&builder.joiners) {
            cluster.start_node(id)?;
        }
        Ok(cluster)
    }

    /// Returns the state of the cluster.
    #[must_use]
    pub fn world(&self) -> &World<P> {
        &self.world
    }

    /// Returns a hash of all events so far. The same seed and the same calls always produce the same hash.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest.finish()
    }

    /// Returns a text chart of the most recent messages, with one column per node and one arrow per message.
    #[must_use]
    pub fn chart(&self) -> String {
        self.recorder.draw(&self.world)
    }

    /// Returns the lines of the [`chart`](Self::chart) as JSON, one object per line. The web page of the `dashboard`
    /// example can play them back.
    #[must_use]
    pub fn replay(&self) -> String {
        self.recorder.replay(&self.world)
    }

    /// Advances virtual time by `time`.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated.
    pub fn run(&mut self, time: Duration) -> Result<(), Failure> {
        let end = self.world.now.saturating_add(nanos(time));
        while self.step(end)? {}
        self.world.now = end;
        Ok(())
    }

    /// Advances virtual time until a condition holds. The condition is checked after every event.
    ///
    /// Returns how long it took, or `None` if the condition does not hold within `limit`.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated.
    pub fn run_until(
        &mut self,
        limit: Duration,
        done: impl Fn(&World<P>) -> bool,
    ) -> Result<Option<Duration>, Failure> {
        let start = self.world.now;
        let end = start.saturating_add(nanos(limit));
        while !done(&self.world) {
            if !self.step(end)? {
                self.world.now = end;
                return Ok(None);
            }
        }
        Ok(Some(Duration::from_nanos(self.world.now - start)))
    }

    /// Advances virtual time until all running voters agree on a leader that holds the lease, and returns that leader.
    ///
    /// # Errors
    /// Returns a [`Failure`] if an invariant is violated, or if there is no such leader within `limit`.
    pub fn settle(&mut self, limit: Duration) -> Result<P::Id, Failure> {
        self.run_until(limit, |world| world.settled_leader().is_some())?;
        let leader = self.world.settled_leader().cloned();
        leader.ok_or_else(|| {
            let cause = format!("after {limit:?}, no leader is known to all voters");
            self.failure("the cluster settles", cause)
        })
    }

    pub(super) fn into_summary(self) -> Summary {
        let digest = self.digest();
        Summary {
            seeds: 1,
            digest,
            time: self.world.now(),
            ..self.world.summary
        }
    }

    pub(super) fn builder(&self) -> &Builder<P> {
        &self.builder
    }

    /// Counts how long the cluster took to settle after the last fault of a random run.
    pub(super) fn count_healing(&mut self, took: Duration) {
        let could_settle = self.world.could_settle();
        let summary = &mut self.world.summary;
        if could_settle {
            summary.longest_healing = summary.longest_healing.max(took);
        } else {
            summary.stranded += 1;
        }
    }

    /// Records that a host begins to degrade.
    pub(super) fn count_slow_host(&mut self, id: &P::Id) {
        self.record("degrade", format_args!("the host of {id:?} degrades"));
    }

    /// Tells the invariants which host is degrading, and how many long stalls it has had.
    pub(super) fn set_slow_host(&mut self, slow_host: Option<(P::Id, u32)>) {
        let index = |id| self.world.ids().position(|it| *it == id);
        self.world.slow_host = slow_host.and_then(|(id, stalls)| Some((index(id)?, stalls)));
    }

    /// Records a fault or an input for the summary and the report.
    fn record(&mut self, kind: &'static str, text: fmt::Arguments<'_>) {
        *self.world.summary.faults.entry(kind).or_default() += 1;
        self.recorder.step(&self.world, text);
    }

    /// Tells all invariants of an event.
    pub(super) fn check(&mut self, event: &Event<'_, P>) -> Result<(), Failure> {
        for invariant in &mut self.invariants {
            if let Err(cause) = invariant.check(event, &self.world) {
                let name = invariant.name();
                return Err(self.failure(name, cause));
            }
        }
        Ok(())
    }

    fn failure(&self, invariant: &'static str, cause: String) -> Failure {
        let mut replay = self.replay();
        replay += &broken(self.world.now, invariant, &cause);
        Failure::new(Report {
            seed: self.world.seed,
            invariant,
            cause,
            at: self.world.now(),
            steps: self.recorder.steps(),
            chart: self.chart(),
            replay,
        })
    }
}

//! The description of a simulated cluster.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::cluster::Cluster;
use super::conditions::Conditions;
use super::election::{last_voters, random_command};
use super::failure::Failure;
use super::faults::Faults;
use super::invariant::{self, Invariant};
use super::protocol::{Boot, BoxError, Protocol};
use super::random;
use super::rng::Rng;
use super::summary::Summary;
use super::timing::{self, Timing};
use crate::config::Config;
use crate::election::Election;
use crate::types::id::Id;

type Start<P> = dyn Fn(&Boot<'_, P>) -> Result<P, BoxError>;
type Tune<I> = dyn Fn(Config<I>) -> Config<I>;
type NewInvariant<P> = dyn Fn() -> Box<dyn Invariant<P>>;
type Input<P> = dyn Fn(&mut Rng, &[<P as Protocol>::Id]) -> Option<<P as Protocol>::Input>;

/// Configures and runs a simulated cluster.
///
/// Create one with [`Cluster::elections`] or [`Cluster::of`]. Then call [`check`](Self::check) to run it with random
/// faults, or [`build`](Self::build) to get a cluster that your test drives step by step.
#[must_use = "a builder does nothing before `check`, `run` or `build`"]
pub struct Builder<P: Protocol> {
    pub(super) start: Rc<Start<P>>,
    /// Sorted, like `joiners` and `spares`.
    pub(super) voters: Vec<P::Id>,
    pub(super) joiners: Vec<P::Id>,
    pub(super) spares: Vec<P::Id>,
    config: Rc<Tune<P::Id>>,
    pub(super) conditions: Conditions,
    pub(super) faults: Faults,
    /// Random runs can lose all disks, because the nodes store nothing but votes.
    pub(super) only_votes: bool,
    /// If the nodes have no stores: by how much their wall clocks can differ.
    pub(super) max_skew: Option<Duration>,
    /// Whether a leader with these durations must leave a host that degrades. Only then do random runs have such hosts.
    pub(super) leaves_slow_hosts: fn(&Timing) -> bool,
    invariants: Vec<Rc<NewInvariant<P>>>,
    pub(super) input: Rc<Input<P>>,
    pub(super) last_input: Rc<Input<P>>,
    pub(super) shrinking: usize,
    pub(super) chart_lines: usize,
}

impl<P: Protocol> Clone for Builder<P> {
    fn clone(&self) -> Self {
        Self {
            start: Rc::clone(&self.start),
            voters: self.voters.clone(),
            joiners: self.joiners.clone(),
            spares: self.spares.clone(),
            config: Rc::clone(&self.config),
            invariants: self.invariants.clone(),
            input: Rc::clone(&self.input),
            last_input: Rc::clone(&self.last_input),
            ..*self
        }
    }
}

impl<P: Protocol> fmt::Debug for Builder<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("voters", &self.voters)
            .field("joiners", &self.joiners)
            .field("spares", &self.spares)
            .field("conditions", &self.conditions)
            .field("faults", &self.faults)
            .finish_non_exhaustive()
    }
}

impl<I: Id> Cluster<Election<I>> {
    /// Returns a builder for a cluster that only elects leaders.
    ///
    /// Random runs also transfer leadership, resign, and change priorities and voters. With [joiners](Builder::joiners), new nodes
    /// can become voters too.
    pub fn elections(voters: impl IntoIterator<Item = I>) -> Builder<Election<I>> {
        let builder = Self::of(voters, |boot| Election::new(boot.config(), boot.now));
        Builder {
            only_votes: true,
            ..builder.inputs(random_command).last_inputs(last_voters)
        }
        .slow_hosts(Timing::leaves_slow_hosts)
    }
}

impl<I: Id> Builder<Election<I>> {
    /// Runs the nodes without stores, so that each restart forgets the votes and falls back to the first voters.
    ///
    /// Like a [`TinyRaft`](crate::TinyRaft), such a node derives its terms from its wall clock, which at each start is up to `max_skew`
    /// ahead. The cluster then checks [fewer rules](crate::sim#what-is-checked).
    pub fn without_stores(mut self, max_skew: Duration) -> Self {
        self.max_skew = Some(max_skew);
        self
    }
}

impl<P: Protocol> Cluster<P> {
    /// Returns a builder for a cluster that runs any [`Protocol`]. `start` is called to create a node every time one
    /// starts.
    ///
    /// ```
    /// use streamraft::sim::Cluster;
    /// use streamraft::Election;
    ///
    /// let cluster = Cluster::of(["a", "b", "c"], |boot| {
    ///     let config = boot.config().leader_priority(u64::from(*boot.id == "b"));
    ///     Election::new(config, boot.now)
    /// });
    /// println!("{}", cluster.check(0..10)?);
    /// # Ok::<(), streamraft::sim::Failure>(())
    /// ```
    pub fn of<E: Into<Box<dyn Error + Send + Sync>>>(
        voters: impl IntoIterator<Item = P::Id>,
        start: impl Fn(&Boot<'_, P>) -> Result<P, E> + 'static,
    ) -> Builder<P> {
        Builder {
            start: Rc::new(move |boot| start(boot).map_err(Into::into)),
            voters: sorted(voters),
            joiners: Vec::new(),
            spares: Vec::new(),
            config: Rc::new(|config| config),
            conditions: Conditions::good(),
            faults: Faults::all(),
            only_votes: false,
            max_skew: None,
            leaves_slow_hosts: |_| false,
            invariants: Vec::new(),
            input: Rc::new(|_, _| None),
            last_input: Rc::new(|_, _| None),
            shrinking: 1_000,
            chart_lines: 40,
        }
    }
}

/// Configuring the cluster.
impl<P: Protocol> Builder<P> {
    /// Adds nodes that run from the start, but are not voters yet.
    pub fn joiners(mut self, ids: impl IntoIterator<Item = P::Id>) -> Self {
        self.joiners = sorted(ids);
        self
    }

    /// Adds spare nodes. A spare starts whenever another node [permanently loses its disk](Cluster::lose_disk).
    pub fn spares(mut self, ids: impl IntoIterator<Item = P::Id>) -> Self {
        self.spares = sorted(ids);
        self
    }

    /// Sets a function that adjusts each node's configuration. Different nodes can have different settings.
    ///
    /// The invariants depend on the configured durations, so set durations here rather than in the `start` function of
    /// [`Cluster::of`].
    ///
    /// ```
    /// use std::time::Duration;
    /// use streamraft::sim::Cluster;
    ///
    /// // A longer timeout is being rolled out, and node 1 has it already.
    /// let cluster = Cluster::elections([1, 2, 3]).config(|config| {
    ///     let timeout = if *config.node_id() == 1 { 300 } else { 150 };
    ///     config.election_timeout(Duration::from_millis(timeout))
    /// });
    /// cluster.check(0..3)?;
    /// # Ok::<(), streamraft::sim::Failure>(())
    /// ```
    pub fn config(mut self, change: impl Fn(Config<P::Id>) -> Config<P::Id> + 'static) -> Self {
        self.config = Rc::new(change);
        self
    }

    /// Sets the network and disk conditions that apply when no fault overrides them. The default is
    /// [`Conditions::good`].
    pub fn conditions(mut self, conditions: Conditions) -> Self {
        self.conditions = conditions;
        self
    }

    /// Adds an invariant. `new` is called to create it at the start of every run.
    pub fn invariant<V: Invariant<P> + 'static>(mut self, new: impl Fn() -> V + 'static) -> Self {
        self.invariants.push(Rc::new(move || Box::new(new())));
        self
    }
}

/// Random runs.
impl<P: Protocol> Builder<P> {
    /// Sets which faults random runs inject. The default is [`Faults::all`].
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// Sets the function that generates random requests to nodes. Its second argument holds the ids of all nodes in
    /// use. Without such a function, random runs send no requests.
    pub fn inputs(
        mut self,
        input: impl Fn(&mut Rng, &[P::Id]) -> Option<P::Input> + 'static,
    ) -> Self {
        self.input = Rc::new(input);
        self
    }

    /// Sets the function that generates the final request of a run. Its second argument holds the ids of all running
    /// nodes with a working disk.
    ///
    /// After the last fault, the run sends this request repeatedly until the cluster has settled, and then once more to
    /// all nodes.
    pub fn last_inputs(
        mut self,
        input: impl Fn(&mut Rng, &[P::Id]) -> Option<P::Input> + 'static,
    ) -> Self {
        self.last_input = Rc::new(input);
        self
    }

    /// Sets how many runs may be spent on shrinking a failure. The default is 1,000, and 0 disables shrinking.
    pub fn shrinking(mut self, runs: usize) -> Self {
        self.shrinking = runs;
        self
    }

    /// Sets the maximum number of lines in charts and replays. The default is 40.
    pub fn chart_lines(mut self, lines: usize) -> Self {
        self.chart_lines = lines;
        self
    }

    /// Starts a cluster that your test drives step by step.
    ///
    /// # Errors
    /// Returns a [`Failure`] if a node cannot start or an invariant is violated.
    pub fn build(&self, seed: u64) -> Result<Cluster<P>, Failure> {
        Cluster::new(self, seed, true)
    }

    /// Runs a cluster with the random faults of one seed. After the last fault, the cluster must settle.
    ///
    /// # Errors
    /// Returns the first violated invariant, with a report that is shrunk to a few faults.
    pub fn run(&self, seed: u64) -> Result<Summary, Failure> {
        random::run(self, seed)
    }

    /// Performs one random [`run`](Self::run) for each seed.
    ///
    /// # Errors
    /// Returns the failure of the first seed that fails.
    pub fn check(&self, seeds: Range<u64>) -> Result<Summary, Failure> {
        let mut all = Summary::default();
        for seed in seeds {
            all.add(&self.run(seed)?);
        }
        Ok(all)
    }
}

impl<P: Protocol> Builder<P> {
    /// Lets hosts degrade in random runs, if the durations meet this condition.
    pub(super) fn slow_hosts(mut self, condition: fn(&Timing) -> bool) -> Self {
        self.leaves_slow_hosts = condition;
        self
    }

    /// All nodes, sorted.
    pub(super) fn ids(&self) -> Vec<P::Id> {
        let all = [&self.voters, &self.joiners, &self.spares];
        sorted(all.into_iter().flatten().cloned())
    }

    /// The settings with which a node starts, without a seed and a hard state.
    pub(super) fn settings(
        &self,
        id: &P::Id,
        has_lost_disk: bool,
    ) -> Result<Config<P::Id>, BoxError> {
        let config = if has_lost_disk || !self.voters.contains(id) {
            Config::join(id.clone())
        } else {
            Config::with_id(id.clone(), self.voters.iter().cloned())?
        };
        Ok((self.config)(timing::defaults(config)))
    }

    /// The durations of one node.
    pub(super) fn timing_of(&self, id: &P::Id) -> Timing {
        Timing::of(&(self.config)(timing::defaults(Config::join(id.clone()))))
    }

    /// The durations of the cluster.
    pub(super) fn timing(&self) -> Timing {
        let nodes = self.ids();
        let nodes = nodes.iter().map(|id| self.timing_of(id));
        let timing = nodes.reduce(Timing::and);
        timing.unwrap_or_else(|| Timing::of(&timing::defaults(Config::join(0))))
    }

    pub(super) fn new_invariants(&self) -> Vec<Box<dyn Invariant<P>>> {
        let mut invariants = match self.max_skew {
            None => invariant::of_elections(),
            Some(max_skew) => invariant::without_stores(max_skew, &self.voters),
        };
        invariants.extend(P::invariants());
        invariants.extend(self.invariants.iter().map(|new| new()));
        invariants
    }
}

fn sorted<I: Ord>(ids: impl IntoIterator<Item = I>) -> Vec<I> {
    let mut ids: Vec<I> = ids.into_iter().collect();
    ids.sort();
    ids.dedup();
    ids
}

//! The simulator finds rules that are broken on purpose, and reports them with few steps.

use std::time::Instant;

use serde_json::Value;
use streamraft::sim::{Boot, Cluster, Event, Faults, Invariant, Output, Protocol, World};
use streamraft::{Command, Config, ConfigError, Election, HardState, Message, NodeState, NodeType};

use crate::cluster::{Failed, ms};

/// An election with a planted bug, and the time from which it resigns unasked.
#[derive(Debug)]
struct Broken(Election<u64>, Option<Instant>);

impl Broken {
    /// Steps down without a reason after 20 s.
    fn fickle(boot: &Boot<'_, Self>) -> Result<Self, ConfigError> {
        let config = boot.config().restore(boot.saved.clone());
        let resigns_at = boot.now + ms(20_000);
        Election::new(config, boot.now).map(|it| Self(it, Some(resigns_at)))
    }

    /// Forgets its vote at every start.
    fn forgetful(boot: &Boot<'_, Self>) -> Result<Self, ConfigError> {
        let mut config = boot.config();
        if let Some(saved) = boot.saved {
            let membership = saved.membership().clone();
            let forgetful = HardState::new(saved.term(), None, membership);
            config = config.restore(forgetful.with_disk(saved.disk()));
        }
        Election::new(config, boot.now).map(|it| Self(it, None))
    }
}

impl Protocol for Broken {
    type Id = u64;
    type Message = Message<u64>;
    type Input = Command<u64>;
    type Write = HardState<u64>;
    type Saved = Option<HardState<u64>>;

    fn receive(&mut self, now: Instant, from: &u64, message: Message<u64>) {
        self.0.receive(now, from, message);
    }

    fn ask(&mut self, now: Instant, input: Command<u64>) -> bool {
        self.0.ask(now, input)
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.0.handle_timeout(now);
        if self.1.take_if(|at| *at <= now).is_some() {
            self.0.ask(now, Command::Resign);
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.0.poll_timeout()
    }

    fn poll_output(&mut self, now: Instant) -> Option<Output<u64, Message<u64>, HardState<u64>>> {
        Protocol::poll_output(&mut self.0, now)
    }

    fn write(saved: &mut Self::Saved, write: HardState<u64>) {
        *saved = Some(write);
    }

    fn elections(&self) -> impl Iterator<Item = (u64, &Election<u64>)> {
        self.0.elections()
    }

    fn hard_states(saved: &Self::Saved) -> impl Iterator<Item = (u64, &HardState<u64>)> {
        <Election<u64> as Protocol>::hard_states(saved)
    }

    fn messages(message: &Message<u64>) -> impl Iterator<Item = (u64, &Message<u64>)> {
        <Election<u64> as Protocol>::messages(message)
    }

    fn label(message: &Message<u64>) -> String {
        <Election<u64> as Protocol>::label(message)
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_forgotten_vote_is_found_and_the_seed_replays_it() {
    let faults = Faults::none().crashes().cuts();
    let cluster = Cluster::of([1, 2, 3, 4, 5], Broken::forgetful);
    let cluster = cluster.faults(faults).shrinking(100);
    // The first seed that fails today. If a change of the simulator moves it, the search goes on.
    let failure = cluster.check(37..2_000).unwrap_err();
    println!("{failure}");
    let again = cluster.run(failure.seed()).unwrap_err();
    assert_eq!(again, failure, "the seed says it all");
    assert_eq!(failure.invariant(), "one vote per term");

    let whole = cluster
        .clone()
        .shrinking(0)
        .run(failure.seed())
        .unwrap_err();
    assert_eq!(whole.invariant(), failure.invariant());
    assert!(
        failure.steps().len() * 2 < whole.steps().len(),
        "{} of {} steps",
        failure.steps().len(),
        whole.steps().len()
    );
    assert!(failure.at() <= whole.at());
    let report = failure.to_string();
    assert!(
        report.contains(&format!("seed {}", failure.seed())),
        "{report}"
    );
    assert!(
        report.contains("restart") || report.contains("crash"),
        "{report}"
    );
    assert!(
        report.contains("VoteResponse yes") && report.contains("▶"),
        "{report}"
    );
    let replay = failure.replay().lines();
    let replay: Vec<Value> = replay.map(|line| line.parse().unwrap()).collect();
    let (last, before) = replay.split_last().unwrap();
    assert_eq!(last["broken"], "one vote per term");
    assert_eq!(before.len(), 40, "a line for each in the chart");
    assert_eq!(before[0]["nodes"].as_array().map(Vec::len), Some(5));
    assert!(before.iter().any(|line| line["from"].is_string()));
    assert_eq!(
        format!("{failure:?}").trim(),
        report.trim(),
        "what unwrap shows"
    );
}

#[test]
fn a_healthy_leader_that_steps_down_is_found_with_and_without_a_learner() -> Result<(), Failed> {
    for has_learner in [false, true] {
        let mut cluster = Cluster::of([1, 2, 3], Broken::fickle).build(1)?;
        let leader = cluster.settle(ms(10_000))?;
        let other = leader % 3 + 1;
        if has_learner {
            // The leader never hears of the new disk, so it cannot restore that node's vote.
            cluster.wipe(&other)?;
            cluster.mute(&other);
            cluster.start(&other)?;
        }
        cluster.run(ms(5_000))?;
        let role = cluster.world().state(&other).map(NodeState::node_type);
        assert_eq!(role == Some(NodeType::Learner), has_learner);
        let failure = cluster.run(ms(20_000)).unwrap_err();
        assert_eq!(failure.invariant(), "a healthy leader stays");
    }
    Ok(())
}

#[test]
fn clock_drift_beyond_its_bound_breaks_a_lease_invariant() {
    // The clocks differ by up to 20 %, but the nodes assume that they do not differ at all.
    let cluster = Cluster::of([1, 2, 3], |boot: &Boot<'_, Election<u64>>| {
        Election::new(boot.config().max_clock_drift(0.0), boot.now)
    });
    let cluster = cluster.config(|config| config.max_clock_drift(0.2));
    let failure = cluster.check(0..1_000).unwrap_err();
    let leases = ["lease backed by a quorum", "leases never overlap"];
    assert!(leases.contains(&failure.invariant()), "{failure}");
}

#[test]
fn the_simulator_finds_a_node_that_lost_its_disk_and_kept_its_id() {
    // A node without its hard state can vote twice in one term, as the guide warns.
    let failure = (0..300).find_map(|seed| wiped_again_and_again(seed).err());
    let failure = failure.expect("a failure in 300 runs");
    assert!(failure.steps().iter().any(|step| step.contains("wipe")));
}

/// Three nodes sometimes lose their disks, and then start as if they had never run.
fn wiped_again_and_again(seed: u64) -> Result<(), streamraft::sim::Failure> {
    let cluster = Cluster::of([1, 2, 3], |boot: &Boot<'_, Election<u64>>| {
        let config = Config::with_id(*boot.id, [1, 2, 3])?
            .election_timeout(ms(150))
            .heartbeat_interval(ms(40));
        let config = match boot.saved {
            Some(saved) => config.restore(saved.clone()),
            None => config.bootstrap(),
        };
        Election::new(config.seed(boot.seed), boot.now)
    });
    let mut cluster = cluster.build(seed)?;
    for round in 0..10 {
        cluster.run(ms(1 + (seed * 7 + round * 13) % 200))?;
        let id = 1 + (seed + round) % 3;
        cluster.wipe(&id)?;
        cluster.start(&id)?;
        cluster.isolate(&(1 + (seed / 3 + round) % 3));
        cluster.run(ms(50))?;
        cluster.heal();
    }
    Ok(())
}

#[test]
fn a_node_that_cannot_start_is_reported() {
    let cluster = Cluster::of([1, 2], |boot: &Boot<'_, Election<u64>>| {
        Election::new(boot.config().heartbeat_interval(ms(0)), boot.now)
    });
    let failure = cluster.run(1).unwrap_err();
    assert_eq!(failure.invariant(), "nodes start");
    assert!(failure.cause().contains("heartbeat_interval"), "{failure}");
}

/// No node gets beyond the second term.
#[derive(Debug)]
struct TwoTerms;

impl<P: Protocol> Invariant<P> for TwoTerms {
    fn name(&self) -> &'static str {
        "two terms"
    }

    fn check(&mut self, event: &Event<'_, P>, world: &World<P>) -> Result<(), String> {
        match event {
            Event::Drained { node } if world.state(node).is_some_and(|state| state.term() > 2) => {
                Err(format!("{node:?} is beyond the second term"))
            }
            _ => Ok(()),
        }
    }
}

#[test]
fn a_custom_invariant_is_checked_and_its_failure_is_shrunk() {
    let cluster = Cluster::elections([1_u64, 2, 3])
        .faults(Faults::none().crashes())
        .invariant(|| TwoTerms);
    let failure = cluster.check(0..200).unwrap_err();
    println!("{failure}");
    assert_eq!(failure.invariant(), "two terms");
    assert!(failure.steps().len() <= 4, "{failure}");
}

//! Checks the answers to clients of the simulated log, under random faults and with many seeds.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use streamraft::Command;
use streamraft::raft::LogLimits;
use streamraft::sim::{Boot, Cluster, Conditions, Failure, LogInput, LogNode, Protocol, Rng};

use crate::linear::book::{Book, Counts};
use crate::linear::clients::{Client, Nodes, Trick, pass};
use crate::linear::history::{Op, Ret};
use crate::linear::kv::Kv;
use crate::linear::ms;
use support::cores::on_all_cores;

/// The number of seeds in a plain `cargo test`.
const FEW: u64 = 15;

/// The time limit for a cluster to elect a leader after the last fault.
const HEALING: Duration = Duration::from_secs(20);

/// The counts of one or more runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) seeds: u64,
    counts: Counts,
    faults: u64,
    elections: u64,
    /// How often a state machine was restored from a snapshot, either its own or its leader's.
    restored: u64,
    /// Runs after which no quorum was possible any more.
    stranded: u64,
}

impl Summary {
    pub(crate) fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.faults += other.faults;
        self.elections += other.elections;
        self.restored += other.restored;
        self.stranded += other.stranded;
        self.counts.add(&other.counts);
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            seeds,
            counts,
            faults,
            elections,
            restored,
            stranded,
        } = self;
        write!(
            f,
            "seeds={seeds} faults={faults} elections={elections} restored={restored} stranded={stranded} {counts}"
        )
    }
}

/// A different cluster for every seed: one to five voters, up to two joining nodes, and up to two spares for nodes that lose their disk.
fn build(seed: u64, trick: Trick, restored: &Rc<Cell<u64>>) -> Result<Nodes, String> {
    let mut dice = Rng::new(seed ^ 0x11);
    let voters = dice.pick(&[1, 2, 3, 3, 3, 5]).copied().unwrap_or(3);
    let (joiners, spares) = (dice.up_to(2), dice.up_to(2));
    let leadership = dice.pick(&[100, 150, 300, 600]).copied().unwrap_or(150);
    let drift = dice.pick(&[0.1, 0.3, 0.5]).copied().unwrap_or(0.1);
    let slow_disk = dice.pick(&[0, 3, 9]).copied().unwrap_or(0);
    let restored = Rc::clone(restored);
    let make = move |boot: &Boot<'_, LogNode<u64>>| {
        let kv = Kv::new(
            boot.seed,
            Rc::clone(&restored),
            trick == Trick::ForgetfulSnapshots,
        );
        LogNode::new(boot, limits(boot.seed)).map(|node| node.with_state(kv))
    };
    Cluster::of(1..=voters, make)
        .joiners(voters + 1..=voters + joiners)
        .spares(voters + joiners + 1..=voters + joiners + spares)
        .config(move |config| {
            let config = config.leadership_timeout(ms(leadership));
            config.max_clock_drift(drift)
        })
        .conditions(Conditions::good().disk(Duration::ZERO, ms(slow_disk)))
        .build(seed)
        .map_err(|failure| failure.to_string())
}

/// Limits so small that the run reaches them. They differ at every start.
fn limits(seed: u64) -> LogLimits {
    let mut dice = Rng::new(seed);
    let mut some = |of: &[u64]| dice.pick(of).copied().unwrap_or_default();
    let message = some(&[40, 200, 1_000]) as usize;
    let (window, uncommitted) = (some(&[60, 300, 1_000]), some(&[300, 3_000]));
    LogLimits::default()
        .message(message)
        .window(window)
        .uncommitted(uncommitted.max(window))
        .cache(some(&[0, 100, 10_000]))
        .trailing(some(&[0, 60, 3_000]))
}

/// Causes one random fault, or sends one random command.
fn fault(nodes: &mut Nodes, dice: &mut Rng) -> Result<(), Failure> {
    let ids: Vec<u64> = nodes.world().running().map(|(id, _)| *id).collect();
    let leader = nodes.world().leader().copied();
    let mut node = || dice.pick(&ids).copied().unwrap_or(1);
    let (one, other) = (node(), node());
    // 0 is no node: without a leader, its faults have no effect.
    let leader = leader.unwrap_or(0);
    let who = if dice.chance(500) { leader } else { one };
    let side =
        |dice: &mut Rng| -> Vec<u64> { ids.iter().copied().filter(|_| dice.chance(500)).collect() };
    let some = ms(dice.up_to(600));
    match dice.up_to(24) {
        0 => nodes.crash(&who)?,
        1 => nodes.restart(&who)?,
        2 => ids.iter().try_for_each(|id| nodes.restart(id))?,
        3 => nodes.start_all()?,
        4 => nodes.lose_disk(&other)?,
        5 => nodes.cut(&who, &other),
        6 => nodes.disconnect(&who, &other),
        7 => nodes.isolate(&who),
        8 => nodes.partition(&side(dice)),
        9 => nodes.mute(&who),
        10 | 11 => nodes.heal(),
        12 => nodes.pause(&who, some),
        13 => nodes.stall(&who, some / 2),
        14 => {
            let most = nodes.world().max_ppm();
            let ppm = dice.pick(&[-most, most, 0]).copied().unwrap_or(0);
            nodes.set_rate(&other, ppm);
        }
        15 => nodes.set_conditions(weather(dice)),
        16 => ask(nodes, &[leader], &LogInput::Command(Command::Resign))?,
        17 => ask(
            nodes,
            &ids,
            &LogInput::Command(Command::SetNodes(side(dice))),
        )?,
        18 => {
            let to = dice.pick(&ids).copied().unwrap_or(1);
            ask(nodes, &[leader], &LogInput::Command(Command::Transfer(to)))?;
        }
        19 | 20 => ask(nodes, &[who], &LogInput::Compact)?,
        21 => ask(nodes, &ids, &LogInput::Compact)?,
        _ => nodes.isolate(&leader),
    }
    Ok(())
}

fn ask(nodes: &mut Nodes, ids: &[u64], input: &LogInput<u64>) -> Result<(), Failure> {
    ids.iter()
        .try_for_each(|id| nodes.ask(id, input.clone()).map(drop))
}

fn weather(dice: &mut Rng) -> Conditions {
    let mut some = |of: &[u16]| dice.pick(of).copied().unwrap_or_default();
    let (loss, double, late) = (some(&[0, 0, 50, 200]), some(&[0, 100]), some(&[0, 50, 200]));
    Conditions::good()
        .delay(Duration::ZERO, ms(some(&[1, 5, 20]).into()))
        .loss(loss)
        .duplication(double)
        .late(late, ms(some(&[150, 400]).into()))
        .disk(Duration::ZERO, ms(some(&[0, 2, 20]).into()))
}

/// Runs one seed, and checks all answers to clients.
fn run(seed: u64, trick: Trick) -> Result<Summary, String> {
    let mut dice = Rng::new(seed);
    let restored = Rc::default();
    let mut nodes = build(seed, trick, &restored)?;
    let mut book = Book::new();
    let mut summary = Summary {
        seeds: 1,
        ..Summary::default()
    };
    live(&mut nodes, trick, &mut book, &mut dice, &mut summary)?;
    summary.restored = restored.get();
    summary.elections = nodes.world().summary().elections;
    book.check()
        .map_err(|error| format!("seed {seed}: {error}\n{}", nodes.chart()))?;
    summary.counts = book.counts;
    Ok(summary)
}

/// Runs the cluster and its clients through all faults.
fn live(
    nodes: &mut Nodes,
    trick: Trick,
    book: &mut Book,
    dice: &mut Rng,
    summary: &mut Summary,
) -> Result<(), String> {
    let failed = |failure: Failure| failure.to_string();
    let mut clients: Vec<Client> = (0..2 + dice.up_to(3))
        .map(|_| Client::new(trick, dice))
        .collect();
    let steps = 5 + dice.up_to(40);
    let longest = dice.pick(&[100, 300, 600]).copied().unwrap_or(200);
    pass(nodes, ms(400), &mut clients, book, dice).map_err(failed)?;
    for _ in 0..steps {
        fault(nodes, dice).map_err(failed)?;
        summary.faults += 1;
        let gap = ms(dice.up_to(longest));
        pass(nodes, gap, &mut clients, book, dice).map_err(failed)?;
    }
    nodes.recover().map_err(failed)?;
    if settled(nodes)?.is_some() {
        pass(nodes, ms(300), &mut clients, book, dice).map_err(failed)?;
    }
    let is_read = read_all(nodes, book)?;
    summary.stranded += u64::from(!is_read);
    Ok(())
}

/// The leader after the last fault. Returns `None` if an unfinished change of the voters needs nodes that are gone.
fn settled(nodes: &mut Nodes) -> Result<Option<u64>, String> {
    match nodes.settle(HEALING) {
        Ok(leader) => Ok(Some(leader)),
        Err(_) if !nodes.world().could_settle() => Ok(None),
        Err(failure) => Err(failure.to_string()),
    }
}

/// Reads every key once more after the last fault, to check that acknowledged writes are there. Returns false if no leader is possible.
fn read_all(nodes: &mut Nodes, book: &mut Book) -> Result<bool, String> {
    let failed = |failure: Failure| failure.to_string();
    let end = nodes.world().now() + HEALING;
    while nodes.world().now() < end {
        let Some(leader) = settled(nodes)? else {
            return Ok(false);
        };
        let asked = nodes.call(&leader, |node, now| {
            node.ask(now, LogInput::Read).then(|| node.reads_asked())
        });
        let Some(read) = asked.map_err(failed)?.flatten() else {
            nodes.run(ms(10)).map_err(failed)?;
            continue;
        };
        let is_answered = |node: &LogNode<u64>| {
            let mut answers = node.reads_answered().iter();
            answers.any(|(number, _)| *number == read)
        };
        let told = nodes.run_until(ms(1_000), |world| {
            world.node(&leader).is_some_and(is_answered)
        });
        let node = nodes.world().node(&leader);
        let kv = node.and_then(|node| node.state::<Kv>());
        if let (Some(_), Some(kv)) = (told.map_err(failed)?, kv) {
            for (key, history) in book.histories.iter_mut().enumerate() {
                let number = history.asks(Op::Get);
                history.told(number, Ret::Got(kv.get(key)));
            }
            return Ok(true);
        }
    }
    Err(format!(
        "nobody answers a read {HEALING:?} after the faults"
    ))
}

#[test]
fn clients_see_linearizable_keys_under_random_faults() {
    let begun = Instant::now();
    let run = |seed| run(seed, Trick::Nothing).unwrap_or_else(|error| panic!("{error}"));
    let all = on_all_cores(FEW, run, Summary::add);
    println!(
        "evidence | linearizability, simulated | {all} seconds={:.1}",
        begun.elapsed().as_secs_f64()
    );
    // The runs have covered each kind of event.
    let counts = all.counts;
    let each = [
        counts.writes,
        counts.swaps_refused,
        counts.leased,
        counts.reads - counts.leased,
        counts.open,
        all.restored,
    ];
    assert!(
        all.seeds < 50 || each.iter().all(|count| *count > all.seeds),
        "{each:?}"
    );
}

/// The number of seeds in which the checker finds this fault.
fn found(trick: Trick) -> usize {
    let failures = Vec::from_iter((0..40).filter_map(|seed| run(seed, trick).err()));
    println!("{trick:?}: found in {} of 40 seeds", failures.len());
    for error in &failures {
        assert!(error.contains("no order of these"), "{error}");
    }
    failures.len()
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn the_checker_detects_broken_reads_writes_and_snapshots() {
    assert!(found(Trick::LocalReads) > 20);
    assert!(found(Trick::LeaderReads) > 4);
    assert!(found(Trick::EarlyAcks) > 10);
    assert!(found(Trick::ForgetfulSnapshots) > 4);
}

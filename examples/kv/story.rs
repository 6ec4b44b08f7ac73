//! The demonstration: three nodes run as processes while clients write and read, and each node is killed in turn. At the end,
//! every node must have all acknowledged writes.

mod check;
mod ledger;
mod load;
mod processes;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use streamraft::Replica;

use super::Failure;
use check::check;
use ledger::Ledger;
use load::Load;
use processes::Processes;

/// Three nodes can lose one.
const NODES: u64 = 3;

/// How many writes are acknowledged between two events.
const WORK: usize = 40;

/// Nothing takes that long, however busy the machine is.
const PATIENCE: Duration = Duration::from_secs(300);

pub(crate) async fn run() -> Result<(), Failure> {
    let mut processes = Processes::new(NODES)?;
    let told = tokio::select! {
        told = timeout(PATIENCE, tell(&mut processes)) => {
            told.unwrap_or_else(|_| Err(format!("not done after {PATIENCE:?}").into()))
        }
        () = Replica::stop_signal() => Err("interrupted".into()),
    };
    if told.is_err() {
        eprintln!("{}", processes.last_words());
    }
    told
}

/// Prints each event with its time.
struct Teller(Instant);

impl Teller {
    fn say(&self, what: &str) {
        println!("{:7.3}s  {what}", self.0.elapsed().as_secs_f64());
    }
}

async fn tell(processes: &mut Processes) -> Result<(), Failure> {
    let teller = Teller(Instant::now());
    for id in 1..=NODES {
        processes.start(id)?;
    }
    let leader = processes.leader(0).await?;
    teller.say(&format!("node {} leads in term {}", leader.id, leader.term));

    let ledger = Arc::new(Ledger::default());
    let mut load = Load::start(&processes.addresses(), &ledger).await?;
    let (writers, readers) = load.sizes();
    teller.say(&format!(
        "{writers} clients write and {readers} read from now on"
    ));
    let course = async {
        ledger.more(WORK).await;
        // The leader first, and then the other two, even if one of them leads by then.
        let others = (1..=NODES).filter(|id| *id != leader.id);
        for id in [leader.id].into_iter().chain(others) {
            kill_one(&teller, processes, &ledger, id).await?;
        }
        kill_all(&teller, processes, &ledger).await
    };
    tokio::select! {
        done = course => done?,
        fault = load.fault() => return Err(fault),
    }

    let written = load.stop().await?;
    teller.say(&format!(
        "the clients stop: {} writes acknowledged, {} reads, none of them outdated",
        ledger.writes(),
        ledger.reads(),
    ));
    for id in 1..=NODES {
        processes.caught_up(id, ledger.newest()).await?;
        let checked = check(&processes.address(id), &written).await?;
        teller.say(&format!(
            "node {id} has all of them, each made once: {checked}"
        ));
    }
    Ok(())
}

/// Kills a node, lets the others go on without it, restarts it, and waits until it has caught up.
async fn kill_one(
    teller: &Teller,
    processes: &mut Processes,
    ledger: &Ledger,
    id: u64,
) -> Result<(), Failure> {
    let before = processes.leader(0).await?;
    let killed = Instant::now();
    processes.kill(id)?;
    let writes = ledger.writes();
    if before.id == id {
        teller.say(&format!(
            "kill -9 of node {id}, which leads; {writes} writes were acknowledged"
        ));
        let after = processes.leader(before.term + 1).await?;
        let without = killed.elapsed().as_millis();
        teller.say(&format!(
            "node {} leads in term {}: {without} ms without a leader",
            after.id, after.term
        ));
    } else {
        teller.say(&format!(
            "kill -9 of node {id}, which follows; {writes} writes were acknowledged"
        ));
    }
    ledger.more(WORK).await;
    let pause = ledger.longest_pause(killed).as_millis();
    let more = ledger.writes() - writes;
    teller.say(&format!(
        "{more} writes without node {id}; the longest pause was {pause} ms"
    ));
    come_back(teller, processes, ledger, id).await
}

/// Kills all nodes at once, as a power failure would, and starts them again.
async fn kill_all(
    teller: &Teller,
    processes: &mut Processes,
    ledger: &Ledger,
) -> Result<(), Failure> {
    let before = processes.leader(0).await?;
    let killed = Instant::now();
    for id in 1..=NODES {
        processes.kill(id)?;
    }
    let writes = ledger.writes();
    teller.say(&format!(
        "kill -9 of all three; {writes} writes were acknowledged"
    ));
    for id in 1..=NODES {
        processes.start(id)?;
    }
    let after = processes.leader(before.term + 1).await?;
    let without = killed.elapsed().as_millis();
    teller.say(&format!(
        "started again: node {} leads in term {}, {without} ms after the kill",
        after.id, after.term
    ));
    ledger.more(WORK).await;
    Ok(())
}

async fn come_back(
    teller: &Teller,
    processes: &mut Processes,
    ledger: &Ledger,
    id: u64,
) -> Result<(), Failure> {
    let (started, goal) = (Instant::now(), ledger.newest());
    processes.start(id)?;
    processes.caught_up(id, goal).await?;
    let took = started.elapsed().as_millis();
    let how = processes.restored(id);
    teller.say(&format!(
        "node {id} is back: it has entry {goal} after {took} ms, {how}"
    ));
    ledger.more(WORK).await;
    Ok(())
}

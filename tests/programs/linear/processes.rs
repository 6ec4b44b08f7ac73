//! Real processes of the example `kv`, which are killed, stopped and cut off from each other while clients use them.
//!
//! `STREAMRAFT_SECONDS` sets how long faults happen (4 by default). `STREAMRAFT_SEED` chooses the faults and their times (1 by default). The seed
//! does not determine how the processes react.

mod asking;
mod bank;
mod nodes;
mod typed;
mod ways;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::Value as Json;
use streamraft::sim::Rng;
use support::seeds::one_seed;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep};

use crate::linear::book::Key;
use crate::linear::history::{Op, Ret};
use crate::linear::{ms, number};
use asking::{Asker, Heard, World};
use nodes::Nodes;

/// The time limit for all nodes to catch up after the last fault. No node needs that long, even on a busy machine.
const HEALING: Duration = Duration::from_secs(120);

const CLIENTS: u64 = 6;

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Kill,
    KillAll,
    Stop,
    Isolate,
    Mute,
    Deafen,
    /// One node is cut off, and another is killed meanwhile.
    IsolateAndKill,
}

const ALL: &[Kind] = &[
    Kind::Kill,
    Kind::Kill,
    Kind::KillAll,
    Kind::Stop,
    Kind::Stop,
    Kind::Isolate,
    Kind::Isolate,
    Kind::Mute,
    Kind::Deafen,
    Kind::IsolateAndKill,
];

/// Each round uses every entry of `kinds` once, in random order.
#[derive(Debug)]
struct Troubles {
    kinds: &'static [Kind],
    left: Vec<Kind>,
    counts: BTreeMap<Kind, u64>,
    newest_term: u64,
}

impl Troubles {
    fn new(kinds: &'static [Kind]) -> Self {
        Self {
            kinds,
            left: Vec::new(),
            counts: BTreeMap::new(),
            newest_term: 0,
        }
    }

    fn next(&mut self, dice: &mut Rng) -> Kind {
        if self.left.is_empty() {
            self.left = self.kinds.to_vec();
        }
        let kind = self.left.swap_remove(dice.below(self.left.len()));
        *self.counts.entry(kind).or_default() += 1;
        kind
    }
}

/// Waits until `look` finds something.
async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let end = Instant::now() + HEALING;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < end, "waited {HEALING:?} for {what}");
        sleep(ms(10)).await;
    }
}

/// The status that a node reports.
async fn status(asker: &Asker, node: SocketAddr) -> Option<Json> {
    let heard = tokio::time::timeout(ms(400), asker.get(node, "/status")).await;
    match heard {
        Ok(Heard::Answer(StatusCode::OK, _, body)) => serde_json::from_slice(&body).ok(),
        _ => None,
    }
}

fn field(status: &Json, name: &str) -> Option<u64> {
    status.get(name)?.as_u64()
}

/// The leader of the newest term that any node reports, or a random node if there is none.
async fn leader(nodes: &Nodes, asker: &Asker, all: &mut Troubles, dice: &mut Rng) -> u64 {
    let mut newest = (0, 1 + dice.up_to(2));
    for node in &nodes.nodes {
        let Some(status) = status(asker, node.http).await else {
            continue;
        };
        let term = field(&status, "term").unwrap_or(0);
        all.newest_term = all.newest_term.max(term);
        if let Some(leader) = field(&status, "leader").filter(|_| term > newest.0) {
            newest = (term, leader);
        }
    }
    newest.1
}

/// Causes one fault, and ends it.
async fn trouble(nodes: &mut Nodes, kind: Kind, who: u64, dice: &mut Rng) -> io::Result<()> {
    let others: Vec<u64> = nodes.others(who).collect();
    let other = others[dice.below(others.len())];
    let out = || others.iter().map(|other| (who, *other));
    let into = || others.iter().map(|other| (*other, who));
    let long = ms(200 + dice.up_to(1_600));
    match kind {
        Kind::Kill => nodes.node(who).kill(),
        Kind::KillAll => nodes.nodes.iter_mut().for_each(nodes::Node::kill),
        Kind::Stop => nodes.node(who).signal("STOP"),
        Kind::Isolate | Kind::IsolateAndKill => nodes.ways.cut(out().chain(into())),
        Kind::Mute => nodes.ways.cut(out()),
        Kind::Deafen => nodes.ways.cut(into()),
    }
    if kind == Kind::IsolateAndKill {
        sleep(long).await;
        nodes.node(other).kill();
    }
    sleep(if kind == Kind::KillAll { ms(50) } else { long }).await;
    if kind == Kind::Stop {
        nodes.node(who).signal("CONT");
    }
    nodes.ways.mend();
    nodes.revive()
}

/// Waits until all nodes have applied everything that was acknowledged.
async fn heal(nodes: &mut Nodes, world: &World) -> Result<(), String> {
    let end = Instant::now() + HEALING;
    loop {
        let mut behind = Vec::new();
        for node in &mut nodes.nodes {
            let status = status(&world.asker, node.http).await.unwrap_or_default();
            if field(&status, "applied") < Some(world.newest())
                || field(&status, "leader").is_none()
            {
                behind.push((node.id, status));
            }
        }
        if behind.is_empty() {
            return Ok(());
        }
        if Instant::now() > end {
            return Err(format!("{HEALING:?} after the last fault: {behind:?}"));
        }
        sleep(ms(100)).await;
    }
}

/// Reads every key once more, until the local state of every node agrees. That is soon, since nobody writes.
async fn read_all(nodes: &Nodes, world: &World) -> Result<(), String> {
    let keys = world.book.borrow().histories.len();
    for key in 0..keys {
        let end = Instant::now() + HEALING;
        loop {
            let number = world.book.borrow_mut().histories[key].asks(Op::Get);
            let read = read(nodes, world, key, end).await?;
            world.book.borrow_mut().histories[key].told(number, Ret::Got(read));
            let mut others = Vec::new();
            for node in &nodes.nodes {
                let path = format!("/kv/{key}?stale");
                match world.asker.get(node.http, &path).await {
                    Heard::Answer(_, _, body) if value(&body) == read => {}
                    _ => others.push(node.id),
                }
            }
            if others.is_empty() {
                break;
            }
            if Instant::now() > end {
                return Err(format!("key {key}: read: {read:?}; not so on {others:?}"));
            }
            sleep(ms(100)).await;
        }
    }
    Ok(())
}

/// The value of a key, from one node or from the node to which it redirects.
async fn read(nodes: &Nodes, world: &World, key: Key, end: Instant) -> Result<Option<u64>, String> {
    let first = nodes.nodes[key % nodes.nodes.len()].http;
    let (mut node, mut heard) = (first, Vec::new());
    while Instant::now() < end {
        let answer = world.asker.get(node, &format!("/kv/{key}")).await;
        let asked = node;
        match answer {
            Heard::Answer(_, _, body) => return Ok(value(&body)),
            Heard::Elsewhere(there) => node = there,
            _ => {
                node = first;
                sleep(ms(50)).await;
            }
        }
        heard.push((asked, answer));
    }
    let last = heard.split_off(heard.len().saturating_sub(6));
    Err(format!("no answer for key {key}, at last: {last:?}"))
}

/// Parses a value. Returns `None` for a body that says why there is no value.
fn value(body: &[u8]) -> Option<u64> {
    str::from_utf8(body).ok()?.parse().ok()
}

/// Runs clients and faults, and checks all answers.
async fn run(
    seed: u64,
    time: Duration,
    kinds: &'static [Kind],
    stale: bool,
) -> Result<String, String> {
    let failed = |error: io::Error| error.to_string();
    let mut nodes = Nodes::start().await.map_err(failed)?;
    let addresses = nodes.nodes.iter().map(|node| node.http).collect();
    let world = Rc::new(World::new(addresses, stale));
    heal(&mut nodes, &world).await?;
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        clients.spawn_local(Rc::clone(&world).client(seed << 8 | client));
    }
    let (mut dice, mut all) = (Rng::new(seed), Troubles::new(kinds));
    let begun = Instant::now();
    while begun.elapsed() < time {
        sleep(ms(dice.up_to(600))).await;
        let leader = leader(&nodes, &world.asker, &mut all, &mut dice).await;
        let is_leader = dice.chance(600);
        let who = if is_leader { leader } else { 1 + dice.up_to(2) };
        let kind = all.next(&mut dice);
        let done = trouble(&mut nodes, kind, who, &mut dice).await;
        done.map_err(failed)?;
        if stale && let Err(error) = world.book.borrow_mut().check() {
            // One wrong answer is enough. The processes did not fail, so their output is not shown.
            nodes.is_well = true;
            return Err(error);
        }
    }
    heal(&mut nodes, &world).await?;
    world.is_over.set(true);
    while let Some(client) = clients.join_next().await {
        client.map_err(|error| error.to_string())?;
    }
    heal(&mut nodes, &world).await?;
    world.resolve();
    if !stale {
        read_all(&nodes, &world).await?;
    }
    let mut book = world.book.borrow_mut();
    book.check()?;
    nodes.is_well = true;
    let faults = all.counts.values().sum::<u64>();
    Ok(format!(
        "{} asked_again={} faults={faults} {:?} newest_term={} seconds={}",
        book.counts,
        world.again.get(),
        all.counts,
        all.newest_term,
        begun.elapsed().as_secs()
    ))
}

#[tokio::test]
async fn killed_paused_and_isolated_processes_stay_linearizable() {
    let seconds = number("STREAMRAFT_SECONDS").unwrap_or(4);
    let (seed, _repeat) = one_seed(1);
    let run = run(seed, Duration::from_secs(seconds), ALL, false);
    match LocalSet::new().run_until(run).await {
        Ok(done) => println!("evidence | linearizability, processes | {done}"),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn the_checker_detects_stale_local_reads() {
    let (seed, _repeat) = one_seed(1);
    // The run ends with the first wrong answer.
    let run = run(seed, HEALING, &[Kind::Isolate], true);
    let error = LocalSet::new().run_until(run).await.unwrap_err();
    assert!(error.contains("no order of these"), "{error}");
}

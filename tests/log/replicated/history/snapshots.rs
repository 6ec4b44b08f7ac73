//! An ordinary snapshot displaces neither the digest of a stop nor the first verdict on a new release.

use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use serde::{Deserialize, Serialize};
use streamraft::Replica;
use streamraft::raft::{LogLimits, LogStore};
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use tokio::time::Instant;

use super::{refuse, stop};
use crate::ms;
use crate::node::Group;
use crate::replicated::{Bank, Command, deposit, pad, restart, three};

/// A release of [`Bank`] that ignores deposits.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Canary(Bank);

impl StateMachine for Canary {
    type Command = Command;
    type Answer = u64;

    fn apply(&mut self, command: Command, rules: u32) -> u64 {
        match command {
            Command::Deposit { .. } => self.0.total(),
            _ => self.0.apply(command, rules),
        }
    }
}

/// The size of the state. Its snapshot has several parts, but needs no other thread, for which virtual time would not wait.
///
/// The snapshot after that one is nearly due after 1 MiB of entries, and due at a random point from there to 1.14 MiB.
const STATE: usize = 238_000;

/// Makes a snapshot of that state due.
const FILLER: usize = 900_000;

async fn write(group: &mut Group, bank: &ReplicatedHandle<Bank>, command: Command) {
    group.until(bank.write(command)).await.unwrap();
    group.run(ms(100)).await;
}

fn snapshot_index(group: &Group, id: u64) -> u64 {
    group.nodes[&id].log().snapshot().unwrap().position.index
}

/// Three nodes whose snapshots lack the last deposit and the bulk of the state. Returns a follower's id and the leader's handle.
async fn cluster() -> (Group, u64, ReplicatedHandle<Bank>) {
    let (mut group, [_, id, _], [bank, ..]) = three::<Bank>(LogLimits::default()).await;
    for command in [deposit(1), deposit(1), Command::Note("x".repeat(STATE))] {
        write(&mut group, &bank, command).await;
    }
    (group, id, bank)
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_member_that_stops_during_a_snapshot_abandons_it_and_stores_its_digest() {
    let (mut group, id, bank) = cluster().await;
    let before = snapshot_index(&group, id);
    group.nodes[&id].store().trouble.borrow_mut().flush_time = ms(2_000);
    write(&mut group, &bank, pad(FILLER)).await;
    // The entry becomes durable, and the flush of the snapshot's first part begins.
    group.run(ms(2_000)).await;

    let began = Instant::now();
    let mut store = stop(&mut group, id).await;
    let took = began.elapsed();
    assert!(
        (ms(1_000)..ms(2_000)).contains(&took),
        "the stop must wait for only the running flush: {took:?}"
    );
    assert_eq!(store.recovered().snapshot.unwrap().position.index, before);
    refuse::<Canary>(&mut group, id, store.shared()).await;
}

/// What the leader has compared when the new release applies its first new command.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Compared {
    Nothing,
    /// The leader repeats its last request from before the restart.
    OldEntries,
    /// The first entry of a leader that was elected after the restart.
    NoOp,
}

/// Restarts a follower with the release `T`, and writes until its snapshot is nearly due. No new command has been compared yet.
///
/// In two of three runs, the snapshot is due at once, so this tries seeds until it is not.
async fn nearly_due<T: StateMachine>(
    compared: Compared,
) -> (Group, u64, ReplicatedHandle<Bank>, ReplicatedHandle<T>) {
    for seed in 0..100 {
        Replica::begin_simulation(seed, UNIX_EPOCH + Duration::from_secs(1_800_000_000));
        let (mut group, id, bank) = cluster().await;
        write(&mut group, &bank, pad(FILLER)).await;
        if compared == Compared::OldEntries {
            group.run(ms(6_000)).await;
        }
        let (before, store) = (snapshot_index(&group, id), stop(&mut group, id).await);
        let restarted = restart::<T>(&mut group, id, store);
        group.run(ms(500)).await;
        if compared == Compared::NoOp {
            let leader = group.leader().unwrap();
            let next = (1..=3).find(|it| ![id, leader].contains(it)).unwrap();
            group
                .nodes
                .get_mut(&leader)
                .unwrap()
                .transfer(next)
                .unwrap();
            group.run(ms(6_000)).await;
        }
        for command in [deposit(1), pad(525_000), pad(525_000)] {
            write(&mut group, &bank, command).await;
        }
        group.until(restarted.read(|_| ())).await.unwrap();
        if snapshot_index(&group, id) == before {
            return (group, id, bank, restarted);
        }
    }
    panic!("the snapshot is due with every seed");
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_canary_gets_its_first_verdict_before_it_takes_a_snapshot_that_is_nearly_due() {
    for compared in [Compared::Nothing, Compared::OldEntries, Compared::NoOp] {
        let (mut group, id, _bank, canary) = nearly_due::<Canary>(compared).await;
        let before = snapshot_index(&group, id);
        group.run(ms(7_000)).await;
        assert!(!canary.is_ready());
        assert_eq!(snapshot_index(&group, id), before, "{compared:?}");
        let store = stop(&mut group, id).await;
        let back = restart::<Bank>(&mut group, id, store);
        assert_eq!(group.until(back.changes(Bank::total).next()).await, Some(3));
    }

    // The snapshot was indeed nearly due, because an unchanged release takes it at its second comparison.
    let (mut group, id, bank, _unchanged) = nearly_due::<Bank>(Compared::Nothing).await;
    let before = snapshot_index(&group, id);
    group.run(ms(7_000)).await;
    write(&mut group, &bank, deposit(1)).await;
    assert_eq!(snapshot_index(&group, id), before);
    group.run(ms(5_000)).await;
    assert!(snapshot_index(&group, id) > before);
}

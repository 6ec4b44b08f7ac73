//! The course of a run: random faults, then a rolling restart, and finally a comparison of all nodes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, join_all, join3};
use streamraft::Command;
use tokio::time::{Instant, sleep, timeout};

use super::callers::{call, request};
use super::ms;
use super::network::MAX_DELAY;
use super::releases::Release;
use super::world::{Event, Phase, World};

const CALLERS: usize = 6;

/// For how many milliseconds new faults begin.
const FAULTS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Crash,
    /// All nodes that have no other fault crash at once.
    PowerFailure,
    LostDisk,
    /// The node runs for a while with a list of only itself, sometimes on an empty disk.
    TruncatedList,
    /// All nodes run for a while on empty disks, and then get their own back.
    Unmounted,
    Stop,
    Pause,
    PauseStateMachine,
    SlowDisk,
    Transfer,
    /// The node, and sometimes a second one, can neither send to the other nodes nor receive from them.
    Isolate,
    Mute,
    Deafen,
}

const ALL: &[Fault] = &[
    Fault::Crash,
    Fault::Crash,
    Fault::PowerFailure,
    Fault::LostDisk,
    Fault::TruncatedList,
    Fault::Unmounted,
    Fault::Stop,
    Fault::Pause,
    Fault::PauseStateMachine,
    Fault::SlowDisk,
    Fault::Transfer,
    Fault::Transfer,
    Fault::Isolate,
    Fault::Isolate,
    Fault::Isolate,
    Fault::Mute,
    Fault::Deafen,
];

pub(super) async fn run(world: Rc<World>) {
    (1..=world.size).for_each(|id| world.start(id));
    let callers = join_all((0..CALLERS).map(|_| call(&world)));
    let course = async {
        catch_up(&world).await;
        world.may_found.set(false);
        let (end, busy) = (Instant::now() + ms(FAULTS), RefCell::default());
        join_all((0..=world.up_to(1)).map(|_| cause_faults(&world, ALL, &busy, end))).await;
        world.network.noise.set(0);
        sleep(ms(MAX_DELAY)).await;
        catch_up(&world).await;
        world.phase.set(Phase::Stable);
        restart_one_by_one(&world).await;
        world.phase.set(Phase::Over);
    };
    let ended = timeout(ms(120_000), join(callers, course)).await;
    ended.expect("the cluster makes progress");
    compare(&world).await;
    world.executor.finish();
}

/// Waits until each node has served a read, and knows that all nodes are voters.
pub(super) async fn catch_up(world: &World) {
    for process in (1..=world.size).map(|id| world.process(id)) {
        let read = process.handle.read(|_| ()).await;
        read.unwrap_or_else(|error| panic!("node {} does not catch up: {error}", process.id));
        while process.leadership.voters().len() < world.size as usize {
            sleep(ms(20)).await;
        }
    }
}

/// Causes one fault after the other, on the nodes that are not `busy` with another one.
pub(super) async fn cause_faults(
    world: &Rc<World>,
    faults: &[Fault],
    busy: &RefCell<BTreeSet<u64>>,
    end: Instant,
) {
    while Instant::now() < end {
        sleep(ms(1 + world.up_to(500))).await;
        let fault = world.pick(faults);
        let leader = (world.leader()).filter(|_| fault == Fault::Transfer || world.chance(500));
        let mut ids = match fault {
            // With another fault, some node would keep its disk, and take the other disks for lost.
            Fault::Unmounted if !busy.borrow().is_empty() => continue,
            Fault::PowerFailure | Fault::Unmounted => Vec::from_iter(1..=world.size),
            _ => vec![leader.unwrap_or_else(|| world.any_node())],
        };
        ids.retain(|id| busy.borrow_mut().insert(*id));
        let duration = |_: &u64| ms(1 + world.up_to(world.pick(&[50, 600, 1_500])));
        let shared = (fault == Fault::Unmounted).then(|| duration(&0) + ms(400));
        let faults = ids
            .iter()
            .map(|id| cause(world, fault, *id, shared.unwrap_or_else(|| duration(id))));
        join_all(faults).await;
        busy.borrow_mut().retain(|id| !ids.contains(id));
    }
}

/// Causes a fault, and ends it.
async fn cause(world: &Rc<World>, fault: Fault, id: u64, duration: Duration) {
    let (process, disk) = (world.process(id), &world.disks[&id]);
    tracing::info!(node = id, ?duration, "fault: {fault:?}");
    match fault {
        Fault::Crash | Fault::PowerFailure | Fault::LostDisk => {
            crash(world, id);
            sleep(duration).await;
            if fault == Fault::LostDisk {
                lose_disk(world, id);
            }
            world.start(id);
        }
        Fault::TruncatedList => {
            world.count(Event::TruncatedList);
            crash(world, id);
            if world.chance(300) {
                lose_disk(world, id);
            }
            world.start_with(id, [id], Release::Old);
            sleep(duration).await;
            for other in (1..=world.size).filter(|it| *it != id) {
                let target = world.process(other).leadership.target();
                assert_ne!(target, [id], "node {id} has evicted the majority");
            }
            crash(world, id);
            world.start(id);
        }
        Fault::Unmounted => {
            world.count(Event::Unmounted);
            crash(world, id);
            let volume = disk.borrow_mut().durable.take();
            sleep(ms(MAX_DELAY)).await;
            world.start(id);
            sleep(duration).await;
            crash(world, id);
            sleep(ms(MAX_DELAY)).await;
            disk.borrow_mut().durable = volume;
            world.start(id);
        }
        Fault::Stop => {
            process.stop().await;
            sleep(duration).await;
            world.start(id);
        }
        Fault::Pause | Fault::PauseStateMachine => {
            let pids = &process.pids[usize::from(fault == Fault::PauseStateMachine)..];
            pids.iter().for_each(|pid| world.executor.freeze(*pid));
            sleep(duration).await;
            pids.iter().for_each(|pid| world.executor.thaw(*pid));
        }
        Fault::SlowDisk => {
            let usual = std::mem::replace(&mut disk.borrow_mut().flush_time, duration / 2 + ms(1));
            sleep(duration).await;
            disk.borrow_mut().flush_time = usual;
        }
        Fault::Transfer => {
            if let Some(commands) = &process.commands
                && (commands.send(Command::Transfer(world.any_node())).await).is_ok()
            {
                world.count(Event::Transfer);
            }
        }
        Fault::Isolate | Fault::Mute | Fault::Deafen => {
            world.count(Event::Partition);
            let links = links_to_cut(world, fault, id);
            world.network.cuts.borrow_mut().extend(&links);
            sleep(duration).await;
            let mut cuts = world.network.cuts.borrow_mut();
            for link in links {
                let at = cuts.iter().position(|it| *it == link).unwrap();
                cuts.swap_remove(at);
            }
        }
    }
}

pub(super) fn crash(world: &World, id: u64) {
    world.count(Event::Crash);
    for pid in world.process(id).pids {
        world.executor.end(pid);
    }
}

/// With a second lost disk, a majority could forget a committed entry.
fn lose_disk(world: &World, id: u64) {
    if !world.has_had(Event::LostDisk) {
        world.count(Event::LostDisk);
        world.disks[&id].borrow_mut().durable = None;
    }
}

fn links_to_cut(world: &World, fault: Fault, id: u64) -> Vec<(u64, u64)> {
    let side = [id, world.pick(&[id, world.any_node()])];
    let mut links = Vec::new();
    for other in (1..=world.size).filter(|other| !side.contains(other)) {
        links.extend(
            side.map(|id| (id, other))
                .iter()
                .filter(|_| fault != Fault::Deafen),
        );
        links.extend(
            side.map(|id| (other, id))
                .iter()
                .filter(|_| fault != Fault::Mute),
        );
    }
    links
}

/// Stops the leader and a random node in turn, each just after it has accepted some requests. More arrive while its job drains.
async fn restart_one_by_one(world: &Rc<World>) {
    for id in [world.leader().unwrap_or(1), world.any_node()] {
        let process = world.process(id);
        let requests = join_all((0..3).map(|_| request(world, &process, true)));
        let stop = async {
            sleep(ms(world.up_to(5))).await;
            tracing::info!(node = id, "rolling restart");
            process.stop().await;
        };
        let later_requests = async {
            while process.handle.ended().now_or_never().is_none() {
                request(world, &process, true).await;
                sleep(ms(1)).await;
            }
        };
        join3(requests, stop, later_requests).await;
        sleep(ms(1 + world.up_to(200))).await;
        world.start(id);
        catch_up(world).await;
    }
}

/// Checks that all nodes, and their streams of changes, end with the same state.
pub(super) async fn compare(world: &World) {
    sleep(ms(500)).await;
    let count = world.applied.lock().unwrap().len() as u64;
    let mut states = BTreeSet::new();
    for process in (1..=world.size).map(|id| world.process(id)) {
        assert_eq!(process.watched.get(), Some(count), "node {}", process.id);
        let state = process.handle.read(|it| (it.values.clone(), it.surcharge));
        let (values, surcharge) = state.await.unwrap();
        assert_eq!(
            surcharge, 0,
            "node {} has a bad release's state",
            process.id
        );
        states.insert(values);
    }
    assert_eq!(states.len(), 1, "{states:?}");
}

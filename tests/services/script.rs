//! The course of a run: a start, the events of the plan, a calm in which everything must recover, and a shutdown.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::health;
use crate::plan::{Event, Target, millis};
use crate::register::Outage;
use crate::requests;
use crate::rules::Safety;
use crate::timeline::{Fault, Span};
use crate::world::{Process, World};

/// How soon after the last fault everything must work again. It covers the lifetime of a record and the longest backoff, 30 s each.
const RECOVERY: Duration = Duration::from_secs(75);

/// The time after which a stopping process is killed. `pauses.rs` has a shorter limit for its replica, but a request can hang for longer.
const GRACE_PERIOD: Duration = Duration::from_secs(55);

/// The time that a deployment gives a new replica before it stops the next old one.
const READINESS: Duration = Duration::from_secs(1);

pub(crate) async fn run(world: Rc<World>) {
    for _ in 0..world.plan.replicas {
        world.start();
        sleep(world.random(|rng| millis(rng, 0, 300))).await;
    }
    world
        .executor
        .spawn(None, requests::clients(Rc::clone(&world)));
    await_progress(&world, 1).await;
    // A plan without work expects no progress, and would otherwise begin before the first election.
    while world.ledger.timeline().leases.is_empty() && world.ledger.now() < RECOVERY {
        sleep(Duration::from_millis(250)).await;
    }
    world.ledger.begin_service();

    world.is_troubled.set(true);
    let mut faults = Vec::new();
    for (pause, event) in world.plan.events.clone() {
        sleep(pause).await;
        world.ledger.note(None, format!("{event:?}"));
        if matches!(event, Event::Restart(_) | Event::Update(..)) {
            apply(&world, event).await;
        } else {
            let (own, (done, finished)) = (Rc::clone(&world), futures::channel::oneshot::channel());
            world.executor.spawn(None, async move {
                apply(&own, event).await;
                let _ = done.send(());
            });
            faults.push(finished);
        }
    }
    join_all(faults).await;
    world.is_troubled.set(false);
    world.ledger.note(None, "the last fault has ended");
    await_best_leader(&world).await;
    // Twice, so that work from before the last fault does not count as progress.
    await_progress(&world, 2).await;

    world.ledger.end_service();
    for process in world.running() {
        stop(&world, &process).await;
    }
    world.ledger.timeline().records = world.register.history(world.ledger.origin);
    world.ledger.close(&world.plan, &world.database);
    world.executor.finish();
}

/// Keeps the service running while a handover is wanted, so that `progress.rs` sees how long it takes.
async fn await_best_leader(world: &World) {
    let is_outranked = |leader: &Process| {
        let (timeline, now) = (world.ledger.timeline(), Span::at(world.ledger.now()));
        let others = timeline.lives.keys();
        let mut times = others.flat_map(|it| timeline.times_outranked(leader.pid, *it));
        times.any(|it| it.meets(now))
    };
    let is_best = |it: &Rc<Process>| it.leadership.is_leader() && !is_outranked(it);
    let end = world.ledger.now() + RECOVERY;
    while !world.running().iter().any(is_best) && world.ledger.now() < end {
        sleep(Duration::from_millis(250)).await;
    }
}

/// Waits until everything has succeeded this many times.
async fn await_progress(world: &World, rounds: u32) {
    let progress = async {
        for _ in 0..rounds {
            world.ledger.expect_progress(&world.plan.features);
            while !world.ledger.missing_progress().is_empty() {
                sleep(Duration::from_millis(250)).await;
            }
        }
    };
    let limit = RECOVERY + 2 * Duration::from_secs(world.plan.period);
    if timeout(limit, progress).await.is_err() {
        let missing = world.ledger.missing_progress();
        world.ledger.fail(
            Safety::NoProgress,
            format!("after {limit:?}, no success of {missing:?}"),
        );
    }
}

async fn stop(world: &World, process: &Process) {
    world.stop(process);
    let exited = async {
        while world.executor.is_alive(process.pid) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    let limit = GRACE_PERIOD;
    if timeout(limit, exited).await.is_err() {
        if world.plan.is_gentle() || !world.is_troubled.get() {
            let pid = process.pid;
            world.ledger.fail(
                Safety::NoExit,
                format!("p{pid} is still alive after {limit:?}"),
            );
        }
        world.kill(process);
    }
}

fn pick(world: &World, target: Target) -> Option<Rc<Process>> {
    let running = world.running();
    let index = match target {
        Target::Stopping => {
            let stopping = world
                .alive()
                .into_iter()
                .find(|it| it.stop.borrow().is_none());
            return stopping.or_else(|| pick(world, Target::Leader));
        }
        Target::SlowHost => {
            let first = world
                .ledger
                .timeline()
                .faults
                .first()
                .and_then(|it| it.victim);
            return first
                .map(|it| world.process(it))
                .or_else(|| pick(world, Target::Leader));
        }
        Target::Leader => running.iter().position(|it| it.leadership.is_leader()),
        Target::Any(index) => index.checked_rem(running.len()),
    };
    running.get(index.unwrap_or(0)).cloned()
}

async fn apply(world: &Rc<World>, event: Event) -> Option<()> {
    let record = |victim, time| {
        let span = Span::at(world.ledger.now()).extended(time);
        let fault = Fault {
            event,
            victim,
            span,
        };
        world.ledger.timeline().faults.push(fault);
    };
    match event {
        Event::Restart(target) | Event::Stop(target) => {
            stop(world, &*pick(world, target)?).await;
            world.start();
            sleep(READINESS).await;
        }
        Event::Update(settings, surges) => {
            world.settings.set(settings);
            for old in world.running() {
                if !surges {
                    stop(world, &old).await;
                }
                world.start();
                sleep(READINESS).await;
                stop(world, &old).await;
            }
        }
        Event::Kill(target, time) => {
            let process = pick(world, target)?;
            record(Some(process.pid), time);
            world.kill(&process);
            sleep(time).await;
            // The event that has stopped a process also replaces it.
            if process.stop.borrow().is_some() {
                world.start();
            }
        }
        Event::Stall(target, time) => {
            let pid = pick(world, target)?.pid;
            record(Some(pid), time);
            world.ledger.on_freeze(pid, time);
            world.executor.freeze(pid);
            sleep(time).await;
            world.executor.thaw(pid);
        }
        Event::Partition(target, time, cuts_register) => {
            let process = pick(world, target)?;
            world.ledger.note(Some(process.pid), "is cut off");
            record(Some(process.pid), time);
            process.cuts.update(|it| it + 1);
            if cuts_register {
                process.register.set(Outage::Hangs);
            }
            sleep(time).await;
            process.cuts.update(|it| it - 1);
            process.register.set(Outage::None);
        }
        Event::Outage(outage, time) => {
            record(None, time + Duration::from_secs(2));
            let recoveries = world.alive().into_iter().map(async |process| {
                process.register.set(outage);
                sleep(time + world.random(|rng| millis(rng, 0, 2_000))).await;
                process.register.set(Outage::None);
            });
            join_all(recoveries).await;
        }
        Event::LoseRegister(target, outage, time) => {
            let process = pick(world, target)?;
            world.ledger.note(Some(process.pid), "loses the register");
            record(Some(process.pid), time);
            process.register.set(outage);
            sleep(time).await;
            process.register.set(Outage::None);
        }
        Event::Unfit(target, time) => {
            health::be_unfit(world, &*pick(world, target)?, sleep(time)).await;
        }
        Event::BreakJob(target, time) => {
            let process = pick(world, target)?;
            process.is_job_broken.set(true);
            sleep(time).await;
            process.is_job_broken.set(false);
        }
        Event::Prefer(index) => health::prefer_follower(world, index)?,
        Event::WrongClock(target, error, time) => {
            let process = pick(world, target)?;
            world.ledger.note(Some(process.pid), "gets a wrong clock");
            process.clock_error.add(error);
            sleep(time).await;
            process.clock_error.add(-error);
        }
        Event::Suspend(seconds) => world.suspend(seconds),
        Event::SlowRegister(latency, time) => {
            record(None, time + 2 * latency);
            world.register.set_latency(latency);
            sleep(time).await;
            world.register.set_latency(world.plan.register_latency);
        }
    }
    Some(())
}

//! The course of a run with rollouts: good and bad releases, kept and new disks, canaries, and digests that fail.
//!
//! The operator restarts one node at a time, goes on when it is ready, and otherwise rolls it back. Meanwhile the job runs, and callers
//! use the ready nodes, which must serve every request. A good release must become ready, and no node may serve a wrong state.

use std::rc::Rc;

use futures::FutureExt;
use futures::future::{OptionFuture, join, join_all};
use streamraft::Command;
use streamraft::replicated::RequestError;
use tokio::time::{Instant, sleep, timeout};

use super::callers::request;
use super::ms;
use super::releases::{FAILING, FAILURES, Handle, NewWrite, REWRITTEN, Release};
use super::script::{catch_up, compare, crash};
use super::world::{Event, Phase, World};

const CALLERS: usize = 2;
const STEPS: usize = 5;

/// For how many milliseconds digests fail at most. That includes at least one comparison.
const MAX_FAILING: u64 = 11_000;

/// A failed digest is repeated after 5 s, and the next comparison can take as long again.
const READY_WITHIN: u64 = MAX_FAILING + 12_000;

pub(super) async fn run(world: Rc<World>) {
    world.network.noise.set(0);
    // Rollouts take minutes of virtual time, so the load is light.
    world.job_interval.set(ms(300));
    world.job_gets_stuck.set(false);
    if world.chance(750) {
        // Without further snapshots, each start replays the whole history.
        (world.disks.values()).for_each(|it| it.borrow_mut().room_left = None);
    }
    (1..=world.size).for_each(|id| world.start(id));
    catch_up(&world).await;
    world.may_found.set(false);
    world.phase.set(Phase::Stable);
    let course = async {
        for _ in 0..STEPS {
            check_service(&world).await;
            let (id, is_bad) = (world.any_node(), world.chance(350));
            let do_digests_fail = world.chance(350);
            let failing = do_digests_fail.then(|| fail_digests(&world, is_bad.then_some(id)));
            join(
                step(&world, id, is_bad, do_digests_fail),
                OptionFuture::from(failing),
            )
            .await;
        }
        for id in 1..=world.size {
            if world.process(id).release != Release::New {
                check_service(&world).await;
                take_down(&world, id, true).await;
                deploy_good(&world, id, Release::New).await;
            }
        }
        check_service(&world).await;
        // From here on, no rollback could read the log.
        if let Handle::New(handle) = &world.process(world.any_node()).handle {
            handle.write(NewWrite::SetQuota { quota: 5 }).await.unwrap();
        }
        world.phase.set(Phase::Over);
    };
    let callers = join_all((0..CALLERS).map(|_| call_ready_nodes(&world)));
    let ended = timeout(ms(400_000), join(callers, course)).await;
    ended.expect("the rollouts make progress");
    compare(&world).await;
    world.executor.finish();
}

/// Sends requests through a load balancer that follows the readiness probes.
async fn call_ready_nodes(world: &World) {
    while world.phase.get() != Phase::Over {
        let process = world.process(world.any_node());
        if process.handle.is_ready() && world.executor.is_alive(process.pids[0]) {
            request(world, &process, true).await;
        }
        sleep(ms(1 + world.up_to(600))).await;
    }
}

async fn step(world: &Rc<World>, id: u64, is_bad: bool, do_digests_fail: bool) {
    let before = world.process(id);
    let mut release = world.pick(&[Release::Old, Release::New, Release::New]);
    if is_bad {
        REWRITTEN.set(before.handle.read(|it| it.count).await.unwrap());
        release = before.release;
    }
    // If digests fail, no member can confirm a replay after a crash, which is a known limit.
    take_down(world, id, !(is_bad && do_digests_fail)).await;
    if is_bad {
        world.expects_errors.set(true);
        deploy_bad(world, id).await;
    } else if (before.release, release) == (Release::New, Release::Old) {
        world.count(Event::Rollback);
    }
    deploy_good(world, id, release).await;
    world.expects_errors.set(false);
}

/// Stops or crashes a node, and sometimes replaces its disk.
async fn take_down(world: &World, id: u64, may_crash: bool) {
    tracing::info!(node = id, "rollout: taking the node down");
    match may_crash && world.chance(400) {
        true => crash(world, id),
        false => world.process(id).stop().await,
    }
    sleep(ms(1 + world.up_to(500))).await;
    if world.chance(400) {
        tracing::info!(node = id, "rollout: a new disk");
        world.count(Event::NewDisk);
        world.disks[&id].borrow_mut().durable = None;
    }
}

async fn deploy_good(world: &Rc<World>, id: u64, release: Release) {
    tracing::info!(node = id, "rollout: deploying {release:?}");
    world.start_with(id, 1..=world.size, release);
    let (process, end) = (world.process(id), Instant::now() + ms(READY_WITHIN));
    while !process.handle.is_ready() {
        assert!(
            Instant::now() < end,
            "node {id} is not ready with {release:?}"
        );
        sleep(ms(20)).await;
    }
    let surcharge = process.handle.read(|it| it.surcharge).await;
    assert_eq!(surcharge, Ok(0), "node {id} keeps a bad release's state");
}

/// Watches the release for a while, and stops it. It is harmless, and may be ready, if a snapshot has all commands that it would change.
async fn deploy_bad(world: &Rc<World>, id: u64) {
    tracing::info!(node = id, "rollout: deploying the bad release");
    // A disk that is nearly full gets a snapshot even of an unconfirmed state, which no rollback could repair.
    world.disks[&id].borrow_mut().room_left = None;
    world.start_with(id, 1..=world.size, Release::Bad);
    let (process, end) = (world.process(id), Instant::now() + ms(7_000));
    while Instant::now() < end {
        if process.handle.ended().now_or_never().is_some() {
            world.count(Event::BadReleaseExited);
            return sleep(ms(100)).await;
        }
        let served = process.handle.read_stale(|it| it.surcharge).now_or_never();
        assert!(
            !matches!(served, Some(Ok(1..))),
            "node {id} serves a bad release's state"
        );
        if process.handle.is_ready() {
            let surcharge = process.handle.read_stale(|it| it.surcharge).await;
            assert_eq!(surcharge, Ok(0), "node {id} is ready with a bad release");
        }
        sleep(ms(20)).await;
    }
    if !process.handle.is_ready() {
        world.count(Event::BadReleaseNotReady);
    }
    process.stop().await;
    sleep(ms(100)).await;
}

/// Lets the digests of random nodes fail. The node that gets a bad release is `spared`, because that release would go unchecked.
async fn fail_digests(world: &World, spared: Option<u64>) {
    let ids = (1..=world.size).filter(|id| Some(*id) != spared && world.chance(700));
    FAILING.set(ids.collect());
    FAILING.with_borrow(|ids| tracing::info!(?ids, "rollout: digests fail"));
    let before = FAILURES.get();
    sleep(ms(MAX_FAILING - world.up_to(5_000))).await;
    FAILING.take();
    (before..FAILURES.get()).for_each(|_| world.count(Event::DigestFailed));
}

/// Checks that all nodes are ready, that the job works, and that the new command is refused while a node does not know it.
async fn check_service(world: &World) {
    let all = Vec::from_iter((1..=world.size).map(|id| world.process(id)));
    let canaries = Vec::from_iter(all.iter().filter(|it| it.release == Release::New));
    let canary = (!canaries.is_empty()).then(|| world.pick(&canaries));
    if let (Some(canary), Some(leader)) = (canary, world.leader())
        && let Some(commands) = &world.process(leader).commands
        && world.chance(300)
    {
        // The leader may be the canary already.
        let _ = commands.send(Command::Transfer(canary.id)).await;
    }
    let invoice = async || all[0].handle.read(|it| it.invoice).await.unwrap();
    let (before, end) = (invoice().await, Instant::now() + ms(3_000));
    while invoice().await < before + 2 {
        assert!(Instant::now() < end, "the job has stopped");
        sleep(ms(50)).await;
    }
    for process in &all {
        assert!(
            process.handle.is_ready(),
            "node {} is not ready",
            process.id
        );
    }
    let Some((canary, Handle::New(handle))) = canary.map(|it| (it, &it.handle)) else {
        return;
    };
    if canaries.len() < all.len() {
        let result = handle.write(NewWrite::SetQuota { quota: 5 }).await;
        assert!(
            matches!(result, Err(RequestError::Invalid(_))),
            "{result:?}"
        );
        world.count(match canary.leadership.token().is_some() {
            true => Event::CanaryLed,
            false => Event::CanaryRefused,
        });
    }
}

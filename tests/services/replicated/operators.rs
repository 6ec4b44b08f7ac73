//! The course of a run on real hosts: during random faults, operators ask for the status, fetch backups, move the leader, and add and
//! remove a node.
//!
//! Each call is made by an `Admin`, or by the handle of a random node. It may fail, but what it returns must be true. Once the faults
//! have ended, each kind of call must succeed. No check depends on the speed of the machine.

use std::cell::RefCell;
use std::future::pending;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use futures::future::{Either, join_all, select};
use futures::{FutureExt, join, poll};
use streamraft::replicated::{Admin, ClusterStatus, Replicated, ReplicatedHandle};
use streamraft::{Leadership, ReplicaConfig};
use support::{PATIENCE, until_async};
use tokio::time::{Instant, sleep, timeout};

use super::callers::call;
use super::machines::{Machines, SERVICE};
use super::ms;
use super::order::Began;
use super::process::{View, number};
use super::releases::Handle;
use super::script::{Fault, catch_up, cause_faults};
use super::state::Registers;
use super::watchers::Watchers;
use super::world::{Event, Phase, World};

const CALLERS: usize = 3;

/// In each round, new faults begin for this many milliseconds. The cluster then recovers, so that even a slow machine sees calls succeed.
const FAULTS: u64 = 800;
const ROUNDS: usize = 2;

/// The faults that a real host can have.
const POSSIBLE: &[Fault] = &[
    Fault::Crash,
    Fault::PowerFailure,
    Fault::Stop,
    Fault::Pause,
    Fault::Pause,
    Fault::Isolate,
    Fault::Isolate,
    Fault::Mute,
    Fault::Deafen,
];

pub(super) async fn run(world: Rc<World>) {
    let machines = world.machines.as_ref().unwrap();
    (1..=world.size).for_each(|id| world.start(id));
    catch_up(&world).await;
    world.may_found.set(false);
    let watchers = Watchers::start(&world, machines);
    let operator = Operator {
        world: &world,
        machines,
        admin: machines.admin(&world),
        backups: RefCell::default(),
        spare: machines.start_spare(&world),
    };
    let course = async {
        for _ in 0..ROUNDS {
            let (end, busy) = (Instant::now() + ms(FAULTS), RefCell::default());
            join_all((0..2).map(|_| cause_faults(&world, POSSIBLE, &busy, end))).await;
            catch_up(&world).await;
        }
        world.phase.set(Phase::Over);
    };
    join!(
        course,
        join_all((0..CALLERS).map(|_| call(&world))),
        repeat(&world, 100, async || drop(operator.status().await)),
        repeat(&world, 300, async || drop(operator.back_up().await)),
        repeat(&world, 600, async || drop(operator.transfer().await)),
        repeat(&world, 300, async || drop(
            operator.change(world.chance(500)).await
        )),
    );
    for adds in [true, false] {
        until_async(PATIENCE, async || operator.change(adds).await).await;
    }
    until_async(PATIENCE, async || operator.transfer().await).await;
    until_async(PATIENCE, async || operator.back_up().await).await;
    until_async(PATIENCE, async || {
        let status = operator.status().await?;
        let is_healthy = status.leader.is_some()
            && status.restart_risk.is_none()
            && status.members.len() as u64 == world.size
            && status.members.iter().all(|it| it.reason.is_none());
        (is_healthy.then_some(())).ok_or_else(|| format!("{status:?}"))
    })
    .await;
    watchers.compare(&world).await;
    operator.restore_backups().await;
    world.executor.finish();
}

/// Makes a call after each pause of up to this many milliseconds, until the faults have ended.
async fn repeat(world: &World, max_pause: u64, call: impl AsyncFn()) {
    while world.phase.get() == Phase::Faults {
        sleep(ms(world.up_to(max_pause))).await;
        call().await;
    }
}

struct Operator<'a> {
    world: &'a World,
    machines: &'a Machines,
    admin: Admin,
    /// A copy of each backup that has succeeded.
    backups: RefCell<Vec<(Began, PathBuf)>>,
    spare: (String, Leadership),
}

impl Operator<'_> {
    /// Returns the handle of a random node, or `None` to leave the call to the `Admin`.
    fn any_handle(&self) -> Option<ReplicatedHandle<Registers>> {
        match &self.world.process(self.world.any_node()).handle {
            Handle::Old(handle) if self.world.chance(400) => Some(handle.with_timeout(ms(2_000))),
            _ => None,
        }
    }

    async fn status(&self) -> Result<ClusterStatus, String> {
        let world = self.world;
        let tokens =
            || Vec::from_iter((1..=world.size).map(|id| world.process(id).leadership.token()));
        let (began, before, handle) = (Instant::now(), tokens(), self.any_handle());
        let limit = ms(handle.as_ref().map_or(world.pick(&[200, 1_500]), |_| 1_500));
        let admin = self.admin.with_timeout(limit);
        let mut asking = match &handle {
            Some(handle) => handle.status().boxed_local(),
            None => admin.status().boxed_local(),
        };
        // The first poll sets the call's own timer. That one then fires before this test's, even if the machine stalls.
        let status = match poll!(&mut asking) {
            Poll::Ready(status) => status,
            Poll::Pending => (timeout(limit + ms(10), asking).await)
                .unwrap_or_else(|_| panic!("a status has exceeded its limit of {limit:?}")),
        };
        let status = status.map_err(|error| error.to_string())?;
        let has_answered =
            |id| (status.members.iter()).any(|it| number(&it.id) == id && it.answers);
        let named = status.leader.as_ref().map(number);
        for ((id, before), after) in (1..).zip(before).zip(tokens()) {
            let has_kept_lease = before.is_some() && before == after;
            assert!(
                named == Some(id) || !(has_kept_lease && has_answered(id)),
                "node {id} has led throughout: {status:?}"
            );
        }
        // The spare node can only stand in.
        if let Some(id) = named.filter(|id| *id <= world.size) {
            let history = world.process(id).history.get();
            let is_true = match has_answered(id) {
                // A view shows a won election only once the node has saved it.
                true => history.led_at.max(history.campaigned_at) >= Some(began),
                // Followers remember a silent leader for a while.
                false => history.led_at.is_some(),
            };
            assert!(is_true, "node {id} is a false leader: {status:?}");
        }
        world.count(match named {
            None => Event::StatusWithoutLeader,
            Some(_) if (1..=world.size).all(has_answered) => Event::Status,
            Some(_) => Event::StatusWithSilentNode,
        });
        Ok(status)
    }

    async fn transfer(&self) -> Result<(), String> {
        let (world, began) = (self.world, Instant::now());
        let to = world.chance(700).then(|| world.any_node().to_string());
        let admin = self.admin.with_timeout(ms(2_000));
        let successor = match self.any_handle() {
            Some(handle) => handle.transfer(to.as_deref()).await,
            None => admin.transfer(to.as_deref()).await,
        };
        let successor = successor.map_err(|error| {
            world.count(Event::TransferFailed);
            error.to_string()
        })?;
        tracing::info!(?to, "operator: has moved the leadership to {successor}");
        assert!(to.is_none_or(|to| to == successor.as_str()), "{successor}");
        let led_at = world.process(number(&successor)).history.get().led_at;
        assert!(
            led_at >= Some(began),
            "the transfer to node {successor} has succeeded, but that node has not led"
        );
        world.count(Event::Transfer);
        Ok(())
    }

    /// Adds or removes the spare node.
    async fn change(&self, adds: bool) -> Result<(), String> {
        let (world, (entry, view)) = (self.world, &self.spare);
        let (id, admin) = (world.size + 1, self.admin.with_timeout(ms(3_000)));
        let changed = match (adds, self.any_handle()) {
            (true, Some(handle)) => handle.add_member(entry).await,
            (true, None) => admin.add_member(entry).await,
            (false, Some(handle)) => handle.remove_member(&id.to_string()).await,
            (false, None) => admin.remove_member(&id.to_string()).await,
        };
        changed.map_err(|error| {
            world.count(Event::ChangeFailed);
            error.to_string()
        })?;
        tracing::info!(adds, "operator: has changed the members");
        // A view shows only what its node has saved, and a restarted node has saved at least as much.
        let views = (1..=world.size).map(|it| world.process(it).leadership.voters());
        let agreeing = views
            .chain([View::voters(view)])
            .filter(|it| it.contains(&id) == adds);
        let voters = world.size + u64::from(adds);
        assert!(
            agreeing.count() as u64 > voters / 2,
            "no majority has a change that has succeeded"
        );
        world.count(Event::Change);
        Ok(())
    }

    /// Replaces the previous backup, as a periodic job does.
    async fn back_up(&self) -> Result<(), String> {
        let (world, file) = (self.world, self.machines.folder.join("backup"));
        let began = world.order.borrow().begin();
        let admin = self.admin.with_timeout(ms(2_000));
        let written = match self.any_handle() {
            Some(handle) => handle.backup(&file).await,
            None => admin.backup(&file).await.map(drop),
        };
        written.map_err(|error| {
            // This cluster loses no data, so each of its backups may replace the previous one.
            assert_ne!(error.kind(), ErrorKind::AlreadyExists, "{error}");
            world.count(Event::BackupFailed);
            error.to_string()
        })?;
        let mut backups = self.backups.borrow_mut();
        let copy = file.with_extension(backups.len().to_string());
        std::fs::copy(&file, &copy).unwrap();
        backups.push((began, copy));
        world.count(Event::Backup);
        Ok(())
    }

    /// Starts a node from each backup, whose state must include all writes that had completed before that backup began.
    async fn restore_backups(&self) {
        for (at, (began, file)) in self.backups.take().into_iter().enumerate() {
            let directory = self.machines.directory(&format!("restored-{at}"));
            let config = ReplicaConfig::new(SERVICE, [""; 0], directory);
            let restored = Replicated::<Registers>::restore(config.clone(), &file).await;
            restored.unwrap();
            let node = Replicated::<Registers>::new(config).unwrap();
            let handle = node.handle().with_timeout(PATIENCE);
            let running = pin!(node.run(pending::<()>(), pending::<()>()));
            match select(running, pin!(handle.read_stale(|it| it.count))).await {
                Either::Left((ended, _)) => panic!("the node of {file:?} has ended: {ended:?}"),
                Either::Right((count, _)) => {
                    (self.world.order.borrow_mut()).on_read(began, count.unwrap());
                }
            }
        }
    }
}

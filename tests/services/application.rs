//! The program that each process runs, written as the manual shows. `requests.rs` has its handlers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::channel::{mpsc, oneshot};
use futures::future::{Either, FutureExt, LocalBoxFuture, OptionFuture, join_all, select};
use rand::RngExt;
use streamraft::{RouteError, SaveCall, Shares, StateGuard, Token};
use tokio::time::sleep;

use crate::health;
use crate::ledger::{Subject, Unit};
use crate::node::{Node, Report};
use crate::plan::{KEYS, Settings, Work, millis};
use crate::requests::Router;
use crate::rules::Safety;
use crate::timeline::{Key, Span};
use crate::world::{Process, World};

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// A counter for each key. The leader's counter has no key.
type Counts = BTreeMap<Key, u64>;

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) counts: RefCell<Counts>,
    /// The counts at the last call of `copy`.
    copied: RefCell<Counts>,
    /// Orders the writes through a cache.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

impl Counters {
    /// Returns only the counts that have changed, unless an earlier copy may not be stored.
    fn copy(&self, call: SaveCall) -> Counts {
        let mut counts = self.counts.borrow().clone();
        let before = self.copied.replace(counts.clone());
        counts.retain(|key, count| call.is_repeat() || before.get(key) != Some(count));
        counts
    }
}

const TICK: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Database {
    /// Each counter, with the highest version that has loaded or stored it.
    rows: RefCell<BTreeMap<Key, (Option<Version>, u64)>>,
    /// The saves that have begun and not returned. Those that were cancelled arrive just after the next one under their token.
    pending: RefCell<BTreeMap<(Option<u32>, Version), Counts>>,
}

/// A token, and the number of a save.
type Version = (Token, u64);

impl Database {
    pub(crate) fn count(&self, key: Key) -> u64 {
        self.rows.borrow().get(&key).map_or(0, |(_, count)| *count)
    }

    pub(crate) fn update(
        &self,
        key: Key,
        version: Version,
        count: Option<u64>,
    ) -> Result<u64, Failure> {
        let mut rows = self.rows.borrow_mut();
        let row = rows.entry(key).or_default();
        if row.0 > Some(version) {
            return Err("the token is outdated".into());
        }
        *row = (Some(version), count.unwrap_or(row.1));
        Ok(row.1)
    }
}

/// The result of `access`, and the time from the call to its return.
type Access = (Result<StateGuard<Counters>, RouteError>, Span);

#[derive(Clone)]
pub(crate) struct App {
    pub(crate) world: Rc<World>,
    pub(crate) process: Rc<Process>,
}

impl App {
    pub(crate) async fn main(
        self,
        mut node: Node,
        settings: Settings,
        stopped: oneshot::Receiver<()>,
        reports: mpsc::UnboundedReceiver<Report>,
    ) {
        let (world, pid) = (&self.world, self.process.pid);
        let features = &world.plan.features;
        let shares = self.process.shares.clone();
        let numbers = (0..settings.shares).filter(|_| shares.is_some());
        for share in numbers.map(Some).chain([None]) {
            world.executor.spawn(Some(pid), self.clone().watch(share));
        }
        if features.checks_health {
            let checks = health::check_database(Rc::clone(world), Rc::clone(&self.process));
            world.executor.spawn(Some(pid), checks);
        }
        let mut keepers = Vec::new();
        let router = self.router(shares, &mut keepers);
        let mut jobs = self.leader_jobs(&mut node, settings, &router);
        jobs.extend(self.consumer());
        jobs.extend(self.share_job(&router));
        jobs.extend(keepers);
        self.process.router.replace(Some(router));
        if features.spawns {
            for job in jobs.drain(..) {
                world.executor.spawn(Some(pid), job);
            }
        }
        let is_clean = node.run(join_all(jobs), stopped, reports).await;
        world.ledger.timeline().life(pid).has_stopped_cleanly = is_clean;
        world.ledger.timeline().life(pid).ended_at = Some(world.ledger.now());
        // The server refuses new requests, and finishes the others.
        self.process.router.take();
        while Rc::strong_count(&self.process.requests) > 1 {
            sleep(Duration::from_millis(10)).await;
        }
        world.ledger.note(Some(pid), "exits");
        world.executor.end(pid);
    }

    /// Enters each lease of the share, or of the leadership, in the ledger.
    async fn watch(self, share: Option<u32>) {
        let (process, ledger) = (&self.process, &self.world.ledger);
        let view = process.view(share);
        let keys = share.zip(process.shares.as_ref());
        let keys = keys.map_or(vec![None], |(share, it)| {
            keys_of(it, share).map(Some).collect()
        });
        loop {
            let token = view.elected().await;
            let lease = ledger.begin_lease((process.pid, share, token), keys.clone());
            let drain = async {
                let mut view = view.clone();
                while !view.state().is_draining() && view.changed().await.is_some() {}
                lease.on_drain();
                pending::<()>().await;
            };
            select(pin!(view.lost(token)), pin!(drain)).await;
        }
    }

    fn leader_jobs(
        &self,
        node: &mut Node,
        settings: Settings,
        router: &Router,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let (features, leadership) = (&self.world.plan.features, node.leadership());
        let mut jobs = Vec::new();
        let state = (router.leader_state.clone()).filter(|_| features.jobs_use_state);
        if let Some(work) = features.job {
            let (app, state) = (self.clone(), state.clone());
            let job = leadership
                .named("invoices")
                .try_each(async move |mut term| {
                    (app.world.ledger).on_job_start((app.process.pid, None, term.token()));
                    let mut expiring = Box::pin(term.expiring(5 * TICK));
                    while term.tick(TICK).await {
                        if app.world.plan.features.heeds_notice
                            && (&mut expiring).now_or_never().is_some()
                        {
                            break;
                        }
                        app.work(Unit::of_leader(Subject::Job), term.token(), work)
                            .await?;
                        if let Some(state) = &state {
                            let access = app.timed(state.access(&term)).await;
                            app.count(None, term.token(), access).await;
                        }
                    }
                    app.world.ledger.on_job_end();
                    Ok(())
                });
            jobs.push(job.boxed_local());
        }
        if let Some(work) = features.careless_job {
            let app = self.clone();
            let import = move |token| {
                let app = app.clone();
                async move {
                    loop {
                        let _ = app
                            .work(Unit::of_leader(Subject::CarelessJob), token, work)
                            .await;
                        sleep(TICK).await;
                    }
                }
            };
            let job = leadership
                .named("import")
                .each(move |term: streamraft::Term| import(term.token()));
            jobs.push(job.boxed_local());
        }
        if let Some(work) = features.schedule {
            let (app, period) = (self.clone(), self.world.plan.period);
            let calendar = move |after| {
                let offset = settings.calendar_offset;
                let periods = seconds(after).saturating_sub(offset) / period + 1;
                Some(UNIX_EPOCH + Duration::from_secs(periods * period + offset))
            };
            let mut schedule = node.schedule("report", calendar);
            if features.is_at_most_once {
                schedule = schedule.at_most_once();
            }
            if let Some(count) = features.max_attempts {
                schedule = schedule.max_attempts(count);
            }
            if features.runs_each_missed {
                schedule = schedule.run_each_missed(Duration::MAX);
            }
            let job = schedule
                .clock(self.process.clock_error.apply(self.world.clock()))
                .run(async move |time, term| {
                    let ledger = &app.world.ledger;
                    app.world.check_time_of_run(time);
                    ledger.on_run(app.process.pid, seconds(time), &app.world.plan);
                    // Unlike the jobs, a run holds its guard while it works.
                    let access = state.as_ref().map(|it| app.timed(it.access(&term)));
                    let access = OptionFuture::from(access).await;
                    let notice = match app.world.plan.features.runs_heed_notice {
                        true => term.expiring(5 * TICK).left_future(),
                        false => pending().right_future(),
                    };
                    let unit = Unit::of_leader(Subject::Schedule);
                    app.work_until(notice, unit, term.token(), work).await?;
                    if let Some(access) = access {
                        app.count(None, term.token(), access).await;
                    }
                    Ok(())
                });
            jobs.push(job.boxed_local());
        }
        jobs
    }

    fn share_job(&self, router: &Router) -> Option<LocalBoxFuture<'static, ()>> {
        let (features, shares) = (&self.world.plan.features, router.shares.as_ref()?);
        let (work, app, own) = (features.share_job?, self.clone(), shares.clone());
        let state = (router.share_state.clone()).filter(|_| features.jobs_use_state);
        let job = shares.try_each(async move |share, mut term| {
            (app.world.ledger).on_job_start((app.process.pid, Some(share), term.token()));
            while term.tick(TICK).await {
                let unit = Unit::of_share(Subject::ShareJob, share, keys_of(&own, share));
                app.work(unit, term.token(), work).await?;
                if let Some(state) = &state {
                    let access = app.timed(state.access(&term)).await;
                    app.count(Some(share), term.token(), access).await;
                }
            }
            Ok(())
        });
        Some(job.boxed_local())
    }

    async fn timed<T>(&self, access: impl Future<Output = T>) -> (T, Span) {
        let began = self.world.ledger.now();
        (access.await, Span(began, self.world.ledger.now()))
    }

    /// A job adds one to each counter of its state. The ledger then expects these counts at the next load.
    async fn count(&self, share: Option<u32>, token: Token, (access, wait): Access) {
        let (World { ledger, plan, .. }, pid) = (&*self.world, self.process.pid);
        match access {
            Ok(guard) if guard.token() != token => {
                ledger.fail(Safety::Token, format!("p{pid} got {guard:?} under {token}"));
            }
            Ok(guard) if plan.features.is_cache => {
                let keys = Vec::from_iter(guard.state().counts.borrow().keys().copied());
                for key in keys {
                    self.write_through(&guard, share, key).await;
                }
            }
            Ok(guard) => {
                let id = (pid, share, token);
                if wait.length() >= plan.features.save_interval() {
                    (ledger.timeline().lease(id, wait.1).late_accesses).push(wait.1);
                }
                for (key, count) in guard.state().counts.borrow_mut().iter_mut() {
                    *count += 1;
                    ledger.on_write(id, *key, *count, wait.1);
                }
            }
            Err(error) if plan.is_gentle() => {
                ledger.fail(Safety::NoState, format!("p{pid}: {error}"));
            }
            Err(error) => ledger.note(Some(pid), error.to_string()),
        }
    }

    fn router(
        &self,
        shares: Option<Shares>,
        jobs: &mut Vec<LocalBoxFuture<'static, ()>>,
    ) -> Router {
        let features = &self.world.plan.features;
        let mut router = Router {
            leadership: self.process.leadership.clone(),
            shares,
            leader_state: None,
            share_state: None,
        };
        let Some(work) = features.state else {
            return router;
        };
        if features.leader_requests.is_some() || features.jobs_use_state {
            let (loader, saver) = (self.clone(), self.clone());
            let unit = || Unit::of_leader(Subject::State);
            let view = router.leadership.named("counter");
            let load = async move |token| loader.load(unit(), token, work).await;
            let (state, job) = if features.is_cache {
                let (state, job) = view.with_cache(load);
                (state, job.boxed_local())
            } else {
                let store = async move |counts, call| saver.store(unit(), counts, call, work).await;
                let interval = features.save_interval();
                let (state, job) = view.with_write_behind(interval, load, Counters::copy, store);
                (state, job.boxed_local())
            };
            router.leader_state = Some(state);
            jobs.push(job);
        }
        if let Some(shares) = router
            .shares
            .clone()
            .filter(|_| features.key_requests.is_some() || features.jobs_use_state)
        {
            let (loader, saver, own) = (self.clone(), self.clone(), shares.clone());
            let unit = move |share| Unit::of_share(Subject::State, share, keys_of(&own, share));
            let same_unit = unit.clone();
            let load = async move |share, token| loader.load(unit(share), token, work).await;
            let (state, job) = if features.is_cache {
                let (state, job) = shares.with_cache(load);
                (state, job.boxed_local())
            } else {
                let (state, job) = shares.with_write_behind(
                    features.save_interval(),
                    load,
                    |_, state, call| state.copy(call),
                    async move |share, counts, call| {
                        saver.store(same_unit(share), counts, call, work).await
                    },
                );
                (state, job.boxed_local())
            };
            router.share_state = Some(state);
            jobs.push(job);
        }
        router
    }

    async fn load(&self, unit: Unit, token: Token, work: Work) -> Result<Counters, Failure> {
        let (keys, world) = (unit.keys.clone(), &self.world);
        self.work(unit.loading(), token, work).await?;
        let mut counters = BTreeMap::new();
        for key in keys {
            let count = world.database.update(key, (token, 0), None)?;
            world.ledger.on_load(key, count);
            counters.insert(key, count);
        }
        let counts = RefCell::new(counters);
        Ok(Counters {
            counts,
            ..Counters::default()
        })
    }

    /// A save is atomic: if it fails or is cut off, it stores nothing in time.
    async fn store(
        &self,
        unit: Unit,
        counts: Counts,
        call: SaveCall,
        work: Work,
    ) -> Result<(), Failure> {
        let (database, share, token) = (&self.world.database, unit.share, call.token());
        let (version, pending) = ((token, call.number()), &database.pending);
        let overwritten = pending
            .borrow_mut()
            .insert((share, version), counts.clone());
        assert!(overwritten.is_none(), "two saves have {version:?}");
        let work = self.world.plan.features.saves.unwrap_or(work);
        let result = self.work(unit, token, work).await;
        pending.borrow_mut().remove(&(share, version));
        result?;
        for (key, count) in counts {
            database.update(key, version, Some(count))?;
        }
        let own = (share, (token, 0))..(share, (token, u64::MAX));
        for ((_, version), counts) in pending.borrow_mut().extract_if(own, |_, _| true) {
            for (key, count) in counts {
                let _ = database.update(key, version, Some(count));
            }
        }
        Ok(())
    }

    /// Does one unit of work, and enters it in the ledger.
    pub(crate) async fn work(&self, unit: Unit, token: Token, work: Work) -> Result<(), Failure> {
        self.work_until(pending(), unit, token, work).await
    }

    /// The work fails if `notice` resolves first.
    async fn work_until(
        &self,
        notice: impl Future<Output = ()>,
        unit: Unit,
        token: Token,
        work: Work,
    ) -> Result<(), Failure> {
        let world = &self.world;
        let is_troubled = world.is_troubled.get();
        let may_be_slow = is_troubled && unit.keys.iter().any(|it| it.is_none_or(|key| key == 0));
        let (is_hit, is_rare) = world.random(|rng| (rng.random_bool(0.4), rng.random_bool(0.1)));
        let (least, most) = match (work, unit.subject) {
            (Work::Slow, Subject::Schedule) if is_troubled => (6_000, 14_000),
            (Work::Slow, Subject::Load | Subject::State) => (200, 1_000),
            (Work::Slow, Subject::Request) if !is_rare => (1, 20),
            (Work::Slow, _) if may_be_slow => (3_000, 9_000),
            _ => (1, 20),
        };
        let (pid, view) = (self.process.pid, self.process.view(unit.share));
        let check_lease = |unit: &Unit| {
            if view.token() != Some(token) {
                let text = format!("p{pid} does {unit:?} after the lease of {token}");
                world.ledger.fail(Safety::NoLease, text);
            }
        };
        check_lease(&unit);
        let entry = world.ledger.begin(pid, unit.clone(), token);
        let time = pin!(async {
            sleep(world.random(|rng| millis(rng, least, most))).await;
            while work == Work::Hanging && is_hit && world.is_troubled.get() {
                sleep(TICK).await;
            }
        });
        let has_given_up = matches!(select(time, pin!(notice)).await, Either::Right(_));
        check_lease(&unit);
        let is_down = world.plan.features.shares_database && self.process.register.is_down();
        let is_faulty = work == Work::Broken || work == Work::Failing && is_hit;
        let is_broken = unit.subject == Subject::Job && self.process.is_job_broken.get();
        let has_failed = has_given_up || is_down || is_broken || is_faulty && is_troubled;
        entry.finish(!has_failed);
        if has_failed {
            return Err("the database refuses".into());
        }
        Ok(())
    }
}

fn keys_of(shares: &Shares, share: u32) -> impl Iterator<Item = u8> {
    (0..KEYS).filter(move |key| shares.share_of([*key]) == share)
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs()
}

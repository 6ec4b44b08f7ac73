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
use streamraft::{RouteError, Shares, StateGuard, Token};
use tokio::time::sleep;

use crate::health;
use crate::ledger::{Subject, Unit};
use crate::node::{Node, Report};
use crate::plan::{KEYS, Settings, Work, millis};
use crate::requests::Router;
use crate::rules::Safety;
use crate::world::{Process, World};

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// A counter for each key. The leader's counter has no key.
pub(crate) type Counters = RefCell<BTreeMap<Option<u8>, u64>>;

const TICK: Duration = Duration::from_millis(500);

pub(crate) const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// Stores each counter together with the highest token that has loaded it.
#[derive(Default)]
pub(crate) struct Database(RefCell<BTreeMap<Option<u8>, Row>>);

type Row = (Option<Token>, u64);

impl Database {
    pub(crate) fn count(&self, key: Option<u8>) -> u64 {
        self.0.borrow().get(&key).map_or(0, |(_, count)| *count)
    }

    fn update(&self, key: Option<u8>, token: Token, count: Option<u64>) -> Result<u64, Failure> {
        let mut rows = self.0.borrow_mut();
        let row = rows.entry(key).or_default();
        if row.0 > Some(token) {
            return Err("the token is outdated".into());
        }
        *row = (Some(token), count.unwrap_or(row.1));
        Ok(row.1)
    }
}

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
        node.run(join_all(jobs), stopped, reports).await;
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
                            app.count(None, term.token(), app.note_time(state.access(&term).await));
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
                .clock(self.world.clock())
                .run(async move |time, term| {
                    let ledger = &app.world.ledger;
                    if time > app.world.clock()() {
                        ledger.fail(Safety::EarlyRun, format!("{time:?} is not due yet"));
                    }
                    ledger.on_run(app.process.pid, seconds(time), &app.world.plan);
                    // Unlike the jobs, a run holds its guard while it works.
                    let access = OptionFuture::from(state.as_ref().map(|it| it.access(&term)));
                    let access = access.await.map(|it| app.note_time(it));
                    let notice = match app.world.plan.features.runs_heed_notice {
                        true => term.expiring(5 * TICK).left_future(),
                        false => pending().right_future(),
                    };
                    let unit = Unit::of_leader(Subject::Schedule);
                    app.work_until(notice, unit, term.token(), work).await?;
                    if let Some(access) = access {
                        app.count(None, term.token(), access);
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
                    app.count(
                        Some(share),
                        term.token(),
                        app.note_time(state.access(&term).await),
                    );
                }
            }
            Ok(())
        });
        Some(job.boxed_local())
    }

    fn note_time<T>(&self, access: T) -> (T, Duration) {
        (access, self.world.ledger.now())
    }

    /// A job adds one to each counter of its state. The ledger then expects these counts at the next load.
    fn count(
        &self,
        share: Option<u32>,
        token: Token,
        (access, admitted_at): (Result<StateGuard<Counters>, RouteError>, Duration),
    ) {
        let (World { ledger, plan, .. }, pid) = (&*self.world, self.process.pid);
        match access {
            Ok(guard) if guard.token() != token => {
                ledger.fail(Safety::Token, format!("p{pid} got {guard:?} under {token}"));
            }
            Ok(guard) => {
                for (key, count) in guard.state().borrow_mut().iter_mut() {
                    *count += 1;
                    ledger.on_write((pid, share, token), *key, *count, admitted_at);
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
            let (state, job) = router.leadership.named("counter").with_state(
                async move |token| loader.load(unit(), token, work).await,
                async move |token, state: &Counters| saver.save(unit(), token, state, work).await,
            );
            if features.saves_periodically {
                state.save_every(SAVE_INTERVAL);
            }
            router.leader_state = Some(state);
            jobs.push(job.boxed_local());
        }
        if let Some(shares) = router
            .shares
            .clone()
            .filter(|_| features.key_requests.is_some() || features.jobs_use_state)
        {
            let (loader, saver, own) = (self.clone(), self.clone(), shares.clone());
            let unit = move |share| Unit::of_share(Subject::State, share, keys_of(&own, share));
            let same_unit = unit.clone();
            let (state, job) = shares.with_state(
                async move |share, token| loader.load(unit(share), token, work).await,
                async move |share, token, state: &Counters| {
                    saver.save(same_unit(share), token, state, work).await
                },
            );
            if features.saves_periodically {
                state.save_every(SAVE_INTERVAL);
            }
            router.share_state = Some(state);
            jobs.push(job.boxed_local());
        }
        router
    }

    async fn load(&self, unit: Unit, token: Token, work: Work) -> Result<Counters, Failure> {
        let (keys, world) = (unit.keys.clone(), &self.world);
        self.work(unit.loading(), token, work).await?;
        let mut counters = BTreeMap::new();
        for key in keys {
            let count = world.database.update(key, token, None)?;
            world.ledger.on_load(key, count);
            counters.insert(key, count);
        }
        Ok(RefCell::new(counters))
    }

    /// A save is atomic: if it fails or is cut off, it stores nothing.
    async fn save(
        &self,
        unit: Unit,
        token: Token,
        state: &Counters,
        work: Work,
    ) -> Result<(), Failure> {
        let counters = state.borrow().clone();
        let work = self.world.plan.features.saves.unwrap_or(work);
        self.work(unit, token, work).await?;
        for (key, count) in counters {
            self.world.database.update(key, token, Some(count))?;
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

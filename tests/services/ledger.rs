//! Records what a user would see, and checks it for safety and progress. At the end of a run, it applies the rules of the other files.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use streamraft::Token;
use tokio::time::Instant;

use crate::allowances::Judge;
use crate::application::Database;
use crate::executor::Pid;
use crate::losses::{self, Loss};
use crate::pauses::FailedRequest;
use crate::plan::{Features, KEYS, Plan, Settings, Work};
use crate::rules::{Quality, Safety, Violation};
use crate::timeline::{Done, Key, LeaseId, Outcome, Span, Timeline, ms};
use crate::warnings::{Log, Run};

/// The longest pause of a quick job in a planned handover.
const MAX_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Job,
    CarelessJob,
    Schedule,
    ShareJob,
    Request,
    Load,
    /// A save.
    State,
    /// A write through a cache.
    Write,
    Consumer,
}

/// A piece of work. `None` stands for the leadership, in place of a share or key.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Unit {
    pub(crate) subject: Subject,
    pub(crate) share: Option<u32>,
    pub(crate) keys: Vec<Option<u8>>,
}

impl Unit {
    pub(crate) fn of_leader(subject: Subject) -> Self {
        Self {
            subject,
            share: None,
            keys: vec![None],
        }
    }

    pub(crate) fn of_share(
        subject: Subject,
        share: u32,
        keys: impl IntoIterator<Item = u8>,
    ) -> Self {
        Self {
            subject,
            share: Some(share),
            keys: keys.into_iter().map(Some).collect(),
        }
    }

    pub(crate) fn loading(self) -> Self {
        let subject = Subject::Load;
        Self { subject, ..self }
    }
}

#[derive(Default)]
struct Books {
    digest: DefaultHasher,
    violations: Vec<Violation>,
    running: BTreeMap<u64, (Pid, Unit, Token, Duration)>,
    units: u64,
    /// The highest token that has worked on each key, and its process.
    tokens: BTreeMap<Option<u8>, (Token, Pid)>,
    killed: BTreeSet<Pid>,
    frozen_until: BTreeMap<Pid, Duration>,
    /// The acknowledged writes to each key since it was last loaded: the count, the lease and the time.
    written: BTreeMap<Key, Vec<(u64, LeaseId, Duration)>>,
    losses: Vec<Loss>,
    last_run: Option<Run>,
    has_run_succeeded: bool,
    missing: BTreeSet<(Subject, Option<u8>)>,
    /// Between the first success of everything and the shutdown.
    serving_since: Option<Duration>,
    ended_at: Option<Duration>,
    job_starts: Vec<Duration>,
    job_ended: Option<Duration>,
    longest_pause: (Duration, Duration),
    /// Each with whether it needs the share of key 0, whose work may be slow.
    failed_requests: Vec<(FailedRequest, bool)>,
    slow_routes: Vec<FailedRequest>,
    /// When each request last started again after its work, by the time at which it first began.
    restarts: BTreeMap<Duration, Duration>,
}

pub(crate) struct Ledger {
    pub(crate) origin: Instant,
    books: RefCell<Books>,
    log: RefCell<Log>,
    timeline: RefCell<Timeline>,
}

/// Work in progress. If it is dropped before [`finish`](Self::finish), the work was cut off.
pub(crate) struct Entry<'a>(&'a Ledger, u64);

impl Entry<'_> {
    pub(crate) fn finish(self, has_succeeded: bool) {
        let outcome = if has_succeeded {
            Outcome::Succeeded
        } else {
            Outcome::Failed
        };
        let (process, unit, token) = self.0.end(self.1, outcome).unwrap();
        self.0.check_token(process, &unit, token);
        self.0.books().has_run_succeeded |= has_succeeded && unit.subject == Subject::Schedule;
        for key in unit.keys.iter().filter(|_| has_succeeded) {
            self.0.books().missing.remove(&(unit.subject, *key));
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let since = self.0.now();
        if let Some((process, unit, _)) = self.0.end(self.1, Outcome::CutOff) {
            self.0.log.borrow_mut().on_cut(process, &unit, since);
        }
    }
}

/// A lease that is held until this value is dropped.
pub(crate) struct HeldLease<'a>(&'a Ledger, LeaseId);

impl HeldLease<'_> {
    pub(crate) fn on_drain(&self) {
        let now = self.0.now();
        self.0.timeline().lease(self.1, now).drained_at = Some(now);
    }
}

impl Drop for HeldLease<'_> {
    fn drop(&mut self) {
        let (now, (process, share, token)) = (self.0.now(), self.1);
        self.0.timeline().lease(self.1, now).span.1 = now;
        (self.0).note(Some(process), format!("ends lease {token} of {share:?}"));
    }
}

impl Ledger {
    pub(crate) fn new() -> Self {
        Self {
            origin: Instant::now(),
            books: RefCell::default(),
            log: RefCell::default(),
            timeline: RefCell::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn books(&self) -> RefMut<'_, Books> {
        self.books.borrow_mut()
    }

    pub(crate) fn timeline(&self) -> RefMut<'_, Timeline> {
        self.timeline.borrow_mut()
    }

    pub(crate) fn note(&self, process: Option<Pid>, text: impl Into<String>) {
        let (time, text) = (self.now(), text.into());
        (time, process, &text).hash(&mut self.books().digest);
        self.log.borrow_mut().add(time, process, text);
    }

    pub(crate) fn log(&self, process: Option<Pid>, line: &str) {
        let (_date, text) = line.split_once(' ').unwrap_or_default();
        self.note(process, text.trim());
        if text.contains("the handover was called off") {
            self.timeline().call_offs.push(self.now());
        }
        let share = || text.split_once("share=")?.1.split(' ').next()?.parse().ok();
        if let Some(process) = process.filter(|_| text.contains("so new requests wait")) {
            let span = Span(self.now(), Duration::MAX);
            self.timeline().expiries.push((process, share(), span));
        } else if text.contains("the lease was renewed, so") {
            let expiries = &mut self.timeline().expiries;
            let mut own =
                (expiries.iter_mut()).filter(|it| (Some(it.0), it.1) == (process, share()));
            own.next_back().expect("a hold").2.1 = self.now();
        }
    }

    pub(crate) fn fail(&self, rule: Safety, text: String) {
        self.report(Violation::new(rule, text));
    }

    /// The run continues, so that this violation hides no later one.
    pub(crate) fn report(&self, violation: Violation) {
        self.note(None, format!("VIOLATION of {violation}"));
        self.books().violations.push(violation);
    }

    pub(crate) fn on_start(&self, process: Pid, settings: Settings) {
        self.note(Some(process), format!("starts with {settings:?}"));
        let mut timeline = self.timeline();
        let life = timeline.life(process);
        (life.started_at, life.drain_timeout) = (self.now(), settings.drain_timeout);
    }

    pub(crate) fn on_stop(&self, process: Pid) {
        self.note(Some(process), "is asked to stop");
        self.timeline().life(process).asked_to_stop_at = Some(self.now());
    }

    pub(crate) fn begin_lease(&self, id: LeaseId, keys: Vec<Key>) -> HeldLease<'_> {
        self.note(Some(id.0), format!("begins lease {} of {:?}", id.2, id.1));
        self.timeline().lease(id, self.now()).keys = keys;
        HeldLease(self, id)
    }

    pub(crate) fn on_kill(&self, process: Pid) {
        let mut timeline = self.timeline();
        let life = timeline.life(process);
        (life.is_killed, life.ended_at) = (true, life.ended_at.or(Some(self.now())));
        self.note(Some(process), "is killed");
        self.books().killed.insert(process);
    }

    pub(crate) fn on_freeze(&self, process: Pid, time: Duration) {
        self.note(Some(process), format!("is frozen for {time:?}"));
        let mut books = self.books();
        let until = books.frozen_until.entry(process).or_default();
        *until = (self.now() + time).max(*until);
    }

    pub(crate) fn begin(&self, process: Pid, unit: Unit, token: Token) -> Entry<'_> {
        self.check_token(process, &unit, token);
        if let Some(other) = self.find_overlap(process, &unit) {
            self.fail(
                Safety::Overlap,
                format!("p{process} begins {unit:?} beside {other}"),
            );
        }
        let mut books = self.books();
        (self.now(), process, &unit, token).hash(&mut books.digest);
        books.units += 1;
        let number = books.units;
        books
            .running
            .insert(number, (process, unit, token, self.now()));
        Entry(self, number)
    }

    /// Moves the work to the timeline, unless it has ended before.
    fn end(&self, number: u64, outcome: Outcome) -> Option<(Pid, Unit, Token)> {
        let (process, unit, token, began) = self.books().running.remove(&number)?;
        let (subject, span) = (unit.subject, Span(began, self.now()));
        let mut timeline = self.timeline();
        let lease = timeline.lease((process, unit.share, token), began);
        lease.work.push(Done {
            subject,
            span,
            outcome,
        });
        Some((process, unit, token))
    }

    /// The work of a frozen or killed process makes no progress, so it overlaps with nothing.
    fn find_overlap(&self, process: Pid, unit: &Unit) -> Option<String> {
        let books = self.books();
        let is_awake = |it| {
            books
                .frozen_until
                .get(it)
                .is_none_or(|end| *end < self.now())
        };
        let mut others = books.running.values();
        let (pid, other, ..) = others.find(|(pid, other, ..)| {
            let is_repeated = other.subject == unit.subject
                && !matches!(unit.subject, Subject::Request | Subject::Write);
            (*pid != process || is_repeated)
                && other.keys.iter().any(|it| unit.keys.contains(it))
                && is_awake(pid)
                && !books.killed.contains(pid)
        })?;
        Some(format!("{other:?} of p{pid}"))
    }

    fn check_token(&self, process: Pid, unit: &Unit, token: Token) {
        for key in &unit.keys {
            let before = self.books().tokens.insert(*key, (token, process));
            if let Some((highest, owner)) = before
                && (token < highest || token == highest && owner != process)
            {
                let text =
                    format!("p{process} does {unit:?} with {token}, after p{owner} had {highest}");
                self.fail(Safety::Token, text);
            }
        }
    }

    pub(crate) fn on_write(&self, lease: LeaseId, key: Key, count: u64, admitted_at: Duration) {
        let write = (count, lease, self.now());
        let span = Span(admitted_at, self.now());
        self.timeline().lease(lease, self.now()).writes.push(span);
        self.books().written.entry(key).or_default().push(write);
    }

    /// A loss needs a warning, and also a reason that `losses.rs` accepts.
    pub(crate) fn on_load(&self, key: Key, count: u64) {
        let mut books = self.books();
        let written = books.written.remove(&key).unwrap_or_default();
        if let Some(&(acknowledged, lease, since)) = written.iter().find(|it| it.0 > count) {
            let loss = Loss {
                lease,
                key,
                written_at: since,
            };
            books.losses.push(loss);
            self.log.borrow_mut().on_loss(&loss, acknowledged, count);
        }
    }

    /// A scheduled run for this time begins.
    pub(crate) fn on_run(&self, process: Pid, time: u64, plan: &Plan) {
        self.note(Some(process), format!("runs {time}"));
        let last = self.books().last_run;
        let has_succeeded = std::mem::take(&mut self.books().has_run_succeeded);
        if last.is_some_and(|(last, ..)| time <= last)
            && (plan.features.is_at_most_once || has_succeeded && !plan.may_repeat_success())
        {
            self.fail(Safety::RepeatedRun, format!("p{process} runs {time} again"));
        }
        let run = (time, self.now(), process);
        if let Some(last) = self.books().last_run.replace(run) {
            self.log.borrow_mut().on_run(last, run, plan);
        }
    }

    pub(crate) fn on_job_end(&self) {
        self.books().job_ended = Some(self.now());
    }

    pub(crate) fn on_job_start(&self, id: LeaseId) {
        let now = self.now();
        self.timeline().lease(id, now).starts.push(now);
        if id.1.is_some() {
            return;
        }
        let mut books = self.books();
        books.job_starts.push(self.now());
        if let Some(ended) = books
            .job_ended
            .take()
            .filter(|_| books.serving_since.is_some())
        {
            books.longest_pause = books.longest_pause.max((self.now() - ended, ended));
        }
    }

    /// A nested route has failed after the request's work. The time until now was spent on that work, not on waiting for an owner.
    pub(crate) fn on_restart(&self, began: Duration) {
        self.books().restarts.insert(began, self.now());
    }

    pub(crate) fn on_failed_request(&self, mut request: FailedRequest, meets_key_0: bool) {
        let (key, began, error) = (request.keys[0], request.span.0, &request.error);
        let text = format!("the request for {key:?} of {began:?} has failed: {error}");
        self.note(Some(request.processes[0]), text);
        let mut books = self.books();
        if books.serving_since.is_some_and(|since| since <= began) {
            request.span.0 = books.restarts.remove(&began).unwrap_or(began);
            books.failed_requests.push((request, meets_key_0));
        }
    }

    /// A request has waited this long for its route, and was not refused.
    pub(crate) fn on_slow_route(&self, process: Pid, key: Key, span: Span) {
        let mut books = self.books();
        if books.serving_since.is_some_and(|since| since <= span.0) {
            books.slow_routes.push(FailedRequest {
                keys: vec![key],
                span,
                processes: vec![process],
                has_timed_out: true,
                error: "the route was slow".to_owned(),
            });
        }
    }

    /// From now on, every job, share, schedule and key must succeed once more.
    pub(crate) fn expect_progress(&self, features: &Features) {
        let (leader, keys): (_, Vec<_>) = ([None], (0..KEYS).map(Some).collect());
        let consumer = features.consumer.and(Some(Work::Quick));
        let writes = |requests: Option<Work>| requests.filter(|_| features.is_cache);
        let expected = [
            (Subject::Consumer, consumer, &leader[..]),
            (Subject::Job, features.job, &leader),
            (Subject::Schedule, features.schedule, &leader),
            (Subject::Request, features.leader_requests, &leader),
            (Subject::ShareJob, features.share_job, &keys),
            (Subject::Request, features.key_requests, &keys),
            (Subject::Write, writes(features.leader_requests), &leader),
            (Subject::Write, writes(features.key_requests), &keys),
        ];
        for (subject, _, keys) in expected.into_iter().filter(|it| it.1.is_some()) {
            self.books()
                .missing
                .extend(keys.iter().map(|key| (subject, *key)));
        }
    }

    pub(crate) fn missing_progress(&self) -> BTreeSet<(Subject, Option<u8>)> {
        self.books().missing.clone()
    }

    pub(crate) fn begin_service(&self) {
        self.books().serving_since = Some(self.now());
        self.timeline().service.0 = self.now();
    }

    pub(crate) fn end_service(&self) {
        self.note(None, "the service shuts down");
        self.books().serving_since = None;
        self.books().ended_at = Some(self.now());
        self.timeline().service.1 = self.now();
    }

    /// Makes the checks that need the whole run.
    pub(crate) fn close(&self, plan: &Plan, database: &Database) {
        for key in (0..KEYS).map(Some).chain([None]) {
            self.on_load(key, database.count(key));
        }
        self.check_promises(plan);
        if plan.is_gentle() {
            self.check_gentle_run(plan);
        }
    }

    fn check_promises(&self, plan: &Plan) {
        let (timeline, books) = (&*self.timeline(), self.books());
        let failed = books.failed_requests.iter().map(|it| &it.0);
        let requests: Vec<_> = failed.chain(&books.slow_routes).collect();
        let mut found = losses::check(timeline, plan, &books.losses);
        found.extend(Judge { timeline, plan }.check(&requests));
        found.extend(self.log.borrow_mut().check(timeline, plan));
        drop(books);
        for violation in found {
            self.report(violation);
        }
    }

    /// Without faults, slow work delays only itself.
    fn check_gentle_run(&self, plan: &Plan) {
        let (features, books) = (&plan.features, self.books());
        let is_slow = |work: &[Option<Work>]| work.contains(&Some(Work::Slow));
        // All jobs and requests of the leader share one token, so a handover waits for the slowest.
        let is_leader_slow = is_slow(&[features.job, features.leader_requests]);
        let is_share_slow = is_slow(&[features.share_job, features.key_requests]);
        let mut found = Vec::new();

        let (pause, at) = books.longest_pause;
        let saves = ms(2_000) * u32::from(is_slow(&[features.state]));
        // The leader first stores the result of its last scheduled run, and that write waits for the limit, too.
        let writes = ms(500) * u32::from(plan.has_write_limit && features.schedule.is_some());
        if pause > MAX_PAUSE + saves + writes && !is_leader_slow {
            found.push(Violation::new(
                Quality::PausedJob,
                format!("the job paused for {pause:?} at {at:?}"),
            ));
        }

        let is_explained = |(request, meets_key_0): &&(FailedRequest, bool)| match request.keys[0] {
            None => is_leader_slow,
            // No share may have an owner under the new count while one has an owner under the old count.
            // And the new count applies only once an updated replica leads.
            Some(_) if plan.changes_share_count() => {
                is_share_slow || is_leader_slow || is_slow(&[features.schedule, features.state])
            }
            Some(_) => is_share_slow && *meets_key_0,
        };
        let failed = books.failed_requests.iter().find(|it| !is_explained(it));
        found
            .extend(failed.map(|it| Violation::new(Quality::FailedRequest, format!("{:?}", it.0))));
        drop(books);
        for violation in found {
            self.report(violation);
        }
    }

    /// Each broken rule, with a description.
    pub(crate) fn violations(&self) -> Vec<Violation> {
        self.books().violations.clone()
    }

    /// Covers every log line, and the time, process and token of every unit of work.
    pub(crate) fn digest(&self) -> u64 {
        self.books().digest.finish()
    }

    /// How long after the last line with this text the job started, each time until the service shut down.
    pub(crate) fn job_starts_after(&self, text: &str) -> Vec<Duration> {
        let books = self.books();
        let since = self.log.borrow().time_of_last(text);
        let starts = books.job_starts.iter();
        let starts = starts.filter(|at| Some(**at) < books.ended_at);
        starts.filter_map(|at| at.checked_sub(since)).collect()
    }

    pub(crate) fn losses(&self) -> Vec<Loss> {
        self.books().losses.clone()
    }

    pub(crate) fn units(&self) -> u64 {
        self.books().units
    }

    pub(crate) fn history(&self) -> String {
        self.log.borrow().to_string()
    }
}

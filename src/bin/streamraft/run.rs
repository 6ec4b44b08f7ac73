//! `streamraft run`.

use std::cell::Cell;
use std::future::pending;
use std::io::{self, ErrorKind, Write};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use streamraft::__cli::{self, JobDescription, Journal, NoRetry, Remote};
use streamraft::{Program, Replica, Term};
use tokio::time::sleep;

use crate::calendar::Calendar;
use crate::job::{self, Job};
use crate::plan::Plan;
use crate::settings::{Settings, job_variables};
use crate::signals::Signals;
use crate::{FAILED, Failure, leader};

/// The exit code after `--max-wait`.
const WAITED_TOO_LONG: u8 = 123;

/// A `--keep` program that has run for this long has left its crash loop. The library forgets its failures after the same time.
const RECOVERY: Duration = Duration::from_secs(60);

const OTHER_PROGRAM: &str = "the program has not completed here, because another machine has run a different path with the same file \
    name: give each job its own --name, or the same --name if they are one job";

const LEFTOVERS: &str = "the program has exited with 0, but processes that it left behind were cut off: wait for them in the \
    program, raise --grace, or set --allow-leftovers";

pub(crate) async fn run(settings: &Settings) -> Result<u8, Failure> {
    let plan = Plan::new(settings)?;
    plan.check_mode(settings)?;
    let (signals, remote) = (Signals::catch(&plan)?, Remote::default());
    let config = Plan::config(settings, &plan.service_name(settings)?)?;
    if let Err((code, problem)) = plan.find_program() {
        say(problem);
        return Ok(code);
    }
    let job = Job::new(&plan)?;
    let mut replica = job.replica(config)?;
    let description = leader::describe(&plan, settings);
    let runner = Runner {
        journal: Journal::new(&mut replica, &description),
        plan,
        job,
        description,
        leader_differs: Cell::new(false),
        has_default_name: settings.name()?.is_none(),
        signals,
        remote,
    };
    let work = async {
        match &runner.plan.calendar {
            Some((calendar, preview)) => runner.on_schedule(replica, calendar, preview).await,
            None if runner.plan.keeps => runner.keep(replica).await,
            None => runner.complete(replica).await,
        }
    };
    tokio::select! {
        // In this order, a warning about the leader is logged even if that leader's job completes at once.
        biased;
        never = leader::watch(&runner.journal, &runner.description, &runner.leader_differs) => match never {},
        never = runner.signals.serve(&runner.remote) => match never {},
        code = work => code,
    }
}

/// Explains the exit code, whatever `RUST_LOG` says.
fn say(text: impl std::fmt::Display) {
    // One write, so that no line of the log can end up in the middle.
    let _ = io::stderr().write_all(format!("streamraft: {text}\n").as_bytes());
}

struct Runner {
    plan: Plan,
    job: Job,
    description: JobDescription,
    leader_differs: Cell<bool>,
    has_default_name: bool,
    journal: Journal,
    signals: Signals,
    remote: Remote,
}

impl Runner {
    /// Runs the program once, and records the result. `time` is that of a scheduled run, also as text.
    async fn run(
        &self,
        term: &mut Term,
        time: Option<(SystemTime, &str)>,
    ) -> Result<Option<u8>, Failure> {
        let adjust = |program: Program| {
            let mut program = program.configure(|it| job_variables().fold(it, Command::env_remove));
            if self.plan.stops_before_expiry {
                program = program.stop_before_expiry();
            }
            if !self.plan.allows_leftovers {
                program = program.fail_on_leftovers();
            }
            if let Some((_, time)) = time {
                program = program.finish_before_handover();
                program = program.configure(|it| it.env("STREAMRAFT_TIME", time));
            }
            self.remote.attach(program)
        };
        let outcome = self.job.run(adjust, term).await;
        let is_outage = |error: &io::Error| error.kind() == ErrorKind::Interrupted;
        let time = time.map(|(time, _)| time);
        match &outcome {
            Ok(Some(code)) => self.journal.record(term.token(), time, *code),
            Err(error) if !error.downcast_ref().is_some_and(is_outage) => {
                self.journal.record(term.token(), time, FAILED);
            }
            _ => {}
        }
        outcome
    }

    async fn keep(&self, replica: Replica) -> Result<u8, Failure> {
        let leadership = replica.leadership();
        let run = async |term: &mut Term| {
            // No other replica has taken the job. One that becomes fit later must not stop a program that may have recovered by then.
            __cli::report_fit(&leadership);
            let token = term.token();
            let recover = async {
                sleep(RECOVERY).await;
                self.journal.record_recovery(token);
                pending().await
            };
            let outcome = tokio::select! {
                outcome = self.run(term, None) => outcome,
                outcome = recover => outcome,
            };
            // Each failure costs one write. The pause before a restart grows to 30 s, so a crash loop cannot flood the register.
            if matches!(outcome, Ok(Some(1..)) | Err(_)) {
                self.journal.flush().await;
            }
            outcome
        };
        self.job
            .keep(replica, run, self.signals.stop_request())
            .await
    }

    async fn complete(&self, replica: Replica) -> Result<u8, Failure> {
        let (has_started, has_given_up) = (Cell::new(false), Cell::new(false));
        let own_code = Cell::new(None);
        let run = async |term: &mut Term| {
            // A replica can still be elected while it stops. Its exit code says that the program has not run.
            if has_given_up.get() {
                term.ending().await;
                return Ok(None);
            }
            has_started.set(true);
            let outcome = self.run(term, None).await;
            outcome.inspect(|code| own_code.set(*code))
        };
        let (state, limit) = (self.journal.subscribe(), self.plan.max_wait);
        let give_up = async {
            sleep(limit.unwrap_or(Duration::MAX)).await;
            if has_started.get() {
                pending::<()>().await;
            }
            has_given_up.set(true);
        };
        let stop = async {
            tokio::select! {
                () = self.signals.stop_request() => {}
                () = give_up => {}
            }
        };
        let code = self.job.complete(replica, run, stop).await?;
        let state = state.borrow();
        match (code, limit) {
            // Only a name that the user has chosen says that two paths are one job.
            (Some(_), _)
                if self.has_default_name
                    && self.leader_differs.get()
                    && own_code.get().is_none() =>
            {
                say(OTHER_PROGRAM);
                Ok(FAILED)
            }
            (Some(code), _) => {
                if own_code.get() != Some(code) {
                    say(leader::explain_exit_code(&state, code));
                }
                Ok(code)
            }
            (None, Some(limit)) if has_given_up.get() => {
                let obstacle = leader::obstacle(&state);
                say(format_args!(
                    "the program has not run here, because --max-wait of {limit:?} has passed: {obstacle}"
                ));
                Ok(WAITED_TOO_LONG)
            }
            (None, _) => Ok(job::INTERRUPTED),
        }
    }

    async fn on_schedule(
        &self,
        mut replica: Replica,
        calendar: &Calendar,
        preview: &str,
    ) -> Result<u8, Failure> {
        let schedule = self.plan.schedule(&mut replica, calendar.clone())?;
        tracing::info!("{preview}");
        for warning in crate::zone::warnings(calendar) {
            tracing::warn!("{warning}");
        }
        let runs = schedule.run(async |due: SystemTime, mut term| {
            let time = calendar.local(due).ok_or("the time is out of range")?;
            let time = time.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string();
            tracing::info!("starting the run for {time}");
            let began = Instant::now();
            match self.run(&mut term, Some((due, &time))).await? {
                Some(0) => tracing::info!("the run for {time} succeeded"),
                // The program has done its own work, such as sending mail, and a retry would cut off the same processes again.
                Some(_) if self.remote.has_failed_by_leftovers() => {
                    return Err(match self.plan.max_attempts {
                        None => NoRetry(LEFTOVERS.to_owned()).into(),
                        Some(_) => LEFTOVERS.into(),
                    });
                }
                Some(code) => return Err(self.job.failure(code, began)),
                None => return Err("the program was stopped before it had completed".into()),
            }
            Ok(())
        });
        self.job
            .serve(replica, runs, self.signals.stop_request())
            .await
    }
}

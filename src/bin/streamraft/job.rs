//! [`Job`]: a program that runs on the leader, either to completion or forever.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, IsTerminal};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::process::{ExitStatusExt, parent_id};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use streamraft::{__cli, Program, Replica, ReplicaConfig, ReplicaError, Term};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use vmm_sys_util::signal::unblock_signal;

use crate::Failure;
use crate::plan::Plan;

/// The exit code after a stop signal that came before the program had completed.
pub(crate) const INTERRUPTED: u8 = 143;

/// The exit code for work that was cut off.
const CUT_OFF: u8 = 124;

/// Programs whose name says nothing about the job, because their arguments choose it.
const LAUNCHERS: &str = "ash bash bun bundle busybox chronic chrt csh curl dash deno docker dotnet env fish flock ionice java ksh \
    kubectl lua make mysql nice node nodejs nohup npm npx perl php podman poetry psql pwsh pypy python rake rsync rscript ruby runuser \
    setpriv setsid sh ssh stdbuf su sudo taskset tcsh time timeout uv wget xargs yarn zsh";

const UNREAD_INPUT: &str = "the program will never see this data, because it may run on another machine, or run again: pass the data \
    in a file, put the whole pipeline into `sh -c`, or add `< /dev/null`";

/// Call this first in `main`, before any thread starts.
pub(crate) fn init() {
    Program::init();
    // A blocked signal is inherited. A replica that missed SIGTERM would get SIGKILL, and could not hand over.
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        let _ = unblock_signal(signal.as_raw());
    }
}

pub(crate) struct Job {
    command: Vec<OsString>,
    grace: Duration,
    signal: i32,
    /// A run that takes longer is stopped.
    timeout: Duration,
    has_warned_of_input: AtomicBool,
    /// A fault that no retry can fix. It stops the replica.
    fault: watch::Sender<Option<Failure>>,
}

impl Job {
    /// Fails if this process cannot guard a program, or has input that the program would never see.
    pub(crate) fn new(plan: &Plan) -> Result<Self, Failure> {
        Program::check()?;
        check_input()?;
        Ok(Self {
            command: plan.command.clone(),
            grace: plan.grace,
            signal: plan.signal.unwrap_or(Signal::TERM.as_raw()),
            timeout: plan.timeout.unwrap_or(Duration::MAX),
            has_warned_of_input: AtomicBool::new(false),
            fault: watch::Sender::new(None),
        })
    }

    pub(crate) fn replica(&self, config: ReplicaConfig) -> Result<Replica, ReplicaError> {
        let (grace, drain_timeout) = (self.grace, __cli::drain_timeout(&config));
        if grace > drain_timeout {
            tracing::warn!(
                "the grace period is {grace:?}, but a handover kills the program after the drain timeout of {drain_timeout:?}"
            );
        }
        Replica::new(config)
    }

    /// Calls `run` until the program has completed on any replica, and returns its exit code. `None`: the replica was stopped before that.
    pub(crate) async fn complete(
        &self,
        replica: Replica,
        run: impl AsyncFn(&mut Term) -> Result<Option<u8>, Failure>,
        stop: impl Future,
    ) -> Result<Option<u8>, Failure> {
        if is_started_by_cron() {
            tracing::warn!(
                "cron has started this command, but a machine that starts it after the job has completed runs the job again: \
                 replace the crontab entries with one `streamraft run --cron PATTERN` service on each machine"
            );
        }
        // A short job may complete before a slow writer has sent anything.
        if std::fs::metadata("/proc/self/fd/0").is_ok_and(|it| it.file_type().is_fifo()) {
            tracing::warn!(
                "standard input is a pipe, but the program's input is always empty: pass data in a file, or add `< /dev/null`"
            );
        }
        let work = async |mut term| run(&mut term).await;
        let code = replica
            .run_once(work, self.stop_request(true, stop))
            .await?;
        code.map_or_else(|| self.take_fault().map(|()| None), |code| Ok(Some(code)))
    }

    /// Restarts the program whenever it exits.
    pub(crate) async fn keep(
        &self,
        replica: Replica,
        run: impl AsyncFn(&mut Term) -> Result<Option<u8>, Failure>,
        stop: impl Future,
    ) -> Result<u8, Failure> {
        let mut restarts = __cli::Restarts::default();
        let job = replica.leadership().try_each(async |mut term| {
            while term.tick(Duration::from_secs(1)).await {
                let began = Instant::now();
                let Some(code) = run(&mut term).await? else {
                    continue;
                };
                restarts.on_exit(code, began.elapsed());
                if code != 0 {
                    return Err(self.failure(code, began));
                }
            }
            Ok(())
        });
        self.serve(replica, job, stop).await
    }

    /// Runs a job that never completes, until the replica is told to stop.
    pub(crate) async fn serve(
        &self,
        replica: Replica,
        job: impl Future,
        stop: impl Future,
    ) -> Result<u8, Failure> {
        replica.run(job, self.stop_request(false, stop)).await?;
        self.take_fault().map(|()| 0)
    }

    /// Runs the program once, and returns its exit code as a shell shows it. `None`: it was stopped, or has not started.
    pub(crate) async fn run(
        &self,
        adjust: impl FnOnce(Program) -> Program,
        term: &mut Term,
    ) -> Result<Option<u8>, Failure> {
        let [program, arguments @ ..] = self.command.as_slice() else {
            return Err("there is no program".into());
        };
        let program = Program::new(program).args(arguments).grace(self.grace);
        let program = program.timeout(self.timeout);
        let program = adjust(program.stop_signal(self.signal).signal_program_first());
        let fault = match program.run(term).await {
            Ok(status) => {
                self.warn_of_input();
                let code = status.and_then(|it| it.code().or(it.signal().map(|it| 128 + it)));
                return Ok(code.map(u8::try_from).transpose()?);
            }
            Err(error) if error.kind() == ErrorKind::Unsupported => error,
            Err(error) => return Err(error.into()),
        };
        self.fault.send_replace(Some(fault.into()));
        term.ending().await;
        Ok(None)
    }

    /// Explains the exit code of a failed run.
    pub(crate) fn failure(&self, code: u8, began: Instant) -> Failure {
        match code == CUT_OFF && began.elapsed() >= self.timeout {
            true => format!("the program has timed out after {:?}", self.timeout).into(),
            false => format!("the program has ended with status {code}").into(),
        }
    }

    /// Resolves after SIGTERM, SIGINT, `stop` or a permanent fault.
    async fn stop_request(&self, is_one_shot: bool, stop: impl Future) {
        let mut faults = self.fault.subscribe();
        tokio::select! {
            () = Replica::stop_signal() => {}
            _ = stop => {}
            () = self.watch_input(is_one_shot) => {}
            _ = faults.wait_for(Option::is_some) => {}
        }
    }

    fn take_fault(&self) -> Result<(), Failure> {
        self.fault.send_replace(None).map_or(Ok(()), Err)
    }

    /// The writer of a pipe may take a while. An open pipe alone is no mistake, because CI runners and `ssh` always provide one.
    async fn watch_input(&self, is_one_shot: bool) {
        let mut pause = Duration::from_millis(50);
        loop {
            tokio::time::sleep(pause).await;
            pause = Duration::from_secs(1).min(pause * 2);
            if !is_one_shot {
                // A stray line from a supervisor must not stop a healthy service.
                self.warn_of_input();
            } else if let Err(error) = check_input() {
                self.fault.send_replace(Some(error.into()));
                return;
            }
        }
    }

    fn warn_of_input(&self) {
        if has_unread_input() && !self.has_warned_of_input.swap(true, Ordering::Relaxed) {
            tracing::warn!("standard input: {UNREAD_INPUT}");
        }
    }
}

fn check_input() -> Result<(), ReplicaError> {
    if has_unread_input() {
        return Err(ReplicaError::Setting {
            name: "standard input".to_owned(),
            problem: UNREAD_INPUT.to_owned(),
        });
    }
    Ok(())
}

/// Reads nothing, because the input may belong to a shell loop around this command.
fn has_unread_input() -> bool {
    let input = io::stdin();
    !input.is_terminal() && rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0)
}

/// Waits for SIGHUP, unless it is ignored, as under `nohup`.
pub(crate) async fn hangup() {
    if !is_ignored(Signal::HUP.as_raw())
        && let Ok(mut hangups) = signal(SignalKind::hangup())
    {
        hangups.recv().await;
        return tracing::info!("stopping after SIGHUP");
    }
    std::future::pending::<()>().await;
}

/// Whether this process ignores a signal from 1 to 64.
pub(crate) fn is_ignored(signal: i32) -> bool {
    let ignored = process_field("self", "SigIgn").and_then(|it| u64::from_str_radix(&it, 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

fn is_started_by_cron() -> bool {
    let parent = |id: &String| process_field(id, "PPid");
    // cron starts a shell, which may start a wrapper script.
    let ancestors = std::iter::successors(Some(parent_id().to_string()), parent).take(3);
    let mut names = ancestors.filter_map(|id| process_field(&id, "Name"));
    names.any(|name| ["cron", "crond", "supercronic"].contains(&&*name.to_lowercase()))
}

fn process_field(id: &str, name: &str) -> Option<String> {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let mut fields = status.lines().filter_map(|line| line.split_once(':'));
    Some(fields.find(|it| it.0 == name)?.1.trim().to_owned())
}

/// The default name of a service: the program's file name.
pub(crate) fn file_name(program: &OsStr) -> Option<String> {
    let name = Path::new(program).file_name()?;
    Some(name.to_string_lossy().into_owned())
}

/// Whether different jobs are likely to have this file name, such as `sh` or `python3.12`.
pub(crate) fn is_launcher(name: &str) -> bool {
    let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    let mut launchers = LAUNCHERS.split_whitespace();
    launchers.any(|it| it.eq_ignore_ascii_case(name))
}

/// `TERM`, `sigterm` or `15`.
pub(crate) fn parse_signal(text: &str) -> Result<i32, String> {
    let known = [
        ("HUP", Signal::HUP),
        ("INT", Signal::INT),
        ("QUIT", Signal::QUIT),
        ("ABRT", Signal::ABORT),
        ("KILL", Signal::KILL),
        ("USR1", Signal::USR1),
        ("USR2", Signal::USR2),
        ("ALRM", Signal::ALARM),
        ("TERM", Signal::TERM),
        ("WINCH", Signal::WINCH),
        ("PWR", Signal::POWER),
    ];
    let typed = __cli::tidy(text).to_ascii_uppercase();
    let typed = typed.trim_start_matches('-').trim_start_matches("SIG");
    let mut signals = known.iter().map(|(name, signal)| (*name, signal.as_raw()));
    let found = signals.find(|(name, number)| *name == typed || typed.parse() == Ok(*number));
    let names = known.map(|it| it.0).join(", ");
    Ok(found.ok_or(format!("{text:?}: choose one of {names}"))?.1)
}

//! [`Program`]: a child process that ends with its leadership. This file is the replica's side, and `guard` is the other one.

mod control;
mod family;
mod guard;
mod host;
mod protocol;
mod relay;
mod stopping;

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{sleep_until, timeout_at};

use crate::leadership::Term;
use crate::types::id::Id;
pub(crate) use control::Control;
use guard::STEP;
use protocol::Report;
use relay::relay;
use stopping::Timing;

/// The environment variable with the fencing token.
const TOKEN: &str = "STREAMRAFT_TOKEN";

/// Half the default `drain_timeout` of a replica.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// The exit code for work that was cut off, as in the `timeout` command.
const CUT_OFF: i32 = 124;

/// Whether this executable can be started as a guard. Otherwise, that start would run the whole service again.
static CAN_GUARD: AtomicBool = AtomicBool::new(false);

/// A child process that runs only while this replica leads. It exits, with all its descendants, before the next leader's program starts.
///
/// A guard process enforces that, even if the replica is killed or paused. This needs Linux. [The guide](crate::reference::programs) lists
/// the limits, and describes the `streamraft` command, which does the same without any Rust code.
///
/// ```no_run
/// use streamraft::{Program, Replica};
///
/// #[tokio::main]
/// async fn main() -> Result<(), streamraft::ReplicaError> {
///     Program::init(); // first, because the guard is this executable, too
///     let replica = Replica::from_env("ORDERS")?;
///     let job = replica.leadership().try_each(async |mut term| {
///         let consumer = Program::new("./consumer").args(["--all"]).signal_program_first();
///         match consumer.run(&mut term).await? {
///             Some(status) => Err(format!("the consumer has exited with {status}").into()),
///             None => Ok(()), // it was stopped for a handover
///         }
///     });
///     replica.run(job, Replica::stop_signal()).await
/// }
/// ```
///
/// That works on a share, too. In a [`Schedule`](crate::Schedule), `Ok` means that the time is done, so return an error for `None`: the
/// next leader then repeats the run. A handover stops the program immediately, unless you call
/// [`finish_before_handover`](Self::finish_before_handover). A test of such a job needs its own `main` (`harness = false`).
#[derive(Debug)]
#[must_use = "a program does nothing unless it is run"]
pub struct Program {
    /// Starts the guard, whose environment, directory, user and output the program inherits.
    command: Command,
    grace: Duration,
    signal: i32,
    is_signalled_first: bool,
    may_finish: bool,
    stops_before_expiry: bool,
    fails_on_leftovers: bool,
    timeout: Duration,
    pub(crate) control: Arc<Control>,
}

impl Program {
    /// Call this first in `main`. The guard is another process of your own executable, in which this call never returns.
    ///
    /// A new leader waits for the previous leader's program to exit. After this call, a [`Schedule`](crate::Schedule) with
    /// `at_most_once` or `max_attempts` waits, too, before it records a run, so that a handover during that wait loses nothing.
    pub fn init() {
        guard::take_over();
        CAN_GUARD.store(true, Ordering::Relaxed);
    }

    /// Whether this process may run programs.
    #[cfg(all(feature = "tcp", feature = "file", feature = "register-election"))]
    pub(crate) fn is_initialized() -> bool {
        CAN_GUARD.load(Ordering::Relaxed)
    }

    /// Checks that this process can guard a program. [`run`](Self::run) does the same, but only on the leader, so call this at startup.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`], with the fix: `main` has not called [`init`](Self::init), the executable was started through
    /// `ld.so`, or `/proc` is missing or belongs to another PID namespace.
    pub fn check() -> io::Result<()> {
        let obstacle = match CAN_GUARD.load(Ordering::Relaxed) {
            true => host::obstacle(),
            false => Some("call `Program::init()` first in `main`"),
        };
        obstacle.map_or(Ok(()), |obstacle| {
            let text = format!("cannot guard a program: {obstacle}");
            Err(io::Error::new(ErrorKind::Unsupported, text))
        })
    }

    /// A program by its path, or by a name from `PATH`. Its standard input is empty, and it writes to the replica's output.
    pub fn new(program: impl AsRef<OsStr>) -> Self {
        let mut command = guard::command();
        command.arg(program);
        Self {
            command,
            grace: DEFAULT_GRACE,
            signal: Signal::TERM.as_raw(),
            is_signalled_first: false,
            may_finish: false,
            stops_before_expiry: false,
            fails_on_leftovers: false,
            timeout: Duration::MAX,
            control: Arc::default(),
        }
    }

    /// Adds arguments. No shell interprets them.
    pub fn args(mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(args);
        self
    }

    /// Sets the time between the stop signal and SIGKILL. Default 10 s. The [`drain_timeout`](crate::Config::drain_timeout) cuts it short.
    ///
    /// Processes that are still running when the program exits, such as the `gzip` in `dump > >(gzip > file)`, get the same time to
    /// finish. After that they are stopped, and a warning is logged.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets the signal that asks the program to stop, by its number. Default SIGTERM.
    pub fn stop_signal(mut self, signal: i32) -> Self {
        self.signal = signal;
        self
    }

    /// Stops the program as `docker stop` does, so that a server can let its workers finish. By default, all descendants get the stop
    /// signal together with the program.
    ///
    /// With this option, only the program gets that signal. Its descendants get SIGTERM when it has exited, or after half of the grace
    /// period or of the replica's drain timeout, whichever is shorter.
    pub fn signal_program_first(mut self) -> Self {
        self.is_signalled_first = true;
        self
    }

    /// Lets a batch job run on during a planned handover, so that the next leader need not repeat it.
    ///
    /// The stop signal is delayed until only the grace period is left of the replica's drain timeout, and by at least half of that timeout.
    /// The program of an `at_most_once` run starts even if the handover has just begun, because no other leader would run it.
    pub fn finish_before_handover(mut self) -> Self {
        self.may_finish = true;
        self
    }

    /// Stops the program gracefully if an outage of the register is about to [end the lease](Term::expiring). By default, the program
    /// runs until the lease ends, and is then killed.
    ///
    /// The stop signal comes one [grace period](Self::grace) and a second before that end, or as soon as the outage is noticed if less
    /// time is left. If the register then recovers in time, [`run`](Self::run) returns an error, so that the job is retried.
    pub fn stop_before_expiry(mut self) -> Self {
        self.stops_before_expiry = true;
        self
    }

    /// Reports exit code 124 in place of 0 if the program has left processes behind that did not finish within the
    /// [grace period](Self::grace). By default, that only causes a warning, because a script may leave an agent or a daemon on purpose.
    pub fn fail_on_leftovers(mut self) -> Self {
        self.fails_on_leftovers = true;
        self
    }

    /// Stops the program if it runs for longer than `limit`, with the usual signal and grace period, and reports exit code 124.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout = limit;
        self
    }

    /// Sets environment variables, the directory, the user or the output. To read the output, pass one end of a pipe, not
    /// `Stdio::piped()`. Standard input cannot be set, because another replica could not repeat it.
    pub fn configure(mut self, change: impl FnOnce(&mut Command) -> &mut Command) -> Self {
        change(&mut self.command);
        // `Command` has no getter for its input.
        if format!("{:#?}", self.command).contains("\n    stdin: Some(") {
            tracing::warn!(
                "the program's standard input is always empty, although `configure` has set it: pass the data in a file"
            );
        }
        self
    }

    /// Runs the program, with the fencing token in `STREAMRAFT_TOKEN`. Returns its status when it and all its descendants have exited.
    ///
    /// Returns `None` if the program was stopped or never started, because the leadership is ending. A program that cannot be started
    /// says why on its standard error, and has the status 126 or 127, as in a shell. Dropping the future kills the program.
    ///
    /// # Errors
    /// The guard cannot be started, or it has stopped the program although the leadership lasts. The kind is
    /// [`ErrorKind::Unsupported`] if a retry cannot help, for example because [`check`](Self::check) fails.
    pub async fn run<I: Id>(self, term: &mut Term<I>) -> io::Result<Option<ExitStatus>> {
        Self::check()?;
        if Signal::from_named_raw(self.signal).is_none() {
            let text = format!("{} is no stop signal: use 1 to 31", self.signal);
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        // A handover can begin while the register stores the claim of an at-most-once run. The next leader would skip that run.
        let must_start = term.take_only_chance() && self.may_finish;
        match (term.programs_from(), must_start) {
            (start, true) => sleep_until(start).await,
            (start, false) => drop(timeout_at(start, term.ending()).await),
        }
        let (notice, jobs) = (self.notice(), Arc::clone(term.jobs()));
        if notice.is_some_and(|it| jobs.expires_within(it)) {
            jobs.await_end_of_outage().await;
        }
        if term.is_ending() && !(must_start && term.lease().is_some()) {
            return Ok(None);
        }
        // On a thread, the guard learns of the lease even if the caller is busy. A handover and the next run wait for that thread.
        let span = tracing::Span::current();
        let supervised = term.spawn_blocking(move |term| span.in_scope(|| self.supervise(&term)));
        let status = supervised.await?;
        if status.is_none() && notice.is_some() && !term.is_ending() {
            jobs.await_end_of_outage().await;
            if !term.is_ending() {
                term.on_program_expired();
                let text =
                    "the program was stopped for an outage of the register, which is now over";
                return Err(io::Error::new(ErrorKind::Interrupted, text));
            }
        }
        Ok(status)
    }

    /// How long before the end of the lease an outage stops the program.
    fn notice(&self) -> Option<Duration> {
        let notice = self.grace.saturating_add(Duration::from_secs(1));
        self.stops_before_expiry.then_some(notice)
    }

    fn supervise<I: Id>(self, term: &Term<I>) -> io::Result<Option<ExitStatus>> {
        let drain_timeout = term.drain_timeout();
        let timing = Timing::new(
            self.grace,
            drain_timeout,
            self.is_signalled_first,
            self.may_finish,
        );
        let notice = self.notice();
        let mut command = self.command;
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(STEP))?;
        socket.set_write_timeout(Some(STEP))?;
        command.env(TOKEN, term.token().to_text());
        let guard = command.stdin(OwnedFd::from(other_end)).spawn();
        // The command holds the guard's end of the socket, and the caller's pipes.
        drop(command);
        let mut guard = guard.map_err(|error| {
            let text = format!("cannot start the guard of a program: {error}: check that its user may enter its directory and run this executable");
            match error.kind() {
                ErrorKind::PermissionDenied => io::Error::new(ErrorKind::Unsupported, text),
                kind => io::Error::new(kind, text),
            }
        })?;
        (guard.stdout, guard.stderr) = (None, None);
        let control = &self.control;
        control.begin_run();
        let outcome = relay(
            socket,
            term,
            timing,
            self.signal,
            self.timeout,
            notice,
            control,
        );
        control.is_running.store(false, Ordering::Relaxed);
        let cut_off = Ok(Some(ExitStatus::from_raw(CUT_OFF << 8)));
        if let Some(Report::Started(program)) = outcome.report {
            family::kill_session(program);
        }
        // If this process ignores SIGCHLD, the kernel discards the guard's status, and this call fails once the guard has exited.
        let status = guard.wait().ok();
        let (kind, problem) = match outcome.report {
            Some(Report::Exited(0)) if outcome.has_cut_leftovers && self.fails_on_leftovers => {
                control
                    .has_failed_by_leftovers
                    .store(true, Ordering::Relaxed);
                return cut_off;
            }
            Some(Report::Stopped) if outcome.has_timed_out => {
                term.on_program_timed_out();
                return cut_off;
            }
            Some(Report::Exited(status)) => return Ok(Some(ExitStatus::from_raw(status))),
            _ if term.is_ending() || outcome.is_expiring => return Ok(None),
            Some(Report::Stopped) => (ErrorKind::Other, "has received a signal".to_owned()),
            Some(Report::Lapsed) => (
                ErrorKind::Other,
                "has not heard of the lease in time".into(),
            ),
            Some(Report::Unsupported) => (
                ErrorKind::Unsupported,
                "cannot work on this host, and has printed the reason".to_owned(),
            ),
            _ => (
                ErrorKind::Other,
                status.map_or("has exited".to_owned(), |it| format!("has ended with {it}")),
            ),
        };
        let text = format!("the program was stopped, because its guard {problem}");
        Err(io::Error::new(kind, text))
    }
}

//! [`Program`]: a child process that ends with its leadership. This file is the replica's side, and `guard` is the other one.

mod family;
mod guard;

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use crate::id::Id;
use crate::leadership::Term;
use guard::{Order, Report, STEP};

/// The variable with the fencing token.
const TOKEN: &str = "STREAMRAFT_TOKEN";

/// Half the default `drain_timeout` of a replica.
const GRACE: Duration = Duration::from_secs(10);

/// The least time that the last leader's guard gets. Its lease can end early: in a handover, or if its replica is killed.
const LEAST_WAIT: Duration = Duration::from_millis(500);

/// Whether this executable can be started as a guard. Otherwise, that start would run the whole service again.
static CAN_GUARD: AtomicBool = AtomicBool::new(false);

/// A program that runs only while this replica leads. It ends, with all that it has started, before the next leader's program begins.
///
/// A guard process sees to that, even if the replica is killed or frozen. This needs Linux. [The guide](crate::guide::programs) has an
/// example, and the limits.
#[derive(Debug)]
#[must_use = "a program does nothing unless it is run"]
pub struct Program {
    /// Starts the guard, whose environment, folder, user and output the program inherits.
    command: Command,
    grace: Duration,
}

impl Program {
    /// Call this first in `main`. The guard is another process of your own executable, in which this call never returns.
    pub fn init() {
        guard::take_over();
        CAN_GUARD.store(true, Ordering::Relaxed);
    }

    /// A program by its path, or by a name from `PATH`. Its input is empty, and its output is that of the replica.
    pub fn new(program: impl AsRef<OsStr>) -> Self {
        let mut command = guard::command();
        command.arg(program);
        Self {
            command,
            grace: GRACE,
        }
    }

    /// Adds arguments. No shell reads them.
    pub fn args(mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.command.args(args);
        self
    }

    /// Sets the time between SIGTERM and SIGKILL. Default 10 s. The end of the [`drain_timeout`](crate::Config::drain_timeout) cuts it short.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets variables, the folder, the user or the output. To read the output, pass one end of a pipe, not `Stdio::piped()`.
    pub fn configure(mut self, change: impl FnOnce(&mut Command) -> &mut Command) -> Self {
        change(&mut self.command);
        self
    }

    /// Runs the program, with the token in `STREAMRAFT_TOKEN`. Returns its status when it has ended, with all that it has started.
    ///
    /// `None`: the work should finish, so the program was stopped or has not begun. A program that cannot be started says why on its
    /// standard error, and has the status 126 or 127, as in a shell. Dropping the future kills the program.
    ///
    /// # Errors
    /// `main` has not called [`init`](Self::init), the guard cannot be started, or it has stopped the program although the leadership lasts.
    pub async fn run<I: Id>(self, term: &mut Term<I>) -> io::Result<Option<ExitStatus>> {
        if !CAN_GUARD.load(Ordering::Relaxed) {
            let text = "a program needs a guard: call `Program::init()` first in `main`";
            return Err(io::Error::other(text));
        }
        let (began, promise) = term.began();
        let _ = timeout_at(began + promise.max(LEAST_WAIT), term.ending()).await;
        if term.is_ending() {
            return Ok(None);
        }
        // On a thread, the guard learns of the lease even if the caller is busy. A handover and the next run wait for that thread.
        term.spawn_blocking(|term| self.supervise(&term)).await
    }

    fn supervise<I: Id>(self, term: &Term<I>) -> io::Result<Option<ExitStatus>> {
        let Self { mut command, grace } = self;
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(STEP))?;
        socket.set_write_timeout(Some(STEP))?;
        command.env(TOKEN, term.token().to_text());
        let guard = command.stdin(OwnedFd::from(other_end)).spawn();
        // The command holds the guard's end of the socket, and the caller's pipes.
        drop(command);
        let mut guard = guard.map_err(|error| {
            let text = format!("cannot start the guard of a program: {error}: check its folder and user, and that /proc is mounted");
            io::Error::new(error.kind(), text)
        })?;
        (guard.stdout, guard.stderr) = (None, None);
        let report = relay(socket, term, grace);
        if let Some(Report::Started(program)) = report {
            family::kill_session(program);
        }
        let status = guard.wait()?;
        let problem = match report {
            Some(Report::Ended(status)) => return Ok(Some(ExitStatus::from_raw(status))),
            _ if term.is_ending() => return Ok(None),
            Some(Report::Stopped) => "its guard has got a signal".to_owned(),
            Some(Report::Lapsed) => "its guard has not heard of the lease in time".to_owned(),
            Some(Report::Started(_)) | None => format!("its guard has ended with {status}"),
        };
        let text = format!("the program was stopped, because {problem}");
        Err(io::Error::other(text))
    }
}

/// Tells the guard of the lease until the guard has ended. Returns its last report.
fn relay<I: Id>(mut socket: UnixStream, term: &Term<I>, grace: Duration) -> Option<Report> {
    let mut last = None;
    loop {
        // Read first, so that a pause before the next line shortens the time.
        let now = guard::now();
        // A guard that is gone shows in the read below.
        let _ = match term.lease() {
            None => socket.shutdown(Shutdown::Write),
            Some(end) => {
                let order = Order {
                    until: now + end.saturating_duration_since(Instant::now()),
                    grace,
                    is_ending: term.is_ending(),
                };
                socket.write_all(&order.encode())
            }
        };
        let mut report = [0; Report::LEN];
        match socket.read_exact(&mut report) {
            Ok(()) => last = Some(Report::decode(report)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return last,
        }
    }
}

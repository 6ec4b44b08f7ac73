//! The guard: the parent of a program, which kills it when the lease ends.
//!
//! ```text
//! replica ── socket ── guard ── program ── its children
//! ```
//!
//! The replica sends the end of its lease again and again. If it is frozen, that time passes. If it is killed, the socket closes.

use std::convert::Infallible;
use std::env::{ArgsOs, args_os};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Signal, set_parent_process_death_signal, setsid};
use rustix::time::{ClockId, clock_gettime};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::family::Family;
use crate::blocking::pause;

/// The time between two looks at the lease, and at the program.
pub(super) const STEP: Duration = Duration::from_millis(20);

/// The names under which the executable is started as the guard, and as the process that becomes the program.
const GUARD: &str = "streamraft-guard";
const LAUNCHER: &str = "streamraft-launcher";

/// It works even after a deployment has replaced the file.
const EXECUTABLE: &str = "/proc/self/exe";

/// The time on a clock that all processes share.
pub(super) fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// From the replica to the guard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    /// The end of the lease.
    pub(super) until: Duration,
    pub(super) grace: Duration,
    pub(super) is_ending: bool,
}

impl Order {
    pub(super) fn encode(self) -> Vec<u8> {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let numbers = [nanos(self.until), nanos(self.grace), self.is_ending.into()];
        numbers.map(u64::to_le_bytes).concat()
    }

    fn read(socket: &mut UnixStream) -> io::Result<Self> {
        let mut numbers = [[0; 8]; 3];
        socket.read_exact(numbers.as_flattened_mut())?;
        let [until, grace, is_ending] = numbers.map(u64::from_le_bytes);
        Ok(Self {
            until: Duration::from_nanos(until),
            grace: Duration::from_nanos(grace),
            is_ending: is_ending != 0,
        })
    }
}

/// From the guard to the replica. After all but the first, none of the program's processes is left.
#[derive(Clone, Copy, Debug)]
pub(super) enum Report {
    /// The id of the program's process, and of its group.
    Started(i32),
    /// The program has ended by itself, with this raw status.
    Ended(i32),
    /// The replica or a signal has asked for the end.
    Stopped,
    /// The lease has ended.
    Lapsed,
}

impl Report {
    pub(super) const LEN: usize = 5;

    fn send(self, socket: &mut UnixStream) {
        let (kind, number) = match self {
            Self::Started(id) => (0, id),
            Self::Ended(status) => (1, status),
            Self::Stopped => (2, 0),
            Self::Lapsed => (3, 0),
        };
        let [a, b, c, d] = number.to_le_bytes();
        // The replica may be gone.
        let _ = socket.write_all(&[kind, a, b, c, d]);
    }

    pub(super) fn decode([kind, number @ ..]: [u8; Self::LEN]) -> Self {
        match kind {
            0 => Self::Started(i32::from_le_bytes(number)),
            1 => Self::Ended(i32::from_le_bytes(number)),
            2 => Self::Stopped,
            _ => Self::Lapsed,
        }
    }
}

/// Starts a guard. Add the program and its arguments, and the socket as input.
pub(super) fn command() -> Command {
    let mut command = Command::new(EXECUTABLE);
    // In a group of its own, Ctrl-Z and `kill -9 -GROUP` leave the guard to do its job.
    command.arg0(GUARD).process_group(0);
    command
}

/// Returns only if this process is neither a guard nor a launcher.
pub(super) fn take_over() {
    let mut args = args_os();
    let (error, status) = match args.next() {
        Some(name) if name == GUARD => match guard(args) {
            Ok(()) => process::exit(0),
            Err(error) => (error, 125),
        },
        Some(name) if name == LAUNCHER => {
            let Err(error) = launch(args);
            let status = 126 + i32::from(error.kind() == ErrorKind::NotFound);
            (error, status)
        }
        _ => return,
    };
    let _ = writeln!(io::stderr(), "{GUARD}: {error}");
    process::exit(status);
}

fn guard(program: ArgsOs) -> io::Result<()> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // `killall -9` with the name of the replica must not hit the guard, too.
    rustix::thread::set_name(c"program-guard")?;
    // systemd sends SIGTERM to all processes of a service.
    let has_signal = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&has_signal))?;
    }
    let mut order = Order::read(&mut socket)?;
    if catch_up(&mut socket, &mut order, Duration::ZERO).is_err() || order.until <= now() {
        Report::Lapsed.send(&mut socket);
        return Ok(());
    }
    let mut launcher = Command::new(EXECUTABLE);
    launcher.arg0(LAUNCHER).arg(process::id().to_string());
    let mut family = Family::start(launcher.args(program).stdin(Stdio::null()))?;
    Report::Started(family.id()).send(&mut socket);
    let mut report = watch(&mut socket, order, &mut family, &has_signal);
    drop(family);
    if matches!(report, Report::Ended(_)) {
        // A machine that shuts down may have sent its signal to the program first. That program is not complete.
        pause(STEP * 5);
        if has_signal.load(Ordering::Relaxed) {
            report = Report::Stopped;
        }
    }
    report.send(&mut socket);
    Ok(())
}

/// Returns when the program's processes have ended, or must be killed.
fn watch(
    socket: &mut UnixStream,
    mut order: Order,
    family: &mut Family,
    has_signal: &AtomicBool,
) -> Report {
    // Why the processes have got SIGTERM, and when.
    let mut stopping: Option<(Report, Duration)> = None;
    loop {
        let wait = order.until.saturating_sub(now()).min(STEP);
        let has_lease = catch_up(socket, &mut order, wait).is_ok() && now() < order.until;
        let is_alive = family.reap();
        let reason = match family.status() {
            _ if has_signal.load(Ordering::Relaxed) => Some(Report::Stopped),
            Some(status) => Some(Report::Ended(status)),
            None => order.is_ending.then_some(Report::Stopped),
        };
        let is_over = stopping.is_some_and(|(_, since)| now() - since >= order.grace);
        if !has_lease || !is_alive || is_over {
            let first = stopping.map(|(reason, _)| reason);
            return first.or(reason).unwrap_or(Report::Lapsed);
        }
        if let (None, Some(reason)) = (stopping, reason) {
            // A program that has ended may have left a `tee`, or a daemon.
            family.signal(Signal::TERM);
            stopping = Some((reason, now()));
        }
    }
}

/// Waits for an order, and takes the newest one. An error: the replica has ended, or has lost its lease.
fn catch_up(socket: &mut UnixStream, order: &mut Order, mut wait: Duration) -> io::Result<()> {
    loop {
        socket.set_nonblocking(wait.is_zero())?;
        socket.set_read_timeout(Some(wait).filter(|wait| !wait.is_zero()))?;
        match Order::read(socket) {
            Ok(next) => (*order, wait) = (next, Duration::ZERO),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Becomes the program. Without `unsafe`, only a process of its own can prepare that.
fn launch(mut args: ArgsOs) -> io::Result<Infallible> {
    // Without a terminal, a program that asks for a password fails, instead of being suspended.
    setsid()?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if args.next() != Some(parent_id().to_string().into()) {
        return Err(io::Error::other("the guard has ended"));
    }
    let program = args.next().unwrap_or_default();
    let error = Command::new(&program).args(args).exec();
    let is_here = error.kind() == ErrorKind::NotFound && Path::new(&program).is_file();
    let cure = match program.as_encoded_bytes().contains(&b'/') {
        _ if !is_here => "",
        true => ": check the interpreter in its first line, which must not end with CRLF",
        false => ": write ./ before the name of a file in this folder",
    };
    let text = format!("cannot start {program:?}: {error}{cure}");
    Err(io::Error::new(error.kind(), text))
}

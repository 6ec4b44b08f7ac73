//! The guard: the parent of a program, which kills it when the lease ends.
//!
//! ```text
//! replica ── socket ── guard ── program ── its children
//! ```
//!
//! The replica sends the end of its lease again and again. If it is paused, that time passes. If it is killed, the socket closes.

use std::convert::Infallible;
use std::env::{ArgsOs, args_os};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Signal, getpid, set_parent_process_death_signal, setsid};
use rustix::time::{ClockId, clock_gettime};
use signal_hook::consts::{FORBIDDEN, SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use vmm_sys_util::signal::{get_blocked_signals, unblock_signal};

use super::family::Family;
use super::protocol::{Order, Report};
use super::stopping::{Moment, Step, Stopping};
use crate::runtime::blocking::pause;

/// How often the guard checks the lease and the program.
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

fn inherited_socket() -> io::Result<UnixStream> {
    io::stdin().as_fd().try_clone_to_owned().map(Into::into)
}

fn guard(program: ArgsOs) -> io::Result<()> {
    let mut socket = inherited_socket()?;
    let report = run(&mut socket, program);
    match report.as_ref().map_err(io::Error::kind) {
        Ok(report) => report.send(&mut socket),
        // A sandbox forbids a system call that the guard needs, or the kernel lacks it.
        Err(ErrorKind::PermissionDenied | ErrorKind::Unsupported | ErrorKind::InvalidInput) => {
            Report::Unsupported.send(&mut socket);
        }
        Err(_) => {}
    }
    report.map(drop)
}

#[expect(clippy::disallowed_methods, reason = "/dev is not on a disk")]
fn run(socket: &mut UnixStream, program: ArgsOs) -> io::Result<Report> {
    // `killall -9` with the name of the replica must not hit the guard, too.
    rustix::thread::set_name(c"program-guard")?;
    // By default, systemd sends SIGTERM to all processes of a service.
    let has_signal = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&has_signal))?;
    }
    let mut order = Order::read(socket)?;
    reset_signals(order.signal)?;
    if catch_up(socket, &mut order, Duration::ZERO).is_err() || order.until <= now() {
        return Ok(Report::Lapsed);
    }
    // The launcher opens it as the program's input, and would report a failure as that of the program.
    File::open("/dev/null")?;
    let mut launcher = Command::new(EXECUTABLE);
    launcher.arg0(LAUNCHER).arg(process::id().to_string());
    let mut family = Family::start(launcher.args(program))?;
    let report = watch(socket, order, &mut family, &has_signal);
    family.kill(|survivor| Report::Unkillable(survivor).send(socket));
    if matches!(report, Report::Exited(_)) {
        // A machine that shuts down may have sent its signal to the program first. That program is not complete.
        pause(STEP * 5);
        if has_signal.load(Ordering::Relaxed) {
            return Ok(Report::Stopped);
        }
    }
    Ok(report)
}

/// Ignored and blocked signals are inherited from whoever started the replica. With SIGCHLD ignored, the kernel would discard the
/// program's status. With the stop signal ignored or blocked, the program would get only SIGKILL.
fn reset_signals(stop_signal: i32) -> io::Result<()> {
    // A signal with a handler has its default action again after `exec`.
    for signal in [SIGCHLD, stop_signal] {
        if !FORBIDDEN.contains(&signal) {
            signal_hook::flag::register(signal, Arc::default())?;
        }
    }
    for signal in get_blocked_signals().unwrap_or_default() {
        // This fails only for the signals that libc reserves.
        let _ = unblock_signal(signal);
    }
    Ok(())
}

/// Returns when the program's processes have exited, or must be killed.
fn watch(
    socket: &mut UnixStream,
    mut order: Order,
    family: &mut Family,
    has_signal: &AtomicBool,
) -> Report {
    let mut stopping = Stopping::default();
    loop {
        let wait = order.until.saturating_sub(now()).min(STEP);
        let is_connected = catch_up(socket, &mut order, wait).is_ok();
        let (is_alive, now) = (family.reap(), now());
        let signal = Signal::from_named_raw(order.signal).unwrap_or(Signal::TERM);
        let forward = std::mem::take(&mut order.forward);
        let numbers = (1..32).filter(|it| forward & (1 << it) != 0 && family.status().is_none());
        for signal in numbers.filter_map(Signal::from_named_raw) {
            family.signal_program(signal);
        }
        let moment = Moment {
            now,
            has_lease: is_connected && now < order.until,
            is_ending: order.is_ending,
            has_signal: has_signal.load(Ordering::Relaxed),
            status: family.status(),
            is_alive,
        };
        match stopping.step(moment, order.timing) {
            Step::Wait => {}
            Step::SignalProgram => family.signal_program(signal),
            Step::SignalAll => family.signal_all(signal),
            Step::TerminateRest => family.terminate_rest(),
            Step::TerminateLeftovers => {
                if let Some(leftover) = Family::first_survivor() {
                    Report::Leftover(leftover).send(socket);
                }
                family.terminate_rest();
            }
            Step::Finish(report) => {
                // Without a lease, nothing may delay the kill, and the replica logs that loss itself.
                if moment.has_lease
                    && is_alive
                    && let Some(survivor) = Family::first_survivor()
                {
                    Report::Killed(survivor).send(socket);
                }
                return report;
            }
        }
    }
}

/// Waits for an order, and takes the newest one. An error: the replica has ended, or has lost its lease.
fn catch_up(socket: &mut UnixStream, order: &mut Order, mut wait: Duration) -> io::Result<()> {
    loop {
        socket.set_nonblocking(wait.is_zero())?;
        socket.set_read_timeout(Some(wait).filter(|wait| !wait.is_zero()))?;
        match Order::read(socket) {
            Ok(next) => {
                let forward = order.forward | next.forward;
                (*order, wait) = (Order { forward, ..next }, Duration::ZERO);
            }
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
    // The guard could be killed before it reported this id, and then nobody would know which session to kill.
    Report::Started(getpid().as_raw_pid()).send(&mut inherited_socket()?);
    let program = args.next().unwrap_or_default();
    let error = (Command::new(&program).args(args).stdin(Stdio::null())).exec();
    let is_here = error.kind() == ErrorKind::NotFound && Path::new(&program).is_file();
    let remedy = match program.as_encoded_bytes().contains(&b'/') {
        _ if !is_here => "",
        true => ": check the interpreter in its first line, which must not end with CRLF",
        false => ": write ./ before the name of a file in this directory",
    };
    let text = format!("cannot start {program:?}: {error}{remedy}");
    Err(io::Error::new(error.kind(), text))
}

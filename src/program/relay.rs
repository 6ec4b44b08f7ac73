//! The replica's half of the conversation with a guard.

use std::io::{ErrorKind, Read, Write};
use std::mem;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::control::Control;
use super::guard;
use super::protocol::{Order, Report};
use super::stopping::Timing;
use crate::leadership::Term;
use crate::types::id::Id;

#[derive(Default)]
pub(super) struct Outcome {
    /// The guard's last report that was not a warning.
    pub(super) report: Option<Report>,
    pub(super) has_cut_leftovers: bool,
    pub(super) has_timed_out: bool,
    /// The program was told to stop, because an outage of the register is about to end the lease.
    pub(super) is_expiring: bool,
}

/// Tells the guard of the lease until the guard has exited, and logs its warnings.
pub(super) fn relay<I: Id>(
    mut socket: UnixStream,
    term: &Term<I>,
    mut timing: Timing,
    signal: i32,
    timeout: Duration,
    notice: Option<Duration>,
    control: &Control,
) -> Outcome {
    let (mut outcome, mut was_ending, began) = (Outcome::default(), false, guard::now());
    loop {
        // Read the clock first, so that a stall before the lease is read shortens that lease instead of extending it.
        let now = guard::now();
        if now - began >= timeout && !mem::replace(&mut outcome.has_timed_out, true) {
            tracing::warn!("the program has timed out after {timeout:?}: stopping it");
            timing.delay = Duration::ZERO;
        }
        if notice.is_some_and(|it| term.jobs().expires_within(it))
            && !mem::replace(&mut outcome.is_expiring, true)
        {
            tracing::warn!(
                "an outage of the register is about to end the lease: stopping the program"
            );
            timing.delay = Duration::ZERO;
        }
        // A guard that is gone shows in the read below.
        let _ = match term.lease() {
            None => socket.shutdown(Shutdown::Write),
            Some(end) => {
                let order = Order {
                    until: now + end.saturating_duration_since(Instant::now()),
                    is_ending: term.is_ending() || outcome.has_timed_out || outcome.is_expiring,
                    timing,
                    signal: match control.stop_signal.load(Ordering::Relaxed) {
                        0 => signal,
                        other => other,
                    },
                    // The guard starts the program after it has read the first orders.
                    forward: match outcome.report {
                        Some(_) => control.to_forward.swap(0, Ordering::Relaxed),
                        None => 0,
                    },
                };
                let delay = timing.delay;
                if order.is_ending && !mem::replace(&mut was_ending, true) && !delay.is_zero() {
                    tracing::info!("the program has {delay:?} to finish before it is stopped");
                }
                socket.write_all(&order.encode())
            }
        };
        let mut report = [0; Report::LEN];
        let read = socket.read_exact(&mut report);
        match read.map(|()| Report::decode(report)) {
            Ok(Report::Leftover(process)) => {
                outcome.has_cut_leftovers = true;
                tracing::warn!(
                    "the program has exited, but its process {process} has not finished and is terminated, so its output may be \
                     incomplete: wait for it in the program, or raise the grace period"
                );
            }
            Ok(Report::Killed(process)) => tracing::warn!(
                "killing the program's process {process}, because it did not exit within the grace period of {:?}",
                timing.grace
            ),
            Ok(Report::Unkillable(process)) => tracing::error!(
                "the program's process {process} has survived SIGKILL, and may run beside the next leader's program: it belongs to \
                 another user or hangs in the kernel, and this replica waits until it has exited"
            ),
            Ok(report) => outcome.report = Some(report),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return outcome,
        }
    }
}

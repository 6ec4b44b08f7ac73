//! Handles a transport that fails or ends, for every driver: it keeps the log short, keeps a broken stream from using a whole
//! core, and tells the program.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::diagnostics::notices::Notices;
use crate::runtime::clock::{OptionalAlarm, now};
use crate::types::error::Error;

const LOG_TARGET: &str = "streamraft::transport::monitor";

/// A stream counts as broken after this many errors with neither a message nor a `Pending` between them. A backlog of garbage must
/// not get there: more garbage arrives during a pause, so the pauses would grow, and a socket would drop the peers' messages too.
const MAX_GARBAGE: u32 = 16_384;

/// Reading a broken stream pauses after each this many errors.
const ERRORS_PER_PAUSE: u32 = 256;

/// The pause doubles from 1 ms up to this, which then delays the recovery.
const MAX_PAUSE: Duration = Duration::from_millis(128);

/// A transport that accepts no message for this long gets a warning.
const MAX_SEND_TIME: Duration = Duration::from_secs(3);

pub(crate) const SEND_FAILED: &str = "the transport failed to send";
pub(crate) const RECEIVE_FAILED: &str = "the transport reported an error";
pub(crate) const ENDED: &str = "the transport has ended, so the node stops";

#[derive(Debug, Default)]
pub(crate) struct Monitor {
    notices: Notices,
    errors_in_a_row: u32,
    /// The end of the pause that follows this many errors.
    pause: Option<(u32, Instant)>,
    alarm: OptionalAlarm,
    /// `Some` once the transport has ended or was closed. Sending cannot be left half done by a panic.
    outcome: AssertUnwindSafe<watch::Sender<Option<Result<(), Error>>>>,
}

impl Monitor {
    #[cold]
    pub(crate) fn warn(&mut self, topic: &'static str, error: &dyn fmt::Display) {
        self.notices.warn_of(topic, error, now());
    }

    /// Messages wait, and the transport has accepted none since this time. It needs no timer, because the node keeps sending.
    #[cold]
    pub(crate) fn on_blocked(&mut self, since: &mut Option<Instant>) {
        let now = now();
        if now >= *since.get_or_insert(now) + MAX_SEND_TIME {
            let topic = "the transport is not accepting messages";
            let detail = format_args!("a send has hung for over {MAX_SEND_TIME:?}");
            self.notices.warn_of(topic, &detail, now);
        }
    }

    /// Ready if the transport's stream may be polled. Also logs the errors that have ended, which so needs no timer.
    #[inline]
    pub(crate) fn poll_may_receive(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.errors_in_a_row == 0 && self.notices.is_empty() {
            return Poll::Ready(());
        }
        self.poll_after_errors(cx)
    }

    #[cold]
    fn poll_after_errors(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let errors = self.errors_in_a_row.saturating_sub(MAX_GARBAGE);
        if errors == 0 {
            self.pause = None;
            self.notices.expire(now());
        } else if errors.is_multiple_of(ERRORS_PER_PAUSE) {
            let is_new = self.pause.take_if(|it| it.0 != errors).is_some() || self.pause.is_none();
            let millis = 2_u64.saturating_pow(errors / ERRORS_PER_PAUSE - 1);
            let pause = Duration::from_millis(millis).min(MAX_PAUSE);
            let (_, until) = *self.pause.get_or_insert_with(|| (errors, now() + pause));
            // Without a timer, other tasks at least get a turn.
            ready!(
                self.alarm
                    .poll(until, cx)
                    .unwrap_or_else(|| yield_if(is_new, cx))
            );
            self.notices.expire(now());
        }
        Poll::Ready(())
    }

    /// Records whether the transport's stream has just returned an error.
    #[inline]
    pub(crate) fn on_received(&mut self, is_error: bool) {
        self.errors_in_a_row = if is_error {
            self.errors_in_a_row.wrapping_add(1)
        } else {
            0
        };
    }

    /// The transport's stream has ended while the node was running or draining.
    #[cold]
    pub(crate) fn on_ended(&mut self, is_stop_requested: bool) {
        tracing::warn!(target: LOG_TARGET, "{ENDED}");
        // When a whole deployment stops, the peers or the broker may be gone first. That is no reason for a restart.
        if !is_stop_requested {
            self.decide(Err(Error::TransportEnded));
        }
    }

    /// The node has stopped, and its last messages have left.
    pub(crate) fn on_stopped(&mut self) {
        self.decide(Ok(()));
    }

    fn decide(&mut self, outcome: Result<(), Error>) {
        self.outcome.send_modify(|it| {
            it.get_or_insert(outcome);
        });
    }

    pub(crate) fn outcome(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let mut outcome = self.outcome.subscribe();
        async move {
            let decided = outcome.wait_for(Option::is_some).await;
            decided.ok().and_then(|it| it.clone()).unwrap_or(Ok(()))
        }
    }
}

fn yield_if(condition: bool, cx: &Context<'_>) -> Poll<()> {
    if condition {
        cx.waker().wake_by_ref();
        return Poll::Pending;
    }
    Poll::Ready(())
}

//! Decides when a replica holds a connection to its database.
//!
//! If every follower kept one, a large service would use up `max_connections` and lock the application out. But a replica that may
//! have to take over must not spend its failover on connecting.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use super::open::as_opened;
use crate::register::{Opened, Register};
use crate::runtime::clock::{Alarm, now};

/// A connection stays open for so long after its last use, because operations come in bursts. It is longer than a heartbeat interval.
const LINGER: Duration = Duration::from_secs(1);

pub(super) struct IdlePolicy {
    register: Arc<Opened>,
    state: State,
    /// The operation that only serves to open the connection.
    opening: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    alarm: Alarm,
}

enum State {
    InUse,
    UnusedSince(Instant),
    Closed,
}

impl IdlePolicy {
    /// `None`: this register keeps no connection open.
    pub(super) fn new<R: Register>(register: &Arc<R>) -> Option<Self> {
        as_opened(&**register).filter(|it| it.keeps_connection())?;
        let register: Arc<dyn std::any::Any + Send + Sync> = register.clone();
        Some(Self {
            register: register.downcast().ok()?,
            state: State::InUse,
            opening: None,
            alarm: Alarm::default(),
        })
    }

    /// This replica is a standby, or the leader has named it as its successor.
    pub(super) fn prepare(&mut self) {
        if matches!(
            std::mem::replace(&mut self.state, State::InUse),
            State::Closed
        ) {
            let register = Arc::clone(&self.register);
            // After a failure, the next real operation connects, and reports what is wrong.
            self.opening = Some(Box::pin(async move { drop(register.read().await) }));
        }
    }

    /// `must_keep`: this replica is the leader or a standby. `is_busy`: an operation is running.
    pub(super) fn poll(&mut self, must_keep: bool, is_busy: bool, cx: &mut Context<'_>) {
        if is_busy {
            self.state = State::InUse;
        } else if must_keep {
            self.prepare();
        }
        self.opening.take_if(|it| it.as_mut().poll(cx).is_ready());
        if must_keep || is_busy || self.opening.is_some() {
            return;
        }
        if matches!(self.state, State::InUse) {
            self.state = State::UnusedSince(now());
        }
        if let State::UnusedSince(since) = self.state
            && self.alarm.poll(since + LINGER, cx).is_ready()
        {
            self.register.close_idle_connections();
            self.state = State::Closed;
        }
    }
}

//! The work of one poll: taking requests, driving the store, feeding the state machine, and answering the clients.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Instant;

#[cfg(feature = "codec")]
use tokio::sync::oneshot;

use super::{Raft, relaying};
use crate::diagnostics::store_watch::Awaited;
use crate::raft::error::ClientError;
use crate::raft::feed::FeedError;
use crate::raft::store::{LogStore, LogStoreError};
use crate::types::id::Id;

impl<S: LogStore<I>, I: Id> Raft<S, I> {
    /// Refuses a state machine that has applied entries of another log. It would get no entry up to the index that it names, and then
    /// apply the rest to the wrong state.
    fn check_state_machine(&mut self) {
        let Some(applied) = self.unproven else {
            return;
        };
        let Some(is_foreign) = self.core.is_behind(applied) else {
            return;
        };
        self.unproven = None;
        if is_foreign {
            let error = ClientError::<I>::AheadOfLog { applied };
            tracing::error!(node = ?self.core.election().node_id(), "{error}");
            self.feeder = None;
            self.pending.foreign_state = Some(applied);
        }
    }

    /// Tells the election if this node has become able or unable to do a leader's work.
    fn update_fitness(&mut self, now: Instant, are_jobs_fit: bool) {
        let can_apply =
            !self.watchdog.hangs() && self.pending.foreign_state.is_none() && self.may_serve();
        if let Some(command) = self.fitness.update(can_apply && are_jobs_fit) {
            // Only a stopped node returns an error, and it does not lead.
            let _ = self.core.command(now, command);
        }
    }

    /// Ends the node if this resolves: then nobody applies its log any more. Also makes the leader's jobs wait until the state
    /// machine has applied the entries of all earlier terms. Call it after [`applied`](Self::applied), which undoes both.
    #[cfg(feature = "codec")]
    pub(crate) fn watch_state_machine(&mut self, failed: oneshot::Receiver<String>) {
        self.state_machine = Some(failed);
        self.pending.ready_term = Some(0);
        self.port.set_ready_term(0);
    }

    /// Returns whether the log is no longer applied.
    fn has_failed_state_machine(&mut self, cx: &mut Context<'_>) -> bool {
        let failed = self.state_machine.as_mut();
        let Some(Poll::Ready(failed)) = failed.map(|failed| Pin::new(failed).poll(cx)) else {
            return false;
        };
        self.state_machine = None;
        if failed.is_ok() {
            self.exclude_failed_command(cx);
        }
        self.fail_state_machine(failed.unwrap_or_else(|_| "it panicked or was dropped".to_owned()));
        true
    }

    pub(super) fn fail_state_machine(&mut self, reason: String) {
        let error = LogStoreError::NotApplied(reason.into());
        tracing::error!(node = ?self.core.election().node_id(), "{error}");
        self.has_ended = true;
        self.error = Some(error);
    }

    fn accept_requests(&mut self, now: Instant, cx: &mut Context<'_>) {
        let must_wait = self.links.agreement.is_some() && {
            let progress = (self.applied.get(), self.is_replay_checked());
            let node = (&mut self.core, &mut self.links);
            (self.client.rules).exchange(now, node, progress, self.feeder.as_mut())
        };
        self.follow_verdict();
        self.relay_writes(now, must_wait, cx);
        if must_wait {
            return;
        }
        self.pending.retry(&mut self.core, now);
        while self.pending.has_room() {
            let Poll::Ready((request, permit)) = self.requests.poll_recv(cx) else {
                return;
            };
            let request = match self.relaying {
                Some(_) => relaying::refuse_proposal(request),
                None => Some(request),
            };
            if let Some(request) = request {
                self.pending.accept(&mut self.core, now, (request, permit));
            }
        }
    }

    /// Writes everything new to the store, and flushes it.
    fn drive_store(&mut self, now: Instant, cx: &mut Context<'_>) -> Result<(), LogStoreError> {
        loop {
            self.core.write_to(&mut self.store);
            if self.flusher.is_due(now, self.core.wants_flush()) {
                self.core.begin_flush(now);
                self.flusher.begin(now);
            }
            if !self.flusher.is_running() {
                break;
            }
            match self.store.poll_flush(cx) {
                Poll::Pending => {
                    let (awaited, state) = (self.awaited(), self.core.state());
                    self.store_watch.begin(now, awaited, state);
                    self.store_watch.check(now, awaited, state);
                    if let Some(delay) = self.store_watch.delay()
                        && awaited == Awaited::Vote
                    {
                        self.core.note_store_wait(now, delay);
                    }
                    break;
                }
                Poll::Ready(Ok(())) => {
                    if self.store_watch.is_timing() {
                        self.store_watch.end(now, self.awaited(), self.core.state());
                    } else {
                        self.store_watch.cancel();
                    }
                    self.flusher.succeed();
                    if let Some(failures) = self.flusher.failures.end() {
                        // Logged as a warning, so that every log that shows the error also shows the recovery.
                        tracing::warn!(node = ?self.core.election().node_id(), failures, "the log store has recovered");
                    }
                    self.core.flushed_at(now);
                    self.check_room(now);
                }
                Poll::Ready(Err(error)) => {
                    self.store_watch.cancel();
                    self.core.flush_failed(now);
                    self.flusher.fail(now + self.core.leadership_timeout());
                    return Err(error);
                }
            }
            self.pending.retry(&mut self.core, now);
        }
        self.core.read_from(&mut self.store, cx)
    }

    fn awaited(&self) -> Awaited {
        match self.core.is_saved() {
            true => Awaited::Log,
            false => Awaited::Vote,
        }
    }

    /// Asks for snapshots while the disk is nearly full. Only a snapshot frees the room of data that clients have deleted.
    fn check_room(&mut self, now: Instant) {
        let room = self.store.room_left();
        self.core.set_room_left(room);
        match room {
            Some(free) if self.flusher.low_space.record(now) => {
                tracing::warn!(node = ?self.node_id(), free, "the disk is nearly full: enlarge the volume, or shrink the state with commands, but delete no file of the log");
            }
            None if self.flusher.low_space.end().is_some() => {
                tracing::warn!(node = ?self.node_id(), "the disk has enough free space again");
            }
            _ => {}
        }
        let interval = self.core.leadership_timeout();
        if room.is_some() && self.flusher.try_request_snapshot(now, interval) {
            self.client.wants_snapshot.store(true, Ordering::Relaxed);
        }
    }

    /// Sends committed entries to the state machine.
    fn feed(&mut self, cx: &mut Context<'_>) -> Result<(), LogStoreError> {
        // The store has one read at a time, and followers go first.
        let may_read = !self.core.is_reading();
        let Some(feeder) = &mut self.feeder else {
            return Ok(());
        };
        match feeder.poll(&self.core, &mut self.store, may_read, cx) {
            Poll::Ready(Err(FeedError::Store(error))) => Err(error),
            Poll::Ready(_) => {
                self.feeder = None;
                Ok(())
            }
            Poll::Pending => Ok(()),
        }
    }

    /// Does everything that is possible now, except for the output.
    pub(super) fn work(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.has_failed_state_machine(cx) {
            return;
        }
        let wants = self.port.poll(self.core.state(), self.sink.is_open());
        if let Some(why) = wants.end_lease {
            self.core.end_lease(now, why);
        }
        if self.core.poll_timeout().is_some_and(|at| at <= now) {
            self.core.handle_timeout(now);
        }
        self.end_drain_if_idle(now);
        self.check_state_machine();
        if self.watchdog.watch(now, &mut self.core, &self.applied) {
            let is_writing = self.flusher.unflushed_since().is_some();
            self.stuck.check(now, &mut self.core, is_writing);
        }
        self.update_fitness(now, wants.is_fit);
        self.accept_requests(now, cx);
        let had_room = self.pending.has_room();
        let result = self.drive_store(now, cx);
        self.report_replay();
        let result = result.and_then(|()| self.feed(cx));
        self.core.announce_commit();
        self.applied.poll_wakes(cx);
        self.pending.answer(&mut self.core, &self.applied);
        self.relay_reads(now, cx);
        let is_unready = self.relaying.as_ref().is_some_and(|it| {
            !it.relay.has_caught_up()
                || self
                    .links
                    .agreement
                    .iter()
                    .any(|it| !it.standing().is_confirmed())
        });
        (self.core).set_condition(is_unready || self.watchdog.is_behind(), wants.dead_jobs);
        let ready_term = match self.is_refusing() || !self.may_serve() || self.has_drained() {
            true => 0,
            false => self.pending.ready_term.unwrap_or(u64::MAX),
        };
        self.port.set_ready_term(ready_term);
        if !had_room && self.pending.has_room() {
            // Requests may still wait in the channel. It was not polled until `Pending`, so it will not wake this task.
            cx.waker().wake_by_ref();
        }
        self.port.update(self.core.state());
        self.watch_drain();
        if let Err(error) = result {
            if self.only_saves() {
                self.has_ended = true;
                return self.warn_unsaved(&error);
            }
            let is_fatal = !error.is_recoverable();
            // A full disk fails again and again, so only some failures are logged. The log file may be on the same disk.
            let failures = self.flusher.failures.record_repeat(now);
            if failures.is_some() || is_fatal {
                tracing::error!(
                    node = ?self.core.election().node_id(), %error, failures,
                    "the log store has failed"
                );
            }
            self.has_ended |= is_fatal;
            self.error = Some(error);
        }
    }
}

//! The part of a node that drives its [`Relay`], and delays a stop until the relay has answered the requests that it has accepted.

#![cfg_attr(
    not(feature = "replicated"),
    expect(dead_code, reason = "only `Replicated` has a relay")
)]

use std::task::Context;
use std::time::Instant;

use super::Raft;
use super::last_save::LastSave;
use super::oversight::Oversight;
use super::replay::Replay;
use crate::agreement::{Agreement, Release};
use crate::raft::client::ClientRequest;
use crate::raft::message::RaftMessage;
use crate::raft::relay::{Decode, Relay, RelayPorts};
use crate::raft::session::SessionError;
use crate::raft::store::{LogStore, SavedCommit};
use crate::runtime::clock::{now, seed};
use crate::types::id::Id;
use crate::types::message::{Command, MessageKind};

const RESTORED_ALONE: &str = "this node was restored from a backup, but its peers belong to a running cluster: stop all nodes, \
    move their logs aside and restore each of them, or move this node's log aside so that the node joins that cluster";

#[derive(Debug)]
pub(super) struct Relaying<I> {
    pub(super) relay: Relay<I>,
    pub(super) oversight: Oversight<I>,
    pub(super) replay: Option<Replay>,
    pub(super) last_save: Option<LastSave>,
    /// The last entry that the state machine applied before it failed.
    pub(super) before_failure: Option<SavedCommit>,
    /// The node was told to stop, and the election does not know it yet.
    is_stop_deferred: bool,
    /// That stop has begun with a drain, so the job gets no second one.
    has_begun_drain: bool,
    /// A new cluster holds proposals back until its members have agreed on the rules.
    is_holding: bool,
    /// The node has a state but no cluster yet.
    is_restored: bool,
}

/// Refuses a client's proposal, because the state machine could not decode it. Returns any other request.
pub(super) fn refuse_proposal<I>(request: ClientRequest<I>) -> Option<ClientRequest<I>> {
    match request {
        ClientRequest::Bulk(proposal) => refuse_proposal(*proposal),
        ClientRequest::Propose { reply, .. } => {
            let problem =
                "this node replicates a typed state: write through its `ReplicatedHandle`";
            // The client may have given up.
            let _ = reply.send(Err(SessionError::Invalid(problem.to_owned()).into()));
            None
        }
        other => Some(other),
    }
}

impl<S: LogStore<I>, I: Id> Raft<S, I> {
    /// Gives this node a relay, which replaces any earlier one.
    pub(crate) fn start_relay(&mut self, release: Release, decode: Decode) -> RelayPorts {
        let (relay, ports) = Relay::new(seed(), now(), &self.core, decode);
        let agreement = Agreement::typed(now(), &self.core.cluster(), release);
        self.links.agreement = Some(Box::new(agreement));
        let is_founded = self.state().hard_state().membership().is_founded();
        self.relaying = Some(Box::new(Relaying {
            relay,
            oversight: Oversight::new(),
            replay: None,
            last_save: None,
            before_failure: None,
            is_stop_deferred: false,
            has_begun_drain: false,
            is_holding: false,
            is_restored: !is_founded && self.core.snapshot().is_some(),
        }));
        ports
    }

    /// The index up to which the relay's state machine has applied the log.
    pub(crate) fn relay_applied(&self) -> u64 {
        self.relaying.as_ref().map_or(0, |it| it.relay.applied())
    }

    /// Returns whether the relay has consumed the message.
    pub(super) fn relay_message(
        &mut self,
        now: Instant,
        from: &I,
        message: &RaftMessage<I>,
    ) -> bool {
        if self.relaying.is_none() {
            return false;
        }
        if self.is_from_other_backup(from, message) || !self.screen(from, message) {
            return true;
        }
        let relaying = self.relaying.as_mut().filter(|it| !it.is_holding);
        relaying.is_some_and(|it| it.relay.receive(now, &mut self.core, from, message))
    }

    /// Ends a restored node if another founder has restored another backup. The later one would otherwise win the election, and
    /// replace the state of all others. A founding needs every vote, so it cannot happen without this node.
    #[inline]
    fn is_from_other_backup(&mut self, from: &I, message: &RaftMessage<I>) -> bool {
        if self.relaying.as_ref().is_some_and(|it| it.is_restored)
            && let (RaftMessage::Election(message), Some(own)) = (message, self.core.snapshot())
            && let MessageKind::PreVoteRequest { position, .. }
            | MessageKind::VoteRequest { position, .. } = message.kind
            && message.cluster_id == 0
            && position.index > 0
            && position != own.position
            && self.state().voters().contains(from)
        {
            let [own, theirs] = [own.position, position]
                .map(|it| format!("index {} in term {}", it.index, it.term));
            self.fail_state_machine(format!(
                "this node was restored from the backup with {own}, but {from:?} from the one with {theirs}, so they found no \
                 cluster. `streamraft backup --inspect` shows the index and the date of each file. Keep both files, and choose one: \
                 stop all nodes, move their logs aside, and restore that file on each of them"
            ));
            return true;
        }
        false
    }

    /// Ends a restored node that is about to join a cluster which it has not founded. It would otherwise keep the restored state, and
    /// apply that cluster's later entries to it. The node ends before it saves the membership, so a restart changes nothing.
    pub(super) fn check_restored(&mut self) {
        let Some(relaying) = self.relaying.as_mut().filter(|it| it.is_restored) else {
            return;
        };
        let hard_state = self.core.state().hard_state();
        if hard_state.membership().is_founded() {
            relaying.is_restored = false;
            let me = self.core.election().node_id();
            if !hard_state.membership().has_vote(me, hard_state.disk()) {
                self.fail_state_machine(RESTORED_ALONE.to_owned());
            }
        }
    }

    pub(super) fn relay_writes(&mut self, now: Instant, must_wait: bool, cx: &mut Context<'_>) {
        if let (Some(relaying), Some(agreement)) = (&mut self.relaying, &mut self.links.agreement) {
            relaying.is_holding = must_wait || relaying.oversight.holds_requests;
            relaying
                .relay
                .poll_reports(now, (&mut self.core, &mut agreement.history), cx);
            relaying.relay.poll_agreement(&self.core, agreement, cx);
            if !relaying.is_holding {
                (relaying.relay).note_transfers(self.links.flow.transfers(&self.core));
                (relaying.relay).poll_requests(now, &mut self.core, agreement, cx);
            }
        }
    }

    /// Answers reads, and carries out a stop that has waited for the relay.
    pub(super) fn relay_reads(&mut self, now: Instant, cx: &mut Context<'_>) {
        let (Some(relaying), Some(agreement)) = (&mut self.relaying, &mut self.links.agreement)
        else {
            return;
        };
        if let Err(reason) = relaying
            .relay
            .poll_reads(now, &mut self.core, relaying.is_holding, cx)
        {
            return self.fail_state_machine(reason.to_owned());
        }
        let (applied, is_holding) = (self.applied.get(), relaying.is_holding);
        let unflushed_since = self.flusher.unflushed_since();
        (relaying.relay).record_activity(now, &self.core, applied, is_holding, unflushed_since);
        relaying.relay.update_clearance(now, &self.core, agreement);
        relaying.relay.end_requests_if_removed(&self.core, cx);
        if relaying.is_stop_deferred
            && !self.core.election().drains_before_stop()
            && relaying.relay.close(now, &mut self.core)
        {
            relaying.is_stop_deferred = false;
            agreement.close();
            // A node that was elected again would wait for the same job once more, and a second stop skips that.
            for _ in 0..=u8::from(relaying.has_begun_drain) {
                // Only a stopped node returns an error.
                let _ = self.core.command(now, Command::Stop);
            }
            self.alarm.wake();
        }
        if !self.sink.is_open() {
            self.end_drain_if_idle(now);
        }
        self.save_commit_if_due(now);
    }

    /// Returns whether a stop must wait for the relay. A job that may drain keeps the relay open, because it may still write.
    pub(super) fn defers_stop(&mut self, now: Instant) -> bool {
        let is_working = self.is_working();
        let Some(relaying) = &mut self.relaying else {
            return false;
        };
        if let Some(last_save) = relaying.last_save.as_mut().filter(|_| !self.sink.is_open()) {
            last_save.is_skipped = true;
        }
        if std::mem::take(&mut relaying.is_stop_deferred) {
            // This is the second stop, which waits for nothing. The election must see both.
            let _ = self.core.command(now, Command::Stop);
            return false;
        }
        if self.sink.is_open() {
            relaying.has_begun_drain = is_working && self.core.drain_before_stop(now);
            relaying.is_stop_deferred =
                relaying.has_begun_drain || !relaying.relay.close(now, &mut self.core);
        }
        relaying.is_stop_deferred
    }

    /// When a deferred stop no longer waits for the relay.
    pub(super) fn stop_deadline(&self) -> Option<Instant> {
        let relaying = self.relaying.as_ref().filter(|it| it.is_stop_deferred)?;
        relaying.relay.closes_at()
    }

    /// Whether a stopping node's drain is over. If it is elected again to answer its last requests, it must not restart its job.
    pub(super) fn has_drained(&self) -> bool {
        self.relaying.as_ref().is_some_and(|it| it.has_begun_drain)
            && !self.core.election().drains_before_stop()
    }

    /// Returns whether a leader whose job has finished must still wait for the relay before it stops.
    pub(super) fn relay_delays_drain(&mut self, now: Instant) -> bool {
        let relaying = self.relaying.as_mut().filter(|_| !self.sink.is_open());
        relaying.is_some_and(|it| !it.relay.close(now, &mut self.core))
    }

    /// Releases the relay's callers when the node has ended.
    pub(super) fn end_relay(&mut self) {
        let count = self.relaying.take().map_or(0, |it| it.relay.open_writes());
        if count > 0 {
            tracing::warn!(
                node = ?self.node_id(), count,
                "this node has stopped before it could answer all writes: their callers get an error"
            );
        }
    }
}

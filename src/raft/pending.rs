//! The requests of clients that the node has not answered yet.

use std::collections::VecDeque;
use std::time::Instant;

use tokio::sync::oneshot::Sender;

use super::applied_index::AppliedIndex;
use super::bulk::BulkQueue;
use super::client::{Admitted, ClientRequest};
use super::compaction::Compaction;
use super::error::{ClientError, CompactError};
use super::replication::{ReadIndex, Replication};
use super::store::Snapshot;
use crate::runtime::request_queue::Permit;
use crate::types::id::Id;
use crate::types::message::LogPosition;

/// How many reads can be pending.
const MAX_READS: usize = 1_024;

type ReplySender<I> = Sender<Result<u64, ClientError<I>>>;

/// The pending requests. Each queue is in order of arrival.
///
/// A request waits until its outcome is known, and then until the state machine has applied it. The permits of the
/// clients bound the proposals, and [`MAX_READS`] bounds the reads.
#[derive(Debug)]
pub(super) struct PendingRequests<I> {
    proposals: VecDeque<PendingProposal<I>>,
    committed: VecDeque<PendingProposal<I>>,
    reads: VecDeque<(ReadIndex, ReplySender<I>)>,
    /// Reads that may be answered when this index is applied.
    confirmed: VecDeque<(u64, ReplySender<I>)>,
    /// A proposal that waits for room in the log, or a request that waits for the end of a leadership transfer.
    blocked: Option<Admitted<I>>,
    bulk: BulkQueue<I>,
    compaction: Option<(Compaction, Sender<Result<(), CompactError>>)>,
    /// A single node has asked for the snapshot of its stop. Any other snapshot keeps its pauses, in which a stopped node can store
    /// its digest and exit.
    pub(super) awaits_last_snapshot: bool,
    /// The last entry that the state machine has applied, if its state comes from another log.
    pub(super) foreign_state: Option<u64>,
    /// The first entry of this leader's term, while its jobs wait for the state machine to apply that entry.
    term_start: Option<LogPosition>,
    /// The last term whose first entry the state machine has applied while this node was the leader. `None` if jobs do not wait.
    pub(super) ready_term: Option<u64>,
}

#[derive(Debug)]
struct PendingProposal<I> {
    term: u64,
    index: u64,
    /// Released when the entry is applied, even if its client has gone.
    _permit: Permit<ClientRequest<I>>,
    reply: ReplySender<I>,
}

/// Responds to a client. If the client has gone, the response is dropped.
fn respond<T>(reply: Sender<T>, response: T) {
    let _ = reply.send(response);
}

/// Refuses a request because the state machine has applied entries up to `applied` of another log.
fn refuse<I: Id>(core: &Replication<I>, request: ClientRequest<I>, applied: u64) {
    match request {
        ClientRequest::Propose { reply, .. } | ClientRequest::Read(reply) => {
            let error = match core.not_leader() {
                ClientError::NotLeader { leader: None } => ClientError::AheadOfLog { applied },
                // Another node may have the right state.
                redirect => redirect,
            };
            respond(reply, Err(error));
        }
        ClientRequest::Bulk(proposal) => refuse(core, *proposal, applied),
        ClientRequest::Compact { index, reply, .. } => {
            let installed = core.snapshot().map_or(0, |it| it.position.index);
            let commit = core.commit().min(applied.saturating_sub(1));
            let error = CompactError::Position {
                index,
                installed,
                commit,
            };
            respond(reply, Err(error));
        }
    }
}

impl<I: Id> PendingRequests<I> {
    pub(super) fn new() -> Self {
        Self {
            proposals: VecDeque::new(),
            committed: VecDeque::new(),
            reads: VecDeque::new(),
            confirmed: VecDeque::new(),
            blocked: None,
            bulk: BulkQueue::new(),
            compaction: None,
            awaits_last_snapshot: false,
            foreign_state: None,
            term_start: None,
            ready_term: None,
        }
    }

    /// Whether another request can be accepted.
    pub(super) fn has_room(&self) -> bool {
        self.blocked.is_none() && self.reads.len() + self.confirmed.len() < MAX_READS
    }

    pub(super) fn accept(
        &mut self,
        core: &mut Replication<I>,
        now: Instant,
        (request, permit): Admitted<I>,
    ) {
        // A successor that is stopped stays one, and must still store its last snapshot.
        if core.election().is_taking_over() && !matches!(request, ClientRequest::Compact { .. }) {
            self.blocked = Some((request, permit));
            return;
        }
        if let Some(applied) = self.foreign_state {
            return refuse(core, request, applied);
        }
        match request {
            ClientRequest::Propose { data, reply } => match core.propose(&data) {
                Ok(index) => {
                    self.proposals.push_back(PendingProposal {
                        term: core.state().term(),
                        index,
                        _permit: permit,
                        reply,
                    });
                }
                Err(ClientError::Busy | ClientError::Transferring { .. }) => {
                    self.blocked = Some((ClientRequest::Propose { data, reply }, permit));
                }
                Err(error) => respond(reply, Err(error)),
            },
            ClientRequest::Bulk(proposal) => {
                self.bulk.push(now, (*proposal, permit));
                self.admit_bulk(core, now);
            }
            ClientRequest::Read(reply) => match core.read(now) {
                Ok(read) => self.reads.push_back((read, reply)),
                Err(error) => respond(reply, Err(error)),
            },
            ClientRequest::Compact { reply, .. } if self.compaction.is_some() => {
                respond(reply, Err(CompactError::Busy));
            }
            ClientRequest::Compact {
                index,
                data,
                checksum,
                reply,
            } => {
                let term = core.term_at(index).unwrap_or_default();
                let position = LogPosition::new(term, index);
                let snapshot = Snapshot::new(position, data.len() as u64, checksum);
                let compaction = Compaction::new(snapshot, data, core.written_bytes(), now);
                self.compaction = Some((compaction, reply));
                self.write_snapshot(core, now);
            }
        }
    }

    /// Retries what had to wait for the log, the disk or an election.
    pub(super) fn retry(&mut self, core: &mut Replication<I>, now: Instant) {
        let oldest = self.reads.front();
        if oldest.is_some_and(|(read, _)| read.term != core.state().term()) {
            self.renew_reads(core, now);
        }
        if let Some(request) = self.blocked.take() {
            self.accept(core, now, request);
        }
        if !self.bulk.is_idle() {
            self.admit_bulk(core, now);
        }
        self.write_snapshot(core, now);
    }

    fn admit_bulk(&mut self, core: &mut Replication<I>, now: Instant) {
        let oldest = self.proposals.front();
        if oldest.is_some_and(|proposal| proposal.reply.is_closed()) {
            self.bulk.on_abandoned(now);
        }
        while self.blocked.is_none()
            && let Some(proposal) = self.bulk.pop(core, now)
        {
            self.accept(core, now, proposal);
        }
    }

    /// A leader that was elected again must confirm its reads in the new term.
    // Inlined, the setup of this loop runs in every poll, which shows in the instructions of a proposal.
    #[cold]
    #[inline(never)]
    fn renew_reads(&mut self, core: &mut Replication<I>, now: Instant) {
        let term = core.state().term();
        for (read, _) in &mut self.reads {
            if read.term == term {
                return;
            }
            if let Ok(renewed) = core.read(now) {
                *read = renewed;
            }
        }
    }

    /// When to write the next part of a snapshot.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.compaction.as_ref()?.0.resume
    }

    fn write_snapshot(&mut self, core: &mut Replication<I>, now: Instant) {
        if let Some((compaction, _)) = &mut self.compaction
            && let Some(result) = compaction.advance(core, now, self.awaits_last_snapshot)
            && let Some((_, reply)) = self.compaction.take()
        {
            respond(reply, result);
        }
    }

    /// Answers all requests whose outcome is known and applied.
    pub(super) fn answer(&mut self, core: &mut Replication<I>, applied: &AppliedIndex) {
        self.resolve_proposals(core);
        self.resolve_reads(core);
        let is_awaited = |start: &LogPosition| self.ready_term.is_some_and(|it| it < start.term);
        self.term_start = core.term_start().filter(is_awaited);
        while let Some(awaited) = self.next_awaited_index() {
            let index = applied.get();
            if awaited > index && !applied.await_index(awaited) {
                return;
            }
            self.answer_applied(index, applied.is_dropped());
        }
    }

    fn next_awaited_index(&self) -> Option<u64> {
        let proposal = self.committed.front().map(|entry| entry.index);
        let read = self.confirmed.front().map(|(index, _)| *index);
        let jobs = self.term_start.map(|start| start.index);
        proposal.into_iter().chain(read).chain(jobs).min()
    }

    fn answer_applied(&mut self, applied: u64, is_dropped: bool) {
        if let Some(start) = self.term_start.take_if(|start| start.index <= applied)
            && !is_dropped
        {
            self.ready_term = Some(start.term);
        }
        let is_applied = |entry: &PendingProposal<I>| entry.index <= applied;
        while self.committed.front().is_some_and(is_applied)
            && let Some(entry) = self.committed.pop_front()
        {
            respond(entry.reply, Ok(entry.index));
        }
        let is_applied = |(index, _): &(u64, ReplySender<I>)| *index <= applied;
        while self.confirmed.front().is_some_and(is_applied)
            && let Some((index, reply)) = self.confirmed.pop_front()
        {
            // The state machine may lack entries that were committed before the read.
            let read = if is_dropped {
                Err(ClientError::NotApplied)
            } else {
                Ok(index)
            };
            respond(reply, read);
        }
    }

    /// Finds out which proposals are committed, and which ones have an unknown outcome.
    fn resolve_proposals(&mut self, core: &Replication<I>) {
        let (term, commit) = (core.state().term(), core.commit());
        let leads = core.state().leader() == Some(core.election().node_id());
        // A leader that is elected again commits the entries of its earlier terms, too.
        let will_commit = leads || core.election().is_taking_over();
        while let Some(first) = self.proposals.front() {
            let index = first.index;
            // Another leader may have replaced this entry.
            let is_in_log = leads && first.term == term || core.term_at(index) == Some(first.term);
            let is_committed = is_in_log && index <= commit;
            if is_in_log && will_commit && !is_committed {
                break;
            }
            let Some(entry) = self.proposals.pop_front() else {
                break;
            };
            if is_committed {
                self.committed.push_back(entry);
            } else {
                let leader = core.state().leader().cloned();
                respond(entry.reply, Err(ClientError::Unknown { leader }));
            }
        }
    }

    /// Finds out which reads are confirmed. Reads are confirmed in order.
    fn resolve_reads(&mut self, core: &mut Replication<I>) {
        while let Some((read, _)) = self.reads.front() {
            if core.election().is_taking_over() {
                return;
            }
            let index = read.index;
            let confirmed = core.confirm_read(read);
            if matches!(confirmed, Ok(false)) {
                return;
            }
            let Some((_, reply)) = self.reads.pop_front() else {
                return;
            };
            match confirmed {
                Ok(_) => self.confirmed.push_back((index, reply)),
                Err(error) => respond(reply, Err(error)),
            }
        }
    }

    /// Drops all requests when the node has ended.
    pub(super) fn clear(&mut self) {
        *self = Self::new();
    }
}

impl<I> Drop for PendingRequests<I> {
    /// A committed entry stays committed, even if this node never applies it. A read needs the state, so it fails.
    fn drop(&mut self) {
        for entry in self.committed.drain(..) {
            respond(entry.reply, Ok(entry.index));
        }
    }
}

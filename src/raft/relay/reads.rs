//! Linearizable reads on any node (thesis 6.4): the node asks the leader for its read index, and waits until it has applied that index.
//!
//! A node also reads without a caller, to find out how fresh its state is. The commit index in the leader's messages would not show
//! that, because on a slow link it is as late as the entries.

use std::task::Context;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::activity::Lag;
use super::{Attempt, FORKED, MAX_QUEUED, Outbox, ReadRequest, remote_leader};
use crate::raft::message::{Forward, RaftMessage, ReadIndexResponse};
use crate::raft::replication::{ReadIndex, Replication};
use crate::runtime::request_queue::Receiver;
use crate::types::id::Id;

/// How many rounds can wait for the leader or for the state machine. Further reads queue up, and then share a round. Rounds
/// without a caller take at most half of them.
const MAX_ROUNDS: usize = 8;

/// The longest time between two rounds, as far as the node is polled.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The reads that were queued when one request for the read index was made. A later read must not join them, because the leader may
/// already have chosen the index.
#[derive(Debug)]
struct Round {
    id: u64,
    began: Instant,
    callers: Vec<ReadRequest>,
    /// This node's commit index when the round began. No leader of the same log can name a lower read index.
    min_index: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Waits for a leader, or for its response.
    Asking(Option<Attempt>),
    /// This node leads, and waits for a quorum to confirm that.
    Confirming(ReadIndex),
    /// Waits for the state machine to apply this index.
    Confirmed(u64),
}

#[derive(Debug)]
pub(super) struct Reads<I> {
    queue: Receiver<ReadRequest>,
    rounds: Vec<Round>,
    /// Starts at a random number, so that a late response to an earlier process of this node matches no round.
    last_id: u64,
    /// On the leader: the rounds of other nodes that wait for a quorum. At most [`MAX_QUEUED`].
    remote: Vec<(I, u64, ReadIndex)>,
    is_caught_up: watch::Sender<bool>,
    /// When the last round began.
    last_began: Option<Instant>,
    /// The state includes everything that was committed before this time.
    fresh_at: Option<Instant>,
}

impl<I: Id> Reads<I> {
    pub(super) fn new(
        queue: Receiver<ReadRequest>,
        is_caught_up: watch::Sender<bool>,
        seed: u64,
    ) -> Self {
        Self {
            queue,
            rounds: Vec::new(),
            last_id: seed,
            remote: Vec::new(),
            is_caught_up,
            last_began: None,
            fresh_at: None,
        }
    }

    /// Another node asks for the read index. Without a response, it asks again.
    pub(super) fn on_request(&mut self, now: Instant, log: &mut Replication<I>, from: &I, id: u64) {
        if self.remote.len() < MAX_QUEUED
            && let Ok(read) = log.read(now)
        {
            self.remote.push((from.clone(), id, read));
        }
    }

    /// The leader has chosen the index after all earlier rounds had begun, so it answers those too.
    pub(super) fn on_response(&mut self, id: u64, index: u64) {
        let newest_first = self.rounds.iter_mut().rev();
        for round in newest_first.skip_while(|round| round.id != id) {
            if let Stage::Asking(_) = round.stage {
                round.stage = Stage::Confirmed(index);
            }
        }
    }

    pub(super) fn poll(
        &mut self,
        now: Instant,
        log: &mut Replication<I>,
        applied: u64,
        outbox: &mut Outbox<I>,
        cx: &mut Context<'_>,
    ) -> Result<(), &'static str> {
        self.respond(log, outbox);
        let was_full = !self.has_room();
        if !was_full {
            self.begin_round(now, log, cx);
        }
        for round in &mut self.rounds {
            round.advance(now, log);

            if matches!(round.stage, Stage::Confirmed(index) if index < round.min_index) {
                // With the new membership on its disk, this node can never elect a leader together with other old members.
                return if log.is_saved() { Err(FORKED) } else { Ok(()) };
            }
        }
        if let Some(newest) = self.rounds.last_mut() {
            newest.ask_leader(now, log, outbox);
        }
        let is_done =
            |it: &mut Round| matches!(it.stage, Stage::Confirmed(index) if index <= applied);
        for round in self.rounds.extract_if(.., is_done) {
            if self.fresh_at.is_none() {
                self.is_caught_up.send_replace(true);
            }
            self.fresh_at = self.fresh_at.max(Some(round.began));
            for caller in round.callers {
                // The caller may have given up.
                let _ = caller.send(());
            }
        }
        if was_full && self.has_room() {
            // The queue was not polled, so it will not wake this task.
            cx.waker().wake_by_ref();
        }
        Ok(())
    }

    pub(super) fn has_room(&self) -> bool {
        self.rounds.len() < MAX_ROUNDS
    }

    /// How far this node may be behind. `None`: all rounds have completed.
    pub(super) fn lag(&self) -> Option<Lag> {
        let oldest = self.rounds.first()?;
        let index = match oldest.stage {
            Stage::Confirmed(index) => Some(index),
            Stage::Asking(_) | Stage::Confirming(_) => None,
        };
        Some(Lag {
            fresh_at: self.fresh_at.unwrap_or(oldest.began),
            since: oldest.began,
            index,
        })
    }

    fn begin_round(&mut self, now: Instant, log: &Replication<I>, cx: &Context<'_>) {
        let mut callers = self.queue.take_admitted(cx);
        let is_due = self.last_began.is_none_or(|at| now >= at + PROBE_INTERVAL);
        if !callers.is_empty() || (is_due && self.rounds.len() < MAX_ROUNDS / 2) {
            // A round that no leader has been asked about joins the new one, so a node without a leader never runs out of rounds.
            let is_unsent = |it: &mut Round| matches!(it.stage, Stage::Asking(None));
            let waiting = self.rounds.pop_if(is_unsent).into_iter();
            callers.extend(
                waiting
                    .flat_map(|it| it.callers)
                    .filter(|it| !it.is_closed()),
            );
            self.last_began = Some(now);
            self.last_id = self.last_id.wrapping_add(1);
            self.rounds.push(Round {
                id: self.last_id,
                began: now,
                callers,
                min_index: log.commit(),
                stage: Stage::Asking(None),
            });
        }
    }

    /// Responds to the requests of other nodes that a quorum has confirmed.
    fn respond(&mut self, log: &mut Replication<I>, outbox: &mut Outbox<I>) {
        self.remote.retain(|(to, id, read)| {
            let confirmed = log.confirm_read(read);
            if confirmed == Ok(true) {
                let response = ReadIndexResponse::new(log.header(), *id, read.index);
                outbox.push_back((to.clone(), RaftMessage::ReadIndexResponse(response)));
            }
            confirmed == Ok(false)
        });
    }

    pub(super) fn has_caught_up(&self) -> bool {
        self.fresh_at.is_some()
    }

    /// Drops all reads that have a caller, and returns their number.
    pub(super) fn abandon(&mut self, cx: &Context<'_>) -> usize {
        let waiting = self.rounds.iter_mut().flat_map(|it| it.callers.drain(..));
        waiting.chain(self.queue.take_admitted(cx)).count()
    }

    pub(super) fn close(&mut self) {
        self.queue.close();
    }

    pub(super) fn is_idle(&self) -> bool {
        let mut callers = self.rounds.iter().flat_map(|round| &round.callers);
        self.queue.len() == 0 && callers.all(ReadRequest::is_closed)
    }
}

impl Round {
    fn ask_leader<I: Id>(&mut self, now: Instant, log: &Replication<I>, outbox: &mut Outbox<I>) {
        let term = log.state().term();
        if let Stage::Asking(attempt) = self.stage
            && let Some(leader) = remote_leader(log)
            && attempt.is_none_or(|it| it.term != term || now >= it.retry_at)
        {
            let request = Forward::new(log.header(), Vec::new(), Some(self.id));
            outbox.push_back((leader.clone(), RaftMessage::Forward(request)));
            self.stage = Stage::Asking(Some(Attempt::after(attempt, term, now)));
        }
    }

    /// Confirms the read on this node, if it leads.
    fn advance<I: Id>(&mut self, now: Instant, log: &mut Replication<I>) {
        if let Stage::Asking(_) = self.stage
            && let Ok(read) = log.read(now)
        {
            self.stage = Stage::Confirming(read);
        }
        if let Stage::Confirming(read) = self.stage {
            match log.confirm_read(&read) {
                Ok(true) => self.stage = Stage::Confirmed(read.index),
                Ok(false) => {}
                Err(_) => self.stage = Stage::Asking(None),
            }
        }
    }
}

//! How the simulator runs a node with a replicated log.

use std::iter;
use std::time::Instant;

use super::{LogInput, LogNode};
use crate::election::Election;
use crate::raft::{MemoryLog, RaftMessage, Write};
use crate::sim::invariant::{self, Invariant};
use crate::sim::protocol::{BoxError, Output, Protocol, first_word};
use crate::types::id::Id;
use crate::types::message::{Message, MsgRouter};
use crate::types::state::HardState;

type NextOutput<I> = Option<Output<I, RaftMessage<I>, Write<I>>>;

impl<I: Id> LogNode<I> {
    fn next_output(&mut self, now: Instant) -> Result<NextOutput<I>, BoxError> {
        loop {
            if let Some(write) = self.next_write()? {
                if matches!(write, Write::Save(_)) && self.saves_ahead {
                    return Ok(Some(Output::Save(write)));
                }
                self.writing += 1;
                return Ok(Some(Output::Append(write)));
            }
            if self.raft.wants_flush() && self.retry_at.is_none() {
                self.raft.begin_flush(now);
                self.flushing = self.writing;
                if self.flushing == 0 {
                    self.end_flush(now);
                }
            }
            self.raft.announce_commit();
            match self.raft.poll_output() {
                Some(MsgRouter::ToNode(to, message)) => {
                    return Ok(Some(Output::Send(to, message)));
                }
                Some(MsgRouter::ToSelf(_)) => {}
                None => {
                    let has_read = self.read_store()?;
                    self.apply()?;
                    self.answer_reads();
                    if !self.hand_over_snapshot() && !has_read {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Answers the reads whose entries have been applied, and drops the reads whose leadership is over.
    fn answer_reads(&mut self) {
        let applied = self.applied().index;
        let (raft, answered) = (&mut self.raft, &mut self.reads_answered);
        self.reads
            .retain(|(number, read)| match raft.confirm_read(read) {
                Ok(true) if read.index <= applied => {
                    answered.push((*number, read.index));
                    false
                }
                Ok(_) => true,
                Err(_) => false,
            });
    }
}

impl<I: Id> Protocol for LogNode<I> {
    type Id = I;
    type Message = RaftMessage<I>;
    type Input = LogInput<I>;
    type Write = Write<I>;
    type Saved = MemoryLog<I>;

    fn receive(&mut self, now: Instant, from: &I, message: RaftMessage<I>) {
        self.raft.receive(now, from, message);
        self.serve_clients(now);
    }

    fn ask(&mut self, now: Instant, input: LogInput<I>) -> bool {
        match input {
            LogInput::Command(command) => self.raft.command(now, command).is_ok(),
            LogInput::Propose(data) => self.raft.propose(&data).is_ok(),
            LogInput::ProposeMany(number, count) => self.propose_many(number, count),
            LogInput::Read => self.read(now),
            LogInput::Compact => {
                self.take_snapshot();
                true
            }
            LogInput::DiskSize(bytes) => {
                self.disk_size = bytes;
                true
            }
            LogInput::All(command, number) => {
                (self.disk_size, self.retry_at) = (u64::MAX, None);
                self.take_snapshot();
                let is_taken = self.raft.command(now, command).is_ok();
                self.read(now) & self.propose_many(number, 1) & is_taken
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.retry_at = self.retry_at.filter(|at| *at > now);
        self.raft.handle_timeout(now);
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let timeouts = [self.raft.poll_timeout(), self.retry_at];
        timeouts.into_iter().flatten().min()
    }

    fn poll_output(&mut self, now: Instant) -> NextOutput<I> {
        self.next_output(now).unwrap_or_else(|error| {
            self.broken = Some(error.to_string());
            None
        })
    }

    fn appended(&mut self, now: Instant) {
        self.writing = self.writing.saturating_sub(1);
        if self.flushing > 0 {
            self.flushing -= 1;
            if self.flushing == 0 {
                self.end_flush(now);
            }
        }
    }

    fn waits_for_disk(&self) -> bool {
        !self.raft.is_saved()
    }

    fn write(saved: &mut MemoryLog<I>, write: Write<I>) {
        write.apply_to(saved);
    }

    fn elections(&self) -> impl Iterator<Item = (u64, &Election<I>)> {
        iter::once((0, self.raft.election()))
    }

    fn hard_states(saved: &MemoryLog<I>) -> impl Iterator<Item = (u64, &HardState<I>)> {
        let hard_state = saved.hard_state().into_iter();
        hard_state.map(|hard_state| (0, hard_state))
    }

    fn messages(message: &RaftMessage<I>) -> impl Iterator<Item = (u64, &Message<I>)> {
        let election = match message {
            RaftMessage::Election(message) => Some(message),
            _ => None,
        };
        election.into_iter().map(|message| (0, message))
    }

    fn disconnected() -> Option<RaftMessage<I>> {
        Some(RaftMessage::Election(Message::disconnected(false)))
    }

    fn exited(&self) -> Option<RaftMessage<I>> {
        Some(RaftMessage::Election(Message::disconnected(true)))
    }

    fn size(message: &RaftMessage<I>) -> usize {
        match message {
            RaftMessage::Election(_) => 0,
            other => other.size(),
        }
    }

    fn label(message: &RaftMessage<I>) -> String {
        match message {
            RaftMessage::Election(message) => Election::label(message),
            RaftMessage::AppendEntries(append) => format!(
                "AppendEntries after {}.{}, {:?}, commit {}, round {}",
                append.previous.term,
                append.previous.index,
                append.entries,
                append.commit,
                append.header.round
            ),
            RaftMessage::AppendEntriesResponse(response) => format!(
                "AppendEntriesResponse {}, round {}, conflict {:?}",
                response.matched, response.header.round, response.conflict
            ),
            other => first_word(other),
        }
    }

    fn invariants() -> Vec<Box<dyn Invariant<Self>>> {
        invariant::of_logs()
    }
}

//! One node, driven by hand.

use std::time::{Duration, Instant};

use streamraft::raft::{
    AppendEntries, AppendEntriesResponse, Batch, Conflict, LogHeader, LogLimits, LogStore,
    MemoryLog, RaftMessage, Replication,
};
use streamraft::{
    Config, HardState, LogPosition, Membership, MembershipVersion, Message, MessageKind, MsgRouter,
    NodeType,
};

use crate::ms;

pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(150);

type Said = Vec<(u64, RaftMessage<u64>)>;

/// Node 1, its store, and its time.
#[derive(Clone, Debug)]
pub(crate) struct One {
    pub(crate) raft: Replication<u64>,
    pub(crate) store: MemoryLog<u64>,
    pub(crate) now: Instant,
    nodes: u64,
}

pub(crate) fn at(term: u64, index: u64) -> LogPosition {
    LogPosition::new(term, index)
}

/// `count` entries of this term. The first one has the index `first`.
pub(crate) fn entries(first: u64, term: u64, count: u64) -> Option<Batch> {
    let last = first + count;
    Batch::of_proposals(
        first,
        term,
        (first..last).map(|index| format!("{term}.{index}")),
    )
}

impl One {
    /// Node 1 of a cluster with this many nodes, and an empty store.
    pub(crate) fn new(nodes: u64) -> Self {
        Self::with(nodes, MemoryLog::new(), LogLimits::default())
    }

    pub(crate) fn with(nodes: u64, store: MemoryLog<u64>, limits: LogLimits) -> Self {
        Self::tuned(nodes, store, limits, |config| config)
    }

    pub(crate) fn tuned(
        nodes: u64,
        mut store: MemoryLog<u64>,
        limits: LogLimits,
        tune: impl FnOnce(Config<u64>) -> Config<u64>,
    ) -> Self {
        let now = Instant::now();
        let config = Config::with_id(1, 1..=nodes).unwrap();
        let config = config
            .election_timeout(ELECTION_TIMEOUT)
            .heartbeat_interval(ms(40))
            .seed(1)
            .first_term(1)
            // Without an id for the disk, a test can play the peers without founding a cluster. `restore(None)` gives it one.
            .restore(HardState::new(0, None, Membership::initial(1..=nodes)));
        let raft = Replication::new(tune(config), limits, store.recovered(), now).unwrap();
        Self {
            raft,
            store,
            now,
            nodes,
        }
    }

    /// The node after a restart.
    pub(crate) fn restart(self) -> Self {
        let limits = *self.raft.limits();
        Self::with(self.nodes, self.store, limits)
    }

    /// Writes to the store without a flush.
    pub(crate) fn write(&mut self) {
        while let Some(write) = self.raft.poll_write() {
            write.apply_to(&mut self.store);
        }
    }

    pub(crate) fn begin_flush(&mut self) {
        self.write();
        if self.raft.wants_flush() {
            self.raft.begin_flush(self.now);
        }
    }

    /// The messages of the node, without any flush.
    pub(crate) fn say(&mut self) -> Said {
        let mut said = Vec::new();
        while let Some(output) = self.raft.poll_output() {
            if let MsgRouter::ToNode(to, message) = output {
                said.push((to, message));
            }
        }
        said
    }

    /// The messages of the node, with immediate flushes.
    pub(crate) fn settle(&mut self) -> Said {
        let mut said = self.say();
        loop {
            self.begin_flush();
            self.raft.flushed();
            let more = self.say();
            if more.is_empty() && !self.raft.wants_flush() {
                return said;
            }
            said.extend(more);
        }
    }

    /// Receives a message, without polling the output.
    pub(crate) fn take(&mut self, from: u64, message: impl Into<RaftMessage<u64>>) {
        self.raft.receive(self.now, &from, message.into());
    }

    pub(crate) fn receive(&mut self, from: u64, message: impl Into<RaftMessage<u64>>) -> Said {
        self.take(from, message);
        self.settle()
    }

    pub(crate) fn wait(&mut self, time: Duration) -> Said {
        let end = self.now + time;
        let mut said = Vec::new();
        while let Some(due) = self.raft.poll_timeout().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            self.raft.handle_timeout(self.now);
            said.extend(self.settle());
        }
        self.now = end;
        said
    }

    pub(crate) fn message(&self, term: u64, kind: MessageKind<u64>) -> Message<u64> {
        let membership = self.raft.state().hard_state().membership();
        let membership_version = membership.version.max(MembershipVersion::new(0, 1));
        Message::new(term, membership_version, kind)
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.state().term()
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.state().node_type() == NodeType::Leader
    }

    /// Lets all other nodes vote for this one.
    pub(crate) fn lead(mut self) -> Self {
        let mut said = Vec::new();
        while !self.leads() {
            for (to, message) in std::mem::take(&mut said) {
                let RaftMessage::Election(message) = message else {
                    continue;
                };
                let (granted, leader) = (true, None);
                let kind = match message.kind {
                    MessageKind::PreVoteRequest { round, .. } => MessageKind::PreVoteResponse {
                        round,
                        granted,
                        leader,
                    },
                    MessageKind::VoteRequest { .. } => {
                        MessageKind::VoteResponse { granted, leader }
                    }
                    _ => continue,
                };
                let answer = self.message(message.term, kind);
                said.extend(self.receive(to, answer));
            }
            if said.is_empty() && !self.leads() {
                said = self.wait(ms(10));
            }
        }
        self.settle();
        self
    }

    /// Makes the node follow this leader.
    pub(crate) fn follow(mut self, leader: u64, term: u64) -> Self {
        self.heartbeat(leader, term);
        self
    }

    pub(crate) fn heartbeat(&mut self, leader: u64, term: u64) {
        let round = self.now.elapsed().as_micros() as u64;
        let heartbeat = MessageKind::Heartbeat {
            round,
            succession: None,
            lease_ms: 0,
        };
        let heartbeat = self.message(term, heartbeat);
        self.receive(leader, heartbeat);
    }

    pub(crate) fn append(
        &self,
        previous: LogPosition,
        commit: u64,
        entries: Option<Batch>,
    ) -> RaftMessage<u64> {
        let head = LogHeader::new(self.term(), 0);
        RaftMessage::AppendEntries(AppendEntries::new(head, previous, commit, entries))
    }

    pub(crate) fn ack(&self, matched: u64) -> RaftMessage<u64> {
        self.ack_round(matched, 0)
    }

    pub(crate) fn ack_round(&self, matched: u64, round: u64) -> RaftMessage<u64> {
        let head = LogHeader::new(self.term(), round);
        RaftMessage::AppendEntriesResponse(AppendEntriesResponse::new(
            head,
            matched,
            self.raft.commit(),
            None,
        ))
    }

    pub(crate) fn refusal(&self, previous: u64, hint: LogPosition) -> RaftMessage<u64> {
        let head = LogHeader::new(self.term(), 0);
        let refused = Some(Conflict::new(previous, hint));
        RaftMessage::AppendEntriesResponse(AppendEntriesResponse::new(head, 0, 0, refused))
    }

    /// The follower `from` responds to the heartbeats among these messages.
    pub(crate) fn answer_heartbeats(&mut self, from: u64, said: &[(u64, RaftMessage<u64>)]) {
        for (to, message) in said {
            if let RaftMessage::Election(message) = message
                && let MessageKind::Heartbeat { round, .. } = message.kind
                && *to == from
            {
                let (position, priority) = (self.raft.last(), Some(0));
                let kind = MessageKind::HeartbeatResponse {
                    round,
                    position,
                    priority,
                };
                let heartbeat_response = self.message(message.term, kind);
                self.take(from, heartbeat_response);
            }
        }
    }

    pub(crate) fn propose(&mut self, count: u64) -> u64 {
        let proposals = (0..count).map(|_| self.raft.propose(b"x").unwrap());
        proposals.last().unwrap()
    }
}

/// The acknowledged indices among these messages.
pub(crate) fn acked(said: &[(u64, RaftMessage<u64>)]) -> Vec<u64> {
    let acks = said.iter().filter_map(|(_, message)| match message {
        RaftMessage::AppendEntriesResponse(ack) if ack.conflict.is_none() => Some(ack.matched),
        _ => None,
    });
    acks.collect()
}

/// The entries sent to this node: the position before them, and the last index.
pub(crate) fn appends(said: &[(u64, RaftMessage<u64>)], id: u64) -> Vec<(LogPosition, u64)> {
    let to = said.iter().filter(|(to, _)| *to == id);
    let appends = to.filter_map(|(_, message)| match message {
        RaftMessage::AppendEntries(append) => {
            let last = append
                .entries
                .as_ref()
                .map_or(append.previous.index, Batch::last);
            Some((append.previous, last))
        }
        _ => None,
    });
    appends.collect()
}

//! Observes a node from outside: the calls to it, its states, its messages, and the messages from
//! other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use streamraft::transport::{Payload, Queueing};
use streamraft::{
    Command, Config, Election, Error, HardState, Inbound, Message, MessageKind, MsgRouter,
    NodeState, NodeType,
};

use super::rules;
use super::script::Setup;

/// A call to a node.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    Input(Inbound<u8>),
    Force(Vec<u8>),
    Timeout,
    Stop,
}

/// One call: the node's state before it and after it.
#[derive(Debug)]
pub(crate) struct Deed<'a> {
    pub(crate) now: Instant,
    pub(crate) before: &'a NodeState<u8>,
    pub(crate) call: &'a Call,
    pub(crate) after: &'a NodeState<u8>,
}

impl Call {
    pub(crate) fn message(&self) -> Option<(u8, &Message<u8>)> {
        match self {
            Self::Input(Inbound::FromNode(from, message)) => Some((*from, message)),
            _ => None,
        }
    }
}

pub(crate) struct Watch {
    pub(crate) me: u8,
    config: Config<u8>,
    bootstraps: bool,
    /// When the node was created. If the clock goes back further, the node uses this instant instead.
    origin: Instant,
    pub(crate) election_timeout: Duration,
    pub(crate) leadership_timeout: Duration,
    /// How long a lease lasts after its heartbeat was sent.
    pub(crate) lease_span: Duration,
    /// The last state that the node has shown, or its first one.
    pub(crate) shown: NodeState<u8>,
    /// The votes of the node by term, as far as other nodes can know them.
    votes: BTreeMap<u64, u8>,
    /// The newest request that was sent to each node.
    asked: BTreeMap<u8, Message<u8>>,
    last_campaign: u64,
    last_heartbeat: u64,
    /// The nodes that granted a pre-vote, by round.
    pub(crate) pre_votes: BTreeMap<u64, BTreeSet<u8>>,
    /// The nodes that voted for this one in its current term.
    pub(crate) grants: BTreeSet<u8>,
    /// When the node became the leader.
    pub(crate) leads_since: Option<Instant>,
    /// When the newest heartbeat was sent that each node has answered.
    pub(crate) answered: BTreeMap<u8, Instant>,
    /// When the newest heartbeat was sent that a quorum can have answered.
    pub(crate) confirmed: Option<Instant>,
    /// When the leader got its membership, if no lease has shown yet that a quorum has it too.
    installed: Option<Instant>,
    /// The last time that the leader could not expect answers, because it had a new membership to save.
    pub(crate) excused: Option<Instant>,
    /// The node must withhold its vote until then.
    pub(crate) withheld_until: Option<Instant>,
    /// Whether the clock has never gone back.
    pub(crate) is_clock_sane: bool,
    /// The nodes that may get messages: all that were named since all outputs were last taken.
    named: BTreeSet<u8>,
    /// The kinds of messages to each node that came out since the last call, and whether the state came out.
    emptied: BTreeSet<(u8, bool)>,
    state_came_out: bool,
}

impl Watch {
    pub(crate) fn new(
        setup: &Setup,
        config: &Config<u8>,
        election: &Election<u8>,
        now: Instant,
    ) -> Self {
        let lasting = config
            .get_election_timeout()
            .mul_f64(1.0 - config.get_max_clock_drift());
        let mut watch = Self {
            me: setup.me(),
            config: config.clone(),
            bootstraps: setup.bootstrap,
            origin: now,
            election_timeout: config.get_election_timeout(),
            leadership_timeout: config.get_leadership_timeout(),
            lease_span: lasting.min(config.get_leadership_timeout()),
            shown: election.state().clone(),
            votes: BTreeMap::new(),
            asked: BTreeMap::new(),
            last_campaign: 0,
            last_heartbeat: 0,
            pre_votes: BTreeMap::new(),
            grants: BTreeSet::new(),
            leads_since: None,
            answered: BTreeMap::new(),
            confirmed: None,
            installed: None,
            excused: None,
            withheld_until: None,
            is_clock_sane: true,
            named: BTreeSet::new(),
            emptied: BTreeSet::new(),
            state_came_out: false,
        };
        if let Some(id) = election.state().hard_state().voted_for() {
            watch.votes.insert(election.state().term(), *id);
        }
        watch.began(election, now);
        watch
    }

    /// After a restart, the node knows only what was saved. The votes that other nodes have seen still count.
    pub(crate) fn restarted(&mut self, election: &Election<u8>, now: Instant) {
        self.shown = election.state().clone();
        self.asked.clear();
        self.pre_votes.clear();
        self.grants.clear();
        self.emptied.clear();
        self.state_came_out = false;
        (self.leads_since, self.confirmed, self.withheld_until) = (None, None, None);
        self.named.clear();
        self.began(election, now);
    }

    fn began(&mut self, election: &Election<u8>, now: Instant) {
        self.origin = now;
        let state = election.state();
        let is_alone = state.voters() == [self.me] && state.learners().is_empty();
        let may_have_led = state.term() > 0 || !(self.bootstraps || is_alone);
        self.withheld_until = may_have_led.then_some(now + self.election_timeout);
        self.name(state);
        rules::shape(self.me, state);
    }

    pub(crate) fn clock_went_back(&mut self) {
        self.is_clock_sane = false;
    }

    /// The state that a store has saved.
    pub(crate) fn saved(&self) -> &HardState<u8> {
        self.shown.hard_state()
    }

    pub(crate) fn asked(&self, id: u8) -> Option<Message<u8>> {
        self.asked.get(&id).cloned()
    }

    /// The rounds of the last campaign and of the last heartbeat that were sent.
    pub(crate) fn rounds(&self) -> (u64, u64) {
        (self.last_campaign, self.last_heartbeat)
    }

    fn name(&mut self, state: &NodeState<u8>) {
        let lists = [state.voters(), state.learners(), state.target()];
        self.named.extend(lists.into_iter().flatten());
    }

    /// Records what the node may have learned from a call, and then checks the rules.
    pub(crate) fn called(
        &mut self,
        now: Instant,
        before: &Election<u8>,
        call: &Call,
        outcome: &Result<(), Error>,
        after: &Election<u8>,
    ) {
        let deed = Deed {
            now,
            before: before.state(),
            call,
            after: after.state(),
        };
        self.emptied.clear();
        self.state_came_out = false;
        if let Call::Force(nodes) | Call::Input(Inbound::FromSelf(Command::SetNodes(nodes))) = call
        {
            self.named.extend(nodes);
        }
        if let Some((
            _,
            Message {
                membership: Some(membership),
                ..
            },
        )) = call.message()
        {
            self.named.extend(&membership.target);
        }
        self.name(after.state());
        self.note_votes(&deed);
        self.note_answers(&deed);
        self.note_save(&deed, before.clone().poll_output().is_some());

        rules::idle_calls(now.max(self.origin), before, call, outcome, after);
        rules::timers(now, call, after);
        rules::shape(self.me, after.state());
        rules::order(&deed);
        rules::elected(self, &deed);
        rules::trusted(self, &deed);
        rules::transfers(self, &deed);
        rules::withheld(self, &deed);
        self.note_leader(&deed, before.stats() == after.stats());
    }

    /// Records the pre-votes and votes for the node.
    fn note_votes(&mut self, deed: &Deed<'_>) {
        let state = deed.before;
        if let Some((from, message)) = deed.call.message()
            && state.node_type() == NodeType::Candidate
        {
            match message.kind {
                MessageKind::PreVoteResponse {
                    round,
                    granted: true,
                    ..
                } => {
                    self.pre_votes.entry(round).or_default().insert(from);
                }
                MessageKind::VoteResponse { granted: true, .. }
                    if message.term == state.term()
                        && state.hard_state().voted_for() == Some(&self.me) =>
                {
                    self.grants.insert(from);
                }
                _ => {}
            }
        }
    }

    /// Records which heartbeats other nodes have answered.
    fn note_answers(&mut self, deed: &Deed<'_>) {
        let led = deed.before.node_type() == NodeType::Leader;
        let leads = deed.after.node_type() == NodeType::Leader;
        if leads && !(led && deed.before.term() == deed.after.term()) {
            self.leads_since = Some(deed.now);
            self.confirmed = None;
            self.answered.clear();
        }
        let Some(since) = self.leads_since.filter(|_| leads) else {
            self.leads_since = None;
            return;
        };
        if let Some((from, message)) = deed.call.message()
            && let MessageKind::HeartbeatResponse { round, .. } = message.kind
            && message.term == deed.after.term()
            && let Some(sent) = since
                .checked_add(Duration::from_micros(round))
                .filter(|sent| *sent <= deed.now)
        {
            let newest = self.answered.entry(from).or_insert(sent);
            *newest = sent.max(*newest);
        }
        for voters in [deed.before.voters(), deed.after.voters()] {
            self.confirmed = self
                .confirmed
                .max(self.newest_of_a_quorum(voters, deed.now));
        }
    }

    /// Records whether a new membership holds back the leader's heartbeats. The owner takes no outputs while it saves.
    fn note_save(&mut self, deed: &Deed<'_>, outputs_wait: bool) {
        let version = |state: &NodeState<u8>| state.hard_state().membership().version;
        let installs =
            self.leads_since == Some(deed.now) || version(deed.before) != version(deed.after);
        if installs {
            self.installed = Some(deed.now);
        }
        if installs || outputs_wait && self.installed.is_some() {
            self.excused = Some(deed.now);
        }
        self.installed
            .take_if(|at| deed.after.lease() >= Some(*at + self.lease_span));
    }

    /// When the newest heartbeat was sent that a quorum of these voters has answered. The node itself counts too.
    fn newest_of_a_quorum(&self, voters: &[u8], now: Instant) -> Option<Instant> {
        let others = voters.iter().filter(|id| **id != self.me);
        let mut answers: Vec<Instant> = others
            .filter_map(|id| self.answered.get(id))
            .copied()
            .collect();
        answers.push(now);
        answers.sort();
        answers.into_iter().rev().nth(voters.len() / 2)
    }

    /// Records whether the node has heard a leader, and therefore withholds its vote.
    fn note_leader(&mut self, deed: &Deed<'_>, nothing_dropped: bool) {
        let follows = matches!(
            deed.after.node_type(),
            NodeType::Follower | NodeType::Learner
        );
        let hears = match deed.call {
            Call::Input(Inbound::FromNode(from, message)) => {
                matches!(message.kind, MessageKind::Heartbeat { .. })
                    && nothing_dropped
                    && deed.after.leader() == Some(from)
                    && deed.after.term() == message.term
            }
            Call::Input(Inbound::FromSelf(Command::MarkAlive)) => {
                deed.before.leader().is_some() && deed.after.leader().is_some()
            }
            _ => false,
        };
        if follows && hears {
            self.withheld_until = Some(deed.now + self.election_timeout);
        }
        if deed.after.term() != deed.before.term() {
            self.grants.clear();
        }
    }

    /// Checks and records an output.
    pub(crate) fn came_out(&mut self, output: MsgRouter<u8>) {
        match output {
            MsgRouter::ToSelf(state) => {
                assert!(
                    self.emptied.is_empty() && !self.state_came_out,
                    "the state comes out first, and once"
                );
                assert!(state.term() >= self.shown.term(), "it shows an older term");
                rules::shape(self.me, &state);
                self.state_came_out = true;
                if state.node_type() == NodeType::Leader {
                    self.votes_for(state.term(), self.me);
                }
                self.shown = state;
            }
            MsgRouter::ToNode(to, message) => self.left(to, message),
            other => panic!("what is this? {other:?}"),
        }
    }

    /// Checks and records a message to another node.
    fn left(&mut self, to: u8, message: Message<u8>) {
        let is_request = message.queueing() == Queueing::Latest(0);
        assert!(to != self.me, "it writes to itself");
        assert!(
            self.emptied.insert((to, is_request)),
            "two in one place for node {to}"
        );
        let strangers = self
            .emptied
            .iter()
            .filter(|(id, _)| !self.named.contains(id))
            .count();
        assert!(strangers <= 8, "{strangers} strangers at once");
        rules::written_ahead(self.me, &self.shown, to, &message);
        assert_eq!(
            message.cluster,
            streamraft::ClusterTag::new(self.config.get_cluster())
        );
        match message.kind {
            MessageKind::VoteResponse { granted: true, .. } => self.votes_for(message.term, to),
            MessageKind::VoteRequest { .. } => self.votes_for(message.term, self.me),
            MessageKind::PreVoteRequest { round, .. } => self.last_campaign = round,
            MessageKind::Heartbeat { round, .. } => self.last_heartbeat = round,
            _ => {}
        }
        if is_request {
            self.asked.insert(to, message);
        }
    }

    fn votes_for(&mut self, term: u64, candidate: u8) {
        let first = *self.votes.entry(term).or_insert(candidate);
        assert_eq!(first, candidate, "two votes in term {term}");
    }

    /// All outputs were taken, so the shown state must be the current one.
    pub(crate) fn drained(&mut self, election: &Election<u8>) {
        rules::all_shown(&self.shown, election.state());
        self.named.clear();
        self.name(election.state());
    }
}

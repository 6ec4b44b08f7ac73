//! One node of the model: the shipping core, its clock and its disk, and what happens to it in one step.

use std::sync::Arc;
use std::time::Instant;

use streamraft::{
    Command, Election, HardState, Inbound, Membership, MembershipVersion, Message, MessageKind,
    MsgRouter, NodeType,
};

use crate::bounds::{Bounds, MOST_NODES};
use crate::letters::{Letter, Standing};
use crate::tables::{self, Core};
use crate::view::{Round, TICK, has_open_request, view};

/// Violations that no run may find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fault {
    TwoLeaders,
    TwoVotes,
    TwoLeases,
    /// A lease that had ended returns in the same term.
    TokenTwice,
    /// A leader holds a lease, but too few voters withhold their votes.
    NotWithheld,
    /// One end of a link considers a group attached. The other end does not, and does not report that either.
    LeftBehind,
    /// The two ends of an attachment differ in term or membership.
    GroundsApart,
    TermFell,
    MembershipFell,
    /// A message or a state says something that was not saved.
    SaidUnsaved,
    /// One step changes more than one voter.
    StepTooLong,
    /// Two quorums that can act do not overlap.
    QuorumsApart,
    /// A membership is left out for a peer that has not named it.
    Presumed,
    /// A voter votes for a node with an older membership.
    VoteForOlder,
    /// A leader lacks the votes of a quorum.
    NoQuorum,
    /// The voters change before a quorum has the previous membership.
    StepTooEarly,
    TwoClusters,
    ClusterLeft,
}

/// An input to a node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Input<'a> {
    Letter(&'static Letter),
    /// The clock ticks. The node does nothing.
    Tick,
    /// The node is polled while a timer is due.
    Fire,
    /// A message from a non-member arrives. Any input makes a leader check whether its leadership has expired.
    Noise,
    /// The node is killed and boots from its disk.
    Restart,
    /// The node is killed, loses its disk, and boots from an empty one.
    LoseDisk,
    /// The connection with the node's leader has ended. `exited`: the leader's process has certainly exited.
    Disconnected {
        exited: bool,
    },
    Order(u32, &'a Command<u8>),
}

pub(crate) type Node = tables::Node<Body>;
pub(crate) type Step = tables::Step<Body>;

/// The values that rules read of a node.
pub(crate) struct Facts {
    /// The node's campaign, if it is a candidate.
    pub(crate) campaign: Option<Round>,
    has_request: bool,
}

/// The parts of a node: a core, the instant that its clock shows, and the last hard state that the core returned.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub(crate) election: Election<u8>,
    pub(crate) now: Instant,
    pub(crate) disk: HardState<u8>,
    /// How often the node has rebooted.
    boots: u8,
    /// The newest membership version that each peer has reported to this node.
    pub(crate) named: [MembershipVersion; MOST_NODES],
    /// The id of the cluster that this node founded as its first leader: as the core drew it, and as all other nodes know it.
    ///
    /// The core draws a random id, which depends on how often the node has drawn before. With such ids, no search would ever meet a
    /// state again. So other nodes get an id made from the first leader's disk and term.
    drawn: (u32, u32),
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:?}", self.id, self.body.election.state())
    }
}

impl Node {
    pub(crate) fn term(&self) -> u64 {
        self.body.election.state().term()
    }

    pub(crate) fn leads(&self) -> bool {
        self.body.election.state().node_type() == NodeType::Leader
    }

    pub(crate) fn follows(&self, leader: u8) -> bool {
        self.id != leader && self.body.election.state().leader() == Some(&leader)
    }

    /// Whether the node's state shows a lease by its own clock. The node may not have been polled since.
    pub(crate) fn holds_lease(&self) -> bool {
        self.body.election.state().is_leader_at(self.body.now)
    }

    pub(crate) fn membership_version(&self) -> MembershipVersion {
        self.membership().version
    }

    pub(crate) fn membership(&self) -> &Arc<Membership<u8>> {
        self.body.disk.membership()
    }

    /// The id of the cluster to which the node permanently belongs. 0 if there is none.
    pub(crate) fn cluster(&self) -> u32 {
        let membership = self.membership();
        if membership.version.number > 1 {
            rename(membership.cluster_id, self.body.drawn)
        } else {
            0
        }
    }

    /// Whether it matters which peers hold the node's membership: it has a request for other voters to pass on, or it
    /// leads and has not finished changing its voters.
    pub(crate) fn tracks_membership(&self) -> bool {
        let membership = self.membership();
        let is_changing = membership.voters != membership.target || !membership.learners.is_empty();
        self.has_request || self.leads() && is_changing
    }

    pub(crate) fn standing(&self) -> Standing {
        Standing {
            term: self.term(),
            membership_version: self.membership_version(),
            leads: self.leads(),
            tracks_membership: self.tracks_membership(),
            campaign: self.campaign,
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        let deadline = self.body.election.poll_timeout();
        deadline.is_some_and(|at| at <= self.body.now)
    }
}

impl Core for Body {
    type Bounds = Bounds;
    type Input<'a> = Input<'a>;
    type Message = Message<u8>;
    type Fault = Fault;
    type Parsed = Option<Round>;
    type Facts = Facts;

    const MOST_TWINS: usize = 2;

    fn id(&self) -> u8 {
        *self.election.node_id()
    }

    fn view(&self, bounds: &Bounds) -> (String, Option<Round>) {
        let timeout = bounds.timeouts[usize::from(self.id()) - 1];
        let (mut view, campaign) = view(&self.election, self.now, timeout.into());
        if self.disk != *self.election.state().hard_state() {
            view.push_str(&format!("{:?}", self.disk));
        }
        let (drawn, name) = self.drawn;
        if drawn != 0 {
            view = view.replace(&drawn.to_string(), &name.to_string());
        }
        (view, campaign)
    }

    fn facts(&self, _: &Bounds, campaign: Option<Round>) -> Facts {
        Facts {
            campaign,
            has_request: has_open_request(&self.disk),
        }
    }

    fn is_twin(&self, _: &Option<Round>, node: &Node) -> bool {
        self.election != node.body.election
    }

    fn code(input: Input<'_>) -> u32 {
        match input {
            Input::Tick => 0,
            Input::Fire => 1,
            Input::Restart => 2,
            Input::Noise => 3,
            Input::LoseDisk => 4,
            Input::Disconnected { exited } => 5 + u32::from(exited),
            Input::Order(number, _) => 8 + number,
            Input::Letter(letter) => 32 + letter.number,
        }
    }

    /// Takes one step with this input. Outputs are handled at once and in order: each state is saved before the next output
    /// is read. This misses no crash. A crash before the save equals one before the input, since its message stays in
    /// flight. A crash after the save equals one after the step, if its messages are never delivered.
    fn step(&self, bounds: &Bounds, input: Input<'_>) -> Step {
        let mut body = self.clone();
        match input {
            Input::Letter(letter) => {
                let (drawn, name) = self.drawn;
                let message = renamed(letter.message.clone(), (name, drawn));
                let named = &mut body.named[usize::from(letter.from) - 1];
                *named = message.membership_version.max(*named);
                let input = Inbound::FromNode(letter.from, message);
                let taken = body.election.handle(body.now, input);
                assert!(
                    taken.is_ok() || body.election.is_stopped(),
                    "a node that runs takes every message"
                );
            }
            Input::Tick => body.now += TICK,
            Input::Fire => body.election.handle_timeout(body.now),
            Input::Noise => {
                let noise = Message::new(0, MembershipVersion::default(), MessageKind::TimeoutNow);
                let _ = body.election.handle(body.now, Inbound::FromNode(9, noise));
            }
            Input::Restart => body = self.restart(bounds),
            Input::LoseDisk => {
                let id = *self.election.node_id();
                body = Self::new(bounds, id, self.now, self.boots + 1);
            }
            Input::Disconnected { exited } => {
                let state = self.election.state();
                if let Some(peer) = state.followers().first().or(state.leader()) {
                    let report = Inbound::FromNode(*peer, Message::disconnected(exited));
                    let taken = body.election.handle(body.now, report);
                    taken.expect("a node that runs takes every report");
                }
            }
            Input::Order(_, Command::Stop) if bounds.lingers => {
                if !body.election.drain_before_stop(body.now) {
                    body.election.stop(body.now);
                }
            }
            // A refused command changes nothing.
            Input::Order(_, order) => {
                let _ = body
                    .election
                    .handle(body.now, Inbound::FromSelf(order.clone()));
            }
        }
        body.name_cluster();
        let mut sent = Vec::new();
        let mut fault = None;
        while let Some(output) = body.election.poll_output() {
            let wrong = match output {
                MsgRouter::ToSelf(state) => {
                    let leads = state.node_type() == NodeType::Leader;
                    let wrong = judge_save(&body.disk, state.hard_state(), leads);
                    body.disk = state.hard_state().clone();
                    wrong
                }
                MsgRouter::ToNode(to, mut message) => {
                    let id = *body.election.node_id();
                    let mut wrong = judge_message(&body.disk, id, to, &message);
                    // A node that presents itself as new does not reveal its membership.
                    let is_shown = message.cluster_id == body.disk.membership().cluster_id;
                    if message.membership.is_none() && is_shown {
                        let named = body.named[usize::from(to) - 1];
                        let is_guess = named < body.disk.membership().version;
                        wrong = wrong.or(is_guess.then_some(Fault::Presumed));
                        message = message.with_membership(Arc::clone(body.disk.membership()));
                    }
                    sent.push((0, to, renamed(message, body.drawn)));
                    wrong
                }
                _ => unreachable!("no other output"),
            };
            fault = fault.or(wrong);
        }
        if body.disk != *body.election.state().hard_state() {
            fault = fault.or(Some(Fault::SaidUnsaved));
        }
        Step::new(body, sent, fault)
    }
}

impl Body {
    /// Boots a node on an empty disk.
    pub(crate) fn new(bounds: &Bounds, id: u8, now: Instant, boots: u8) -> Self {
        let config = bounds.config(id, None, boots);
        let mut election = Election::new(config, now).expect("good settings");
        let saved = election.poll_output();
        assert_eq!(saved.is_some(), bounds.founding, "the id of its disk");
        let disk = election.state().hard_state().clone();
        Self {
            election,
            now,
            disk,
            boots,
            named: [MembershipVersion::default(); MOST_NODES],
            drawn: (0, 0),
        }
    }

    /// Records the cluster id that a first leader has just drawn.
    fn name_cluster(&mut self) {
        let state = self.election.state();
        let drawn = state.hard_state().membership().cluster_id;
        let is_new = drawn != self.disk.membership().cluster_id;
        if is_new && state.node_type() == NodeType::Leader {
            let term = u32::try_from(state.term()).expect("few terms");
            self.drawn = (drawn, self.disk.disk().wrapping_add(term));
        }
    }

    fn restart(&self, bounds: &Bounds) -> Self {
        let mut disk = self.disk.clone();
        if bounds.forgetful {
            disk = HardState::new(disk.term(), None, Arc::clone(disk.membership()));
        }
        let boots = self.boots + 1;
        let config = bounds.config(*self.election.node_id(), Some(disk.clone()), boots);
        Self {
            election: Election::new(config, self.now).expect("it saved what it can restore"),
            now: self.now,
            disk,
            boots,
            named: [MembershipVersion::default(); MOST_NODES],
            drawn: self.drawn,
        }
    }
}

/// Replaces the id `from` by `to`. Any other id stays.
fn rename(id: u32, (from, to): (u32, u32)) -> u32 {
    if id == from { to } else { id }
}

fn renamed(mut message: Message<u8>, names: (u32, u32)) -> Message<u8> {
    message.cluster_id = rename(message.cluster_id, names);
    if let Some(membership) = &mut message.membership {
        let cluster_id = rename(membership.cluster_id, names);
        if cluster_id != membership.cluster_id {
            Arc::make_mut(membership).cluster_id = cluster_id;
        }
    }
    message
}

/// Checks whether a node may replace its old hard state by the new one.
pub(crate) fn judge_save(old: &HardState<u8>, new: &HardState<u8>, leads: bool) -> Option<Fault> {
    let (before, after) = (old.membership(), new.membership());
    let mut all = before.voters.clone();
    all.extend(after.voters.iter().filter(|id| !before.is_voter(id)));
    let changed = |id: &&u8| before.is_voter(id) != after.is_voter(id);
    let is_founded = |one: &Membership<u8>| one.cluster_id != 0 && one.version.number > 1;
    if old.disk() != new.disk() && after.cluster_id == 0 {
        // The node has lost its cluster. It starts over as a new node, with a new disk id.
        (new.term() < old.term()).then_some(Fault::TermFell)
    } else if before.cluster_id != after.cluster_id && (is_founded(before) || after.cluster_id == 0)
    {
        is_founded(before).then_some(Fault::ClusterLeft)
    } else if before.cluster_id != after.cluster_id && is_founded(after) {
        // The node joins a cluster. What it said before concerned no cluster.
        None
    } else if new.term() < old.term() {
        Some(Fault::TermFell)
    } else if new.term() == old.term()
        && old.voted_for().is_some()
        && new.voted_for() != old.voted_for()
    {
        Some(Fault::TwoVotes)
    } else if after.version < before.version {
        Some(Fault::MembershipFell)
    } else if leads && all.iter().filter(changed).count() > 1 {
        Some(Fault::StepTooLong)
    } else {
        None
    }
}

/// Checks that a message says no more than what was saved.
pub(crate) fn judge_message(
    disk: &HardState<u8>,
    me: u8,
    to: u8,
    message: &Message<u8>,
) -> Option<Fault> {
    let saved = disk.membership();
    // A member whose disk holds no vote looks for the voters as a new node does: without naming a cluster.
    let has_vote = saved
        .voters
        .iter()
        .position(|id| *id == me)
        .is_some_and(|at| {
            let listed = saved.disks.get(at).copied().unwrap_or(0);
            listed == 0 || listed == disk.disk()
        });
    let poses_as_new = !has_vote
        && message.cluster_id == 0
        && message.membership.is_none()
        && matches!(message.kind, MessageKind::PreVoteRequest { .. });
    let known = (message.term, message.membership_version) == (disk.term(), saved.version)
        && (message.cluster_id == saved.cluster_id || poses_as_new)
        && message.disk == disk.disk();
    // A node reports requested voters as a membership that differs only in its target.
    let same = message.membership.as_ref().is_none_or(|said| {
        said.version == saved.version
            && said.voters == saved.voters
            && said.learners == saved.learners
    });
    let voted = match message.kind {
        MessageKind::VoteResponse { granted: true, .. } => disk.voted_for() == Some(&to),
        MessageKind::VoteRequest { .. } | MessageKind::Heartbeat { .. } => {
            disk.voted_for() == Some(&me)
        }
        _ => true,
    };
    (!(known && same && voted)).then_some(Fault::SaidUnsaved)
}

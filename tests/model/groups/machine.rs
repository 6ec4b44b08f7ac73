//! One machine of the model: the shipping `Elections`, a clock and disks, and what happens to them in one step.

use std::sync::Arc;
use std::time::Instant;

use streamraft::groups::Elections;
use streamraft::groups::LinkMessage;
use streamraft::{
    Election, HardState, Inbound, LogPosition, MembershipVersion, Message, MessageKind, MsgRouter,
    NodeType,
};

use crate::groups::bounds::{Bounds, Order};
use crate::groups::judge;
use crate::groups::view::{Link, View};
use crate::letters::Letter;
use crate::letters::Standing;
use crate::node::{Fault, judge_message, judge_save};
use crate::tables::{self, Core, Sights};
use crate::view::TICK;

/// An input to a machine.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Input<'a> {
    Letter(&'static Letter),
    /// The clock ticks. The machine does nothing.
    Tick,
    /// The machine is polled while a timer is due.
    Fire,
    /// A group receives a message from a non-member, and reacts as to any input.
    Noise(u8),
    /// The machine is killed and boots from its disks.
    Restart,
    Order(u32, &'a Order),
    /// A removed group is put back, with what is on its disk.
    Insert(u8),
}

pub(crate) type Machine = tables::Node<Body>;
pub(crate) type Step = tables::Step<Body>;

/// The values that rules read of a machine.
pub(crate) struct Facts {
    pub(crate) groups: Vec<Group>,
    pub(crate) links: Vec<Link>,
    /// How many sessions the machine has renewed since it started.
    pub(crate) renewals: u64,
}

/// The visible state of one group on a machine.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) standing: Standing,
    pub(crate) is_here: bool,
    /// The end of the lease that the group's state shows, if it has not passed.
    pub(crate) lease: Option<Instant>,
    /// For how many ticks the group votes for nobody, whatever it hears. Includes the current tick.
    pub(crate) withholds: u8,
    /// The attachments as a leader: the follower's machine, and the attachment's number.
    pub(crate) leading: Vec<(u8, u64)>,
    /// On how many links the group is attached as a follower.
    pub(crate) following: usize,
}

/// The parts of a machine.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub(crate) elections: Elections<u8, u8>,
    pub(crate) now: Instant,
    /// The last hard state that each group returned.
    pub(crate) disks: Vec<HardState<u8>>,
    boots: u8,
    /// How often groups were put back.
    returns: u8,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:?} {:?}", self.id, self.groups, self.links)
    }
}

impl Machine {
    pub(crate) fn is_due(&self) -> bool {
        let deadline = self.body.elections.poll_timeout();
        deadline.is_some_and(|at| at <= self.body.now)
    }

    pub(crate) fn membership_version(&self, key: u8) -> MembershipVersion {
        self.groups[usize::from(key)].standing.membership_version
    }
}

fn group(bounds: &Bounds, body: &Body, view: &View, key: u8) -> Group {
    let disk = &body.disks[usize::from(key)];
    let seen = view.groups.iter().find(|group| group.key == key);
    let (Some(election), Some(seen)) = (body.elections.election(&key), seen) else {
        return Group {
            standing: Standing {
                term: disk.term(),
                membership_version: disk.membership().version,
                leads: false,
                tracks_membership: false,
                campaign: None,
            },
            is_here: false,
            lease: None,
            // A removed group takes no part, and withholds its vote when it is put back.
            withholds: u8::MAX,
            leading: Vec::new(),
            following: 0,
        };
    };
    let state = election.state();
    let leads = state.node_type() == NodeType::Leader;
    let ticks = 0..u32::from(bounds.timeout);
    let withheld = ticks.take_while(|ticks| withholds(&election, body.now + TICK * *ticks));
    Group {
        standing: Standing {
            term: state.term(),
            membership_version: state.hard_state().membership().version,
            leads,
            // Any message from a peer tells a leader that the peer holds the membership. Attachments depend on that.
            tracks_membership: leads,
            campaign: seen.campaign,
        },
        is_here: true,
        lease: state.lease().filter(|_| state.is_leader_at(body.now)),
        withholds: u8::try_from(withheld.count()).expect("a short time"),
        leading: seen.leading.clone(),
        following: seen.following,
    }
}

/// Whether a node would withhold its vote at this instant from a candidate that knows as much as the node.
fn withholds(election: &Election<u8>, at: Instant) -> bool {
    let disk = election.state().hard_state();
    let mut others = disk.membership().voters.iter();
    let Some(other) = others.find(|id| *id != election.node_id()) else {
        return true;
    };
    let kind = MessageKind::VoteRequest {
        position: LogPosition::default(),
        transfer: false,
    };
    let ask = Message::new(disk.term() + 1, disk.membership().version, kind);
    let mut asked = election.clone();
    let _ = asked.handle(at, Inbound::FromNode(*other, ask));
    asked.state().term() == disk.term()
}

impl Core for Body {
    type Bounds = Bounds;
    type Input<'a> = Input<'a>;
    type Message = Message<u8>;
    type Fault = Fault;
    type Parsed = View;
    type Facts = Facts;

    // Few letters are ever spent here, because most belong to links.
    const MOST_PAIRS: usize = 200_000;

    fn id(&self) -> u8 {
        *self.elections.node_id()
    }

    fn view(&self, bounds: &Bounds) -> (String, View) {
        let mut view = View::new(&self.elections, self.now, bounds.timeout.into());
        for (key, disk) in bounds.keys().zip(&self.disks) {
            let state = self.elections.state(&key);
            if state.is_none_or(|state| state.hard_state() != disk) {
                view.text.push_str(&format!("{disk:?}"));
            }
        }
        (std::mem::take(&mut view.text), view)
    }

    fn facts(&self, bounds: &Bounds, view: View) -> Facts {
        let groups = bounds.keys().map(|key| group(bounds, self, &view, key));
        let others = u64::from(bounds.machines - 1);
        Facts {
            groups: groups.collect(),
            links: view.links,
            // Each link has two sessions from the start.
            renewals: view.sessions.saturating_sub(2 * others),
        }
    }

    fn is_twin(&self, _: &View, machine: &Machine) -> bool {
        self.elections != machine.body.elections
    }

    fn check(machine: &Machine, step: &Step, input: Input<'_>) -> Option<Fault> {
        judge::look_at_vote(machine, step, input)
    }

    fn see(before: &Machine, after: &Machine, input: Input<'_>) -> Sights {
        judge::see(before, after, input)
    }

    fn code(input: Input<'_>) -> u32 {
        match input {
            Input::Tick => 0,
            Input::Fire => 1,
            Input::Restart => 2,
            Input::Noise(key) => 4 + u32::from(key),
            Input::Insert(key) => 8 + u32::from(key),
            Input::Order(number, _) => 16 + number,
            Input::Letter(letter) => 64 + letter.number,
        }
    }

    /// Takes one step with this input. Outputs are handled at once and in order (`node.rs` says why that misses no
    /// crash).
    fn step(&self, bounds: &Bounds, input: Input<'_>) -> Step {
        let mut body = self.clone();
        let now = body.now;
        match input {
            Input::Letter(letter) => {
                let input = Inbound::FromNode(letter.from, letter.message.clone());
                let taken = body.elections.handle(now, &letter.key, input);
                taken.expect("a machine that runs takes every message");
            }
            Input::Tick => body.now += TICK,
            Input::Fire => body.elections.handle_timeout(now),
            Input::Noise(key) => {
                let noise = Message::new(0, MembershipVersion::default(), MessageKind::TimeoutNow);
                let input = Inbound::FromNode(9, noise);
                let taken = body.elections.handle(now, &key, input);
                taken.expect("a machine that runs takes every message");
            }
            Input::Restart => body = self.restart(bounds),
            // A refused command changes nothing.
            Input::Order(_, Order::Tell(key, order)) => {
                let input = Inbound::FromSelf(order.clone());
                let _ = body.elections.handle(now, key, input);
            }
            Input::Order(_, Order::Remove(key)) => {
                let kept = body.elections.remove(now, key);
                assert_eq!(kept.as_ref(), body.disks.get(usize::from(*key)));
            }
            Input::Insert(key) => {
                body.returns += 1;
                body.insert(bounds, key, Some(self.disks[usize::from(key)].clone()));
            }
        }
        drain(body)
    }
}

impl Body {
    /// Boots a machine that has never run.
    pub(crate) fn new(bounds: &Bounds, id: u8, now: Instant) -> Self {
        let elections = start(bounds, id, 0);
        let mut body = Self {
            elections,
            now,
            disks: Vec::new(),
            boots: 0,
            returns: 0,
        };
        for key in bounds.keys() {
            body.insert(bounds, key, None);
            let state = body.elections.state(&key).expect("just put in");
            body.disks.push(state.hard_state().clone());
        }
        body
    }

    fn insert(&mut self, bounds: &Bounds, key: u8, disk: Option<HardState<u8>>) {
        let starts = u64::from(key) + 8 * u64::from(self.boots) + 64 * u64::from(self.returns);
        let config = bounds.config(*self.elections.node_id(), disk, starts);
        let inserted = self.elections.insert(self.now, key, config);
        inserted.expect("good settings of a group that is not there");
    }

    pub(crate) fn has_returned(&self) -> bool {
        self.returns > 0
    }

    fn restart(&self, bounds: &Bounds) -> Self {
        let boots = self.boots + 1;
        let mut body = Self {
            elections: start(bounds, *self.elections.node_id(), boots),
            boots,
            ..self.clone()
        };
        for key in bounds
            .keys()
            .filter(|key| self.elections.state(key).is_some())
        {
            body.insert(bounds, key, Some(self.disks[usize::from(key)].clone()));
        }
        body
    }
}

fn start(bounds: &Bounds, id: u8, boots: u8) -> Elections<u8, u8> {
    let common = bounds.config(id, None, 0);
    Elections::new(&common, bounds.incarnation(id, boots)).expect("good settings")
}

/// Handles all outputs: each state is saved before the next output is read.
fn drain(mut body: Body) -> Step {
    let me = *body.elections.node_id();
    let (mut sent, mut presumed) = (Vec::new(), Vec::new());
    let mut fault = None;
    while let Some(output) = body.elections.poll_output() {
        let wrong = match output {
            MsgRouter::ToSelf((key, state)) => {
                let disk = &mut body.disks[usize::from(key)];
                let leads = state.node_type() == NodeType::Leader;
                let wrong = judge_save(disk, state.hard_state(), leads);
                *disk = state.hard_state().clone();
                wrong
            }
            MsgRouter::ToNode(to, (key, mut message)) => match message.kind {
                MessageKind::Link(
                    LinkMessage::Heartbeat(_) | LinkMessage::HeartbeatResponse(_),
                ) => {
                    sent.push((0, to, message));
                    None
                }
                MessageKind::Link(LinkMessage::Attach(_) | LinkMessage::Attached(_)) => {
                    let wrong = judge_message(&body.disks[usize::from(key)], me, to, &message);
                    sent.push((key, to, message));
                    wrong
                }
                _ => {
                    let wrong = judge_message(&body.disks[usize::from(key)], me, to, &message);
                    if message.membership.is_none() {
                        presumed.push((key, to));
                        let membership = body.disks[usize::from(key)].membership();
                        message = message.with_membership(Arc::clone(membership));
                    }
                    sent.push((key, to, message));
                    wrong
                }
            },
            _ => unreachable!("no other output"),
        };
        fault = fault.or(wrong);
    }
    let is_unsaved = |(key, disk): (u8, &HardState<u8>)| {
        let state = body.elections.state(&key);
        state.is_some_and(|state| state.hard_state() != disk)
    };
    if (0..).zip(&body.disks).any(is_unsaved) {
        fault = fault.or(Some(Fault::SaidUnsaved));
    }
    Step {
        presumed,
        ..Step::new(body, sent, fault)
    }
}

//! Nodes with many elections in the simulator: one election per group, and heartbeats that all groups share.

use std::collections::BTreeMap;
use std::iter;
use std::time::Instant;

use super::builder::Builder;
use super::cluster::Cluster;
use super::election::{last_voters, random_command};
use super::invariant::outputs_bounded;
use super::protocol::{Boot, Output, Protocol};
use super::rng::Rng;
use crate::config::{Config, ConfigError};
use crate::election::Election;
use crate::groups::{Elections, LinkMessage};
use crate::types::id::Id;
use crate::types::message::{Command, Inbound, Message, MessageKind, MsgRouter};
use crate::types::state::HardState;

/// A group, or `None` for all groups, and a command for the node's election there. Without a command, the election restarts.
type Input<I> = (Option<u64>, Option<Command<I>>);

/// The elections of one node in a few groups, numbered from 0.
#[derive(Clone, Debug)]
struct Node<I> {
    elections: Elections<u64, I>,
    /// The settings with which each group started.
    configs: Vec<Config<I>>,
    /// The elections as an observer sees them: each as it was last saved, with the heartbeats that it has heard since.
    shown: BTreeMap<u64, Election<I>>,
    /// The group whose state is being saved.
    saving: Option<u64>,
    /// The hard states of restarted groups. They are saved before the groups send anything.
    unsaved: Vec<(u64, HardState<I>)>,
    restarts: u64,
    /// The last message was newer than all shared heartbeats before it.
    is_news: bool,
}

impl<I: Id> Node<I> {
    fn new(boot: &Boot<'_, Self>, groups: u64) -> Result<Self, ConfigError> {
        let config = |group| boot.config_of(group).seed(boot.seed.wrapping_add(group));
        let mut node = Self {
            elections: Elections::new(&boot.config_of(groups), boot.seed)?,
            configs: (0..groups).map(config).collect(),
            shown: BTreeMap::new(),
            saving: None,
            unsaved: Vec::new(),
            restarts: 0,
            is_news: false,
        };
        for (group, config) in (0..).zip(node.configs.clone()) {
            node.elections.insert(boot.now, group, config)?;
        }
        node.show();
        Ok(node)
    }

    /// Updates what an observer sees.
    fn show(&mut self) {
        let elections = &self.elections;
        self.shown
            .retain(|group, _| elections.keys().any(|known| known == group));
        for group in elections.keys() {
            let is_saved =
                self.saving != Some(*group) && self.unsaved.iter().all(|(of, _)| of != group);
            let is_current = is_saved && !elections.has_news(group);
            if let Some(election) = elections.election(group)
                && (is_current || !self.shown.contains_key(group))
            {
                self.shown.insert(*group, election);
            }
        }
    }

    /// Removes a group and inserts it again from its hard state, as if only this election had crashed.
    fn restart(&mut self, now: Instant, group: u64) -> bool {
        let at = usize::try_from(group).ok();
        let config = at.and_then(|at| self.configs.get(at).cloned());
        let (Some(config), Some(saved)) = (config, self.elections.remove(now, &group)) else {
            return false;
        };
        self.unsaved.retain(|(of, _)| *of != group);
        self.unsaved.push((group, saved.clone()));
        self.restarts += 1;
        let seed = config.get_seed().unwrap_or_default();
        let config = config.seed(seed.wrapping_mul(31).wrapping_add(self.restarts));
        let inserted = self.elections.insert(now, group, config.restore(saved));
        inserted.is_ok()
    }
}

/// Whether a message is a heartbeat between two nodes for all their groups, or the answer to one.
fn is_shared_heartbeat<I>(message: &Message<I>) -> bool {
    matches!(
        message.kind,
        MessageKind::Link(LinkMessage::Heartbeat(_) | LinkMessage::HeartbeatResponse(_))
    )
}

impl<I: Id> Protocol for Node<I> {
    type Id = I;
    type Message = (u64, Message<I>);
    type Input = Input<I>;
    type Write = (u64, HardState<I>);
    type Saved = BTreeMap<u64, HardState<I>>;

    const SHOWS_WHILE_IT_SAVES: bool = true;

    fn receive(&mut self, now: Instant, from: &I, (group, message): Self::Message) {
        let message = Inbound::FromNode(from.clone(), message);
        let before = self.elections.link_heard_at(from);
        // Only a stopped node refuses a message.
        let _ = self.elections.handle(now, &group, message);
        self.is_news = self.elections.link_heard_at(from) > before;
        self.show();
    }

    fn ask(&mut self, now: Instant, (group, command): Input<I>) -> bool {
        let groups = match group {
            Some(group) => vec![group],
            None => (0..self.configs.len() as u64).collect(),
        };
        let mut is_taken = true;
        for group in groups {
            is_taken &= match command.clone() {
                None => self.restart(now, group),
                Some(command) => {
                    let input = Inbound::FromSelf(command);
                    self.elections.handle(now, &group, input).is_ok()
                }
            };
        }
        self.show();
        is_taken
    }

    fn handle_timeout(&mut self, now: Instant) {
        self.elections.handle_timeout(now);
        self.show();
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.elections.poll_timeout()
    }

    fn poll_output(&mut self, _: Instant) -> Option<Output<I, Self::Message, Self::Write>> {
        // The simulator polls again only after it has saved the last state.
        if self.saving.take().is_some() {
            self.show();
        }
        if let Some(save) = self.unsaved.pop() {
            self.saving = Some(save.0);
            return Some(Output::Save(save));
        }
        Some(match self.elections.poll_output()? {
            MsgRouter::ToSelf((group, state)) => {
                self.saving = Some(group);
                Output::Save((group, state.hard_state))
            }
            MsgRouter::ToNode(to, message) => Output::Send(to, message),
        })
    }

    fn write(saved: &mut Self::Saved, (group, hard_state): Self::Write) {
        saved.insert(group, hard_state);
    }

    fn is_saved(saved: &Self::Saved, (group, hard_state): &Self::Write) -> bool {
        saved.get(group) == Some(hard_state)
    }

    fn elections(&self) -> impl Iterator<Item = (u64, &Election<I>)> {
        self.shown
            .iter()
            .map(|(group, election)| (*group, election))
    }

    fn hard_states(saved: &Self::Saved) -> impl Iterator<Item = (u64, &HardState<I>)> {
        saved.iter().map(|(group, hard_state)| (*group, hard_state))
    }

    fn messages((group, message): &Self::Message) -> impl Iterator<Item = (u64, &Message<I>)> {
        iter::once((*group, message)).filter(|(_, message)| !is_shared_heartbeat(message))
    }

    fn heard(&self, from: &I, (group, message): &Self::Message) -> Vec<(u64, u64)> {
        match &message.kind {
            MessageKind::Heartbeat { .. } => vec![(*group, message.term)],
            MessageKind::Link(LinkMessage::Heartbeat(beat)) if self.is_news => {
                let hears = |group: &u64| self.elections.hears_link_heartbeat(group, from, beat);
                let heard = self.shown.iter().filter(|(group, _)| hears(group));
                heard
                    .map(|(group, election)| (*group, election.state().term()))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn may_have_heard(&self, from: &I, message: &Self::Message) -> Vec<(u64, u64)> {
        self.heard(from, message)
    }

    fn disconnected() -> Option<Self::Message> {
        Some((0, Message::disconnected(false)))
    }

    fn exited(&self) -> Option<Self::Message> {
        Some((0, Message::disconnected(true)))
    }

    fn label((group, message): &Self::Message) -> String {
        if is_shared_heartbeat(message) {
            format!("{:?}", message.kind)
        } else {
            format!("group {group}: {}", Election::label(message))
        }
    }
}

impl<I: Id> Cluster<Election<I>> {
    /// Returns a builder for a cluster whose nodes each take part in `groups` elections, as
    /// [`Groups`](crate::groups::Groups) does.
    ///
    /// An input is a pair of a group number and a [`Command`] for the node's election in that group. If the number is
    /// `None`, the input applies to all groups. If the command is `None`, the node restarts the election. Random runs
    /// send all of these inputs.
    pub fn groups(
        voters: impl IntoIterator<Item = I>,
        groups: u64,
    ) -> Builder<impl Protocol<Id = I, Input = (Option<u64>, Option<Command<I>>)>> {
        let input = move |rng: &mut Rng, ids: &[I]| {
            let group = rng.up_to(groups.saturating_sub(1));
            if rng.chance(200) {
                return Some((Some(group), None));
            }
            let command = random_command(rng, ids)?;
            let group = (!rng.chance(200)).then_some(group);
            Some((group, Some(command)))
        };
        // A request, a reply and an attachment per group, a shared heartbeat and its answer.
        let most = usize::try_from(groups).unwrap_or(usize::MAX);
        let most = most.saturating_mul(3).saturating_add(2);
        Cluster::of(voters, move |boot| Node::new(boot, groups))
            .inputs(input)
            .last_inputs(|rng, ids| Some((None, Some(last_voters(rng, ids)?))))
            .invariant(move || outputs_bounded::per_peer(most))
    }
}

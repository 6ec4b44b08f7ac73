//! An [`Election`] in the simulator.

use std::iter;
use std::time::Instant;

use super::invariant::{Invariant, outputs_bounded};
use super::protocol::{Output, Protocol, first_word};
use super::rng::Rng;
use crate::election::Election;
use crate::types::id::Id;
use crate::types::message::{Command, Inbound, Message, MessageKind, MsgRouter};
use crate::types::state::HardState;

impl<I: Id> Protocol for Election<I> {
    type Id = I;
    type Message = Message<I>;
    type Input = Command<I>;
    type Write = HardState<I>;
    type Saved = Option<HardState<I>>;

    fn receive(&mut self, now: Instant, from: &I, message: Message<I>) {
        // Only a stopped node refuses a message.
        let _ = self.handle(now, Inbound::FromNode(from.clone(), message));
    }

    fn ask(&mut self, now: Instant, input: Command<I>) -> bool {
        self.handle(now, Inbound::FromSelf(input)).is_ok()
    }

    fn handle_timeout(&mut self, now: Instant) {
        Self::handle_timeout(self, now);
    }

    fn poll_timeout(&self) -> Option<Instant> {
        Self::poll_timeout(self)
    }

    fn poll_output(&mut self, _: Instant) -> Option<Output<I, Message<I>, HardState<I>>> {
        Some(match Self::poll_output(self)? {
            MsgRouter::ToSelf(state) => Output::Save(state.hard_state),
            MsgRouter::ToNode(to, message) => Output::Send(to, message),
        })
    }

    fn write(saved: &mut Self::Saved, write: HardState<I>) {
        *saved = Some(write);
    }

    fn is_saved(saved: &Self::Saved, write: &HardState<I>) -> bool {
        // In term 0, a node without a store has promised nothing. A `Durable` node does not save that either.
        saved.as_ref() == Some(write) || write.term() == 0 && write.disk() == 0
    }

    fn elections(&self) -> impl Iterator<Item = (u64, &Election<I>)> {
        iter::once((0, self))
    }

    fn hard_states(saved: &Self::Saved) -> impl Iterator<Item = (u64, &HardState<I>)> {
        saved.iter().map(|hard_state| (0, hard_state))
    }

    fn messages(message: &Message<I>) -> impl Iterator<Item = (u64, &Message<I>)> {
        iter::once((0, message))
    }

    fn disconnected() -> Option<Message<I>> {
        Some(Message::disconnected(false))
    }

    fn exited(&self) -> Option<Message<I>> {
        Some(Message::disconnected(true))
    }

    fn label(message: &Message<I>) -> String {
        let more = match message.kind {
            MessageKind::PreVoteResponse { granted, .. }
            | MessageKind::VoteResponse { granted, .. } => {
                if granted {
                    " yes"
                } else {
                    " no"
                }
            }
            MessageKind::VoteRequest { transfer: true, .. } => " for a transfer",
            _ => "",
        };
        let voters = match &message.membership {
            Some(membership) => format!(" {:?}", membership.voters),
            None => String::new(),
        };
        format!(
            "{}{more}, term {}, membership {}{voters}",
            first_word(&message.kind),
            message.term,
            message.membership_version
        )
    }

    fn invariants() -> Vec<Box<dyn Invariant<Self>>> {
        // A request and a reply.
        vec![Box::new(outputs_bounded::per_peer(2))]
    }
}

/// A random command: other voters, a transfer, a resignation, another priority or fitness.
pub(super) fn random_command<I: Id>(rng: &mut Rng, ids: &[I]) -> Option<Command<I>> {
    Some(match rng.up_to(11) {
        0..=2 => Command::SetNodes(some_of(rng, ids)),
        3..=5 => Command::Transfer(rng.pick(ids)?.clone()),
        6 | 7 => Command::Resign,
        8 | 9 => Command::SetPriority(rng.up_to(2)),
        _ => Command::SetFit(rng.up_to(1) == 0),
    })
}

/// The command that sets the last voters of a run: some of the running nodes.
pub(super) fn last_voters<I: Id>(rng: &mut Rng, running: &[I]) -> Option<Command<I>> {
    (!running.is_empty()).then(|| Command::SetNodes(some_of(rng, running)))
}

/// One to five of these nodes.
fn some_of<I: Id>(rng: &mut Rng, ids: &[I]) -> Vec<I> {
    let mut left: Vec<&I> = ids.iter().collect();
    let mut chosen = Vec::new();
    let most = rng.up_to(4) + 1;
    while (chosen.len() as u64) < most && !left.is_empty() {
        let at = rng.below(left.len());
        chosen.push(left.swap_remove(at).clone());
    }
    chosen
}

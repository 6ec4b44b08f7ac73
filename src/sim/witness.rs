//! Nodes with a witness in the simulator. The register with its vote is a separate node, which can be slow, unreachable, or lose
//! answers.

use std::iter;
use std::time::Instant;

use super::builder::Builder;
use super::cluster::Cluster;
use super::election::random_command;
use super::faults::Faults;
use super::protocol::{Boot, Output, Protocol};
use super::register::{self, Operation};
use super::timing::Timing;
use crate::config::ConfigError;
use crate::election::Election;
use crate::types::id::Id;
use crate::types::message::{Command, Message, MsgRouter};
use crate::types::state::HardState;
use crate::witness::voter::{Action, Content, Outcome, Voter};

/// A node, or the register.
#[derive(Debug)]
enum Node<I> {
    Replica(Box<Replica<I>>),
    Register(Register<I>),
}

#[derive(Debug)]
struct Replica<I> {
    election: Election<I>,
    voter: Voter<I>,
    witness: I,
    /// The last version of the register that this node knows.
    version: Option<u64>,
    /// The number of the running operation.
    number: Option<u64>,
}

type Register<I> = register::Register<I, Content<I>>;
type Stored<I> = register::Stored<Content<I>>;
type Letter<I> = register::Letter<Message<I>, Content<I>>;

#[derive(Clone, Debug, Hash)]
enum Write<I> {
    HardState(HardState<I>),
    Register(Stored<I>),
}

#[derive(Clone, Debug, Default)]
enum Saved<I> {
    #[default]
    Nothing,
    Replica(HardState<I>),
    Register(Stored<I>),
}

impl<I: Id> Node<I> {
    fn new(boot: &Boot<'_, Self>, witness: &I) -> Result<Self, ConfigError> {
        if boot.id == witness {
            let stored = match boot.saved {
                Saved::Register(stored) => Some(stored),
                _ => None,
            };
            return Ok(Self::Register(Register::new(stored, None)));
        }
        let config = boot.config().witness(witness.clone());
        #[expect(clippy::cast_possible_truncation, reason = "any bits will do")]
        let voter = Voter::new(&config, witness.clone(), boot.seed as u32, boot.now);
        Ok(Self::Replica(Box::new(Replica {
            election: Election::new(config, boot.now)?,
            voter,
            witness: witness.clone(),
            version: None,
            number: None,
        })))
    }
}

impl<I: Id> Replica<I> {
    fn poll_output(&mut self, now: Instant) -> Option<Output<I, Letter<I>, Write<I>>> {
        loop {
            if let Some(answer) = self.voter.poll_answer() {
                Protocol::receive(&mut self.election, now, &self.witness, answer);
            }
            if let Some((number, action)) = self.voter.poll_action() {
                self.number = Some(number);
                let letter = Letter::Operation(Operation {
                    number,
                    before: self.version,
                    write: match action {
                        Action::Read => None,
                        Action::Swap(next) => Some(next),
                    },
                });
                return Some(Output::Send(self.witness.clone(), letter));
            }
            match self.election.poll_output()? {
                MsgRouter::ToSelf(state) => {
                    return Some(Output::Save(Write::HardState(state.hard_state)));
                }
                MsgRouter::ToNode(to, message) if to == self.witness => {
                    self.voter.receive(now, message);
                }
                MsgRouter::ToNode(to, message) => {
                    return Some(Output::Send(to, Letter::Peer(message)));
                }
            }
        }
    }
}

impl<I: Id> Protocol for Node<I> {
    type Id = I;
    type Message = Letter<I>;
    type Input = Command<I>;
    type Write = Write<I>;
    type Saved = Saved<I>;

    fn receive(&mut self, now: Instant, from: &I, message: Letter<I>) {
        match (self, message) {
            (Self::Register(register), Letter::Operation(operation)) => {
                register.operate(from, operation);
            }
            (Self::Replica(node), Letter::Done(done)) => {
                // The network can repeat a read. The voter ignores the second answer, so its version must not go into the next swap.
                if node.number.take_if(|it| *it == done.number).is_some() {
                    node.version = done.version;
                }
                let outcome = match done.outcome {
                    register::Outcome::Read(content) => Outcome::Read(content),
                    register::Outcome::Swapped => Outcome::Swapped,
                    register::Outcome::Conflict => Outcome::Conflict,
                    register::Outcome::Failed => Outcome::Unknown,
                };
                node.voter.handle(now, done.number, outcome);
            }
            (Self::Replica(node), Letter::Peer(message)) => {
                Protocol::receive(&mut node.election, now, from, message);
            }
            _ => {}
        }
    }

    fn ask(&mut self, now: Instant, command: Command<I>) -> bool {
        match self {
            Self::Replica(node) => Protocol::ask(&mut node.election, now, command),
            // Somebody deletes the value.
            Self::Register(register) => {
                matches!(command, Command::SetFit(_)) && register.edit(None, false)
            }
        }
    }

    fn handle_timeout(&mut self, now: Instant) {
        if let Self::Replica(node) = self {
            node.election.handle_timeout(now);
            node.voter.handle_timeout(now);
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        match self {
            Self::Replica(node) => {
                let election = node.election.poll_timeout();
                election
                    .into_iter()
                    .chain([node.voter.poll_timeout()])
                    .min()
            }
            Self::Register(_) => None,
        }
    }

    fn poll_output(&mut self, now: Instant) -> Option<Output<I, Letter<I>, Write<I>>> {
        match self {
            Self::Replica(node) => node.poll_output(now),
            Self::Register(register) => Some(match register.poll_output()? {
                Output::Save(stored) => Output::Save(Write::Register(stored)),
                Output::Append(stored) => Output::Append(Write::Register(stored)),
                Output::Send(to, letter) => Output::Send(to, letter),
            }),
        }
    }

    fn write(saved: &mut Saved<I>, write: Write<I>) {
        *saved = match write {
            Write::HardState(hard_state) => Saved::Replica(hard_state),
            Write::Register(stored) => Saved::Register(stored),
        };
    }

    fn is_saved(saved: &Saved<I>, write: &Write<I>) -> bool {
        matches!((saved, write), (Saved::Replica(saved), Write::HardState(hard_state)) if saved == hard_state)
    }

    fn elections(&self) -> impl Iterator<Item = (u64, &Election<I>)> {
        let election = match self {
            Self::Replica(node) => Some(&node.election),
            Self::Register(_) => None,
        };
        election.into_iter().map(|election| (0, election))
    }

    fn hard_states(saved: &Saved<I>) -> impl Iterator<Item = (u64, &HardState<I>)> {
        let hard_state = match saved {
            Saved::Replica(hard_state) => Some(hard_state),
            Saved::Register(stored) => stored.content.as_ref().map(Content::hard_state),
            Saved::Nothing => None,
        };
        hard_state.into_iter().map(|hard_state| (0, hard_state))
    }

    fn messages(letter: &Letter<I>) -> impl Iterator<Item = (u64, &Message<I>)> {
        let message = match letter {
            Letter::Peer(message) => Some(message),
            _ => None,
        };
        iter::zip(iter::repeat(0), message)
    }

    /// The witness has heard a leader once its promise to that leader is written.
    fn may_have_heard(&self, from: &I, letter: &Letter<I>) -> Vec<(u64, u64)> {
        match (self, letter) {
            (Self::Register(register), Letter::Operation(operation)) => {
                let is_written =
                    register.written.as_ref() == Some(&(from.clone(), operation.number));
                let promised = operation
                    .write
                    .as_ref()
                    .and_then(Content::promised)
                    .filter(|(leader, _)| is_written && leader == from);
                promised.map(|(_, term)| (0, *term)).into_iter().collect()
            }
            _ => self.heard(from, letter),
        }
    }

    fn is_passive(saved: &Saved<I>) -> bool {
        matches!(saved, Saved::Register(_))
    }

    fn disconnected() -> Option<Letter<I>> {
        Some(Letter::Peer(Message::disconnected(false)))
    }

    fn exited(&self) -> Option<Letter<I>> {
        Some(Letter::Peer(Message::disconnected(true)))
    }

    fn label(letter: &Letter<I>) -> String {
        letter.label(<Election<I> as Protocol>::label)
    }
}

impl<I: Id> Cluster<Election<I>> {
    /// Returns a builder for a cluster with a [witness](crate::Witnessed), which consists of the given voters and a
    /// register that holds one more vote.
    ///
    /// Random runs also make the register unreachable, slow it down, drop its responses and delete its value.
    pub fn witnessed(
        voters: impl IntoIterator<Item = I>,
        witness: I,
    ) -> Builder<impl Protocol<Id = I, Input = Command<I>>> {
        let id = witness.clone();
        let faults = Faults::none().crashes().cuts().pauses().stalls();
        Cluster::of(voters, move |boot| Node::new(boot, &id))
            .joiners([witness])
            .slow_hosts(Timing::leaves_slow_hosts)
            .inputs(|rng, ids| {
                // The voters stay as they are.
                let command = random_command(rng, ids)?;
                Some(match command {
                    Command::SetNodes(_) => Command::Resign,
                    command => command,
                })
            })
            .faults(faults.clocks().conditions().inputs())
    }
}

//! Programs that reach a replica, but not its register. They never stop, so no invariant may depend on their absence.

use std::sync::Arc;
use std::time::Instant;

use super::Process;
use crate::anywhere::{
    Action, Election, Entry, Input, Message, Outcome, Output, Record, Settings, Standing,
};
use crate::id::Id;
use crate::sim::rng::Rng;

/// The numbers of these processes. Those of replicas are lower.
const FOREIGN: u32 = u32::MAX;
const FORGER: u32 = u32::MAX - 1;

/// The strangers around one replica.
#[derive(Debug)]
pub(super) struct Strangers<I> {
    victim: Process<I>,
    settings: Settings,
    /// The leader of another register, with greater tokens. It takes the replica for one of its followers.
    foreign: Election<Process<I>>,
    /// Some messages that the replica has sent or received.
    copies: Vec<Message<Process<I>>>,
    /// The round of the replica's last heartbeat to the forger.
    round: u64,
    acts_at: Instant,
    rng: Rng,
}

impl<I: Id> Strangers<I> {
    pub(super) fn new(victim: Process<I>, mut settings: Settings, now: Instant) -> Self {
        settings.date += 1 << 30;
        Self {
            foreign: Election::new((victim.0.clone(), FOREIGN), settings, now),
            rng: Rng::new(victim.1.into()),
            victim,
            settings,
            copies: Vec::new(),
            round: 0,
            acts_at: now,
        }
    }

    pub(super) fn overhear(&mut self, message: &Message<Process<I>>) {
        if self.rng.chance(100) {
            self.copies.insert(0, message.clone());
            self.copies.truncate(8);
        }
    }

    /// Sees a message of the replica. Returns whether it is for a stranger.
    pub(super) fn take(&mut self, now: Instant, to: u32, message: &Message<Process<I>>) -> bool {
        self.overhear(message);
        match (to, message) {
            (FORGER, Message::Heartbeat { round, .. }) => self.round = *round,
            (FOREIGN, _) => self.tell_foreign(now, message.clone()),
            _ => {}
        }
        to >= FORGER
    }

    fn tell_foreign(&mut self, now: Instant, message: Message<Process<I>>) {
        let input = Input::Message(self.victim.clone(), message);
        self.foreign.handle(now, input);
    }

    /// The next inputs for the replica, about once per heartbeat.
    pub(super) fn act(&mut self, now: Instant) -> Vec<Input<Process<I>>> {
        if now < self.acts_at {
            return Vec::new();
        }
        self.acts_at = now + self.settings.promise / 6;
        let standing = Standing {
            is_fit: true,
            priority: u64::MAX,
            ..Standing::default()
        };
        let round = self.round;
        let follows = [Message::Hello, Message::Answer { round, standing }];
        let forged = follows.into_iter().chain(self.forge());
        let mut all: Vec<_> = forged.map(|message| (FORGER, message)).collect();
        self.tell_foreign(now, Message::Hello);
        while let Some(output) = self.foreign.poll_output() {
            match output {
                Output::Send(_, message) => all.push((FOREIGN, message)),
                Output::Operate(number, action) => {
                    let done = Input::Done(number, self.operate(&action));
                    self.foreign.handle(now, done);
                }
            }
        }
        let guest = |(from, message)| Input::Guest((self.victim.0.clone(), from), message);
        all.into_iter().map(guest).collect()
    }

    /// The other register is free, and takes every write.
    fn operate(&self, action: &Action<Process<I>>) -> Outcome<Process<I>> {
        let free = Record::first(true, self.settings.lifetime);
        let record = self.foreign.record().cloned().unwrap_or(free);
        let version = Some("0".into());
        match action {
            Action::Read => Outcome::Read(Some(Arc::new(Entry { version, record }))),
            Action::Swap(..) => Outcome::Swapped("0".into()),
        }
    }

    /// A copy of an old message. A heartbeat keeps its real version, but mostly names the forger as the leader.
    fn forge(&mut self) -> Option<Message<Process<I>>> {
        let me = (self.victim.0.clone(), FORGER);
        let mut message = self.copies.get(self.rng.below(8))?.clone();
        match &mut message {
            Message::Heartbeat { entry, is_over, .. } if self.rng.chance(800) => {
                let record = &mut Arc::make_mut(entry).record;
                record.token += 1 << self.rng.below(40);
                (record.leader, record.members) = (Some(me), vec![self.victim.clone()]);
                (record.is_free, *is_over) = (self.rng.chance(500), self.rng.chance(500));
            }
            Message::Hello | Message::Heir(_) => message = Message::Heir(me.into()),
            Message::Answer { .. } if self.rng.chance(50) => message = Message::Ended,
            _ => {}
        }
        Some(message)
    }
}

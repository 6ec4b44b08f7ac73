//! Tells the messages of guests from those of replicas, and tells the operator about guests.

use super::{Election, Input, Message, Seat};
use crate::transport::is_guest;

/// A replica of an earlier release that takes over sends a few heartbeats before the register has confirmed it.
const USUAL: u64 = 16;

#[derive(Default)]
pub(super) struct Guests {
    hellos: u64,
    heartbeats: u64,
}

impl Guests {
    pub(super) fn sort(
        &mut self,
        from: Seat,
        message: Message<Seat>,
        election: &Election<Seat>,
    ) -> Input<Seat> {
        // Only with certificates does this replica itself have the id of a guest. Then every sender has shown one.
        if !is_guest(from.suffix()) || is_guest(election.me.suffix()) {
            return Input::Message(from, message);
        }
        match message {
            Message::Hello if election.leads() && !election.peers.contains_key(&from) => {
                self.hellos += 1;
                if self.hellos.is_power_of_two() {
                    tracing::info!(
                        peer = ?from, times = self.hellos,
                        "a follower runs an earlier release or is a stranger: it gets no work while this leader runs"
                    );
                }
            }
            Message::Heartbeat { .. } if !election.is_named(&from) => {
                self.heartbeats += 1;
                if self.heartbeats >= USUAL && self.heartbeats.is_power_of_two() {
                    tracing::warn!(
                        peer = ?from, times = self.heartbeats,
                        "ignored a leader that the register does not name: if it belongs to this service, give both the same register"
                    );
                }
            }
            _ => {}
        }
        Input::Guest(from, message)
    }
}

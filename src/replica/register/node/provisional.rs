//! Replaces the election of a node that began before its name or address was known. `startup.rs` says when that happens.

use std::mem::discriminant;

use super::RegisterNode;
use crate::register_election::{Input, ReplicaId};

impl RegisterNode {
    /// Makes this node remember what its owner tells it, for [`replace_election`](Self::replace_election).
    pub(in crate::replica::register) fn provisional(mut self) -> Self {
        self.early_inputs = Some(Vec::new());
        self
    }

    /// Keeps the newest input of each kind, and the one that announces each schedule.
    pub(super) fn remember_if_provisional(&mut self, input: &Input<ReplicaId>) {
        let Some(inputs) = &mut self.early_inputs else {
            return;
        };
        match input {
            Input::SetFit(_) | Input::SetJobFit(_) | Input::SetPriority(_) | Input::Stop => {
                inputs.retain(|earlier| discriminant(earlier) != discriminant(input));
            }
            Input::RaiseMark(..) => {}
            _ => return,
        }
        inputs.push(input.clone());
    }

    /// Continues with the election and the register of `new`. The views that the program holds stay connected to this node.
    ///
    /// The provisional election has never read a record, so it has made no promise that could be lost.
    pub(in crate::replica::register) fn replace_election(&mut self, new: Self) {
        (self.election, self.client, self.me) = (new.election, new.client, new.me);
        self.state_built_from = None;
        if self.shares.is_some() {
            self.election.set_shares(self.settings.shares);
        }
        for input in self.early_inputs.take().unwrap_or_default() {
            self.handle(input);
        }
    }
}

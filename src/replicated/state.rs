//! A [`StateMachine`] behind a trait object, so that the machine, the handle and the servers are compiled once for all types of state.

use std::any::{Any, TypeId};

use super::{StateMachine, answer};
use crate::agreement::Undecodable;
use crate::encoding::document::{self, Decoder, Value};
use crate::raft::relay::Decode;

/// The state of any [`StateMachine`].
pub(super) trait State: Any + Value + Send + Sync {
    /// See [`document::streamed_hash`].
    fn streamed_hash(&self) -> Option<u64>;

    fn state_type(&self) -> &'static StateType;

    /// Decodes and applies a command, and returns the encoded answer and its digest. Fails if the command cannot be decoded.
    fn apply_encoded(&mut self, command: &[u8], rules: u32) -> Result<(Vec<u8>, u64), String>;

    /// Applies a command that another copy has applied, and returns only the digest of the answer.
    fn apply_again(&mut self, command: &[u8], rules: u32) -> Option<u64>;

    /// See [`StateMachine::cheap_copy`].
    fn boxed_copy(&self) -> Option<Box<dyn State>>;
}

impl<T: StateMachine> State for T {
    fn streamed_hash(&self) -> Option<u64> {
        document::streamed_hash(self)
    }

    fn state_type(&self) -> &'static StateType {
        StateType::of::<T>()
    }

    fn apply_encoded(&mut self, command: &[u8], rules: u32) -> Result<(Vec<u8>, u64), String> {
        let answer = self.apply(document::decode(command)?, rules);
        let digest = answer::digest(&answer);
        Ok((
            answer::encode_digested(&answer, digest),
            digest.unwrap_or(0),
        ))
    }

    fn apply_again(&mut self, command: &[u8], rules: u32) -> Option<u64> {
        let answer = self.apply(document::decode_lossy(command, 0).ok()?.0, rules);
        Some(answer::digest(&answer).unwrap_or(0))
    }

    fn boxed_copy(&self) -> Option<Box<dyn State>> {
        Some(Box::new(self.cheap_copy()?))
    }
}

impl dyn State {
    /// A node and its handles get their type together, so they never see `None`.
    pub(super) fn downcast<T: 'static>(&self) -> Option<&T> {
        <dyn Any>::downcast_ref(self)
    }
}

/// A state, and the names of the fields with data that its type has dropped.
type Decoded = Result<(Box<dyn State>, Vec<String>), String>;

/// The operations of a [`StateMachine`] type that need no instance of it.
pub(super) struct StateType {
    pub(super) id: TypeId,
    pub(super) rules: u32,
    pub(super) has_no_side_effects: bool,
    pub(super) decoder: Decoder<'static>,
    pub(super) default: fn() -> Box<dyn State>,
    pub(super) decode: fn(&[u8], usize) -> Decoded,
    /// Fails if a command cannot be decoded.
    pub(super) check_command: Decode,
}

impl StateType {
    pub(super) fn of<T: StateMachine>() -> &'static Self {
        &const {
            Self {
                id: TypeId::of::<T>(),
                rules: T::RULES,
                has_no_side_effects: T::NO_SIDE_EFFECTS,
                decoder: Decoder::of::<T>(),
                default: || Box::new(T::default()),
                decode: |bytes, limit| {
                    let (state, lost) = document::decode_lossy::<T>(bytes, limit)?;
                    Ok((Box::new(state), lost))
                },
                check_command: |it| {
                    let decoded = document::caught(|| document::decode::<T::Command>(it).map(drop));
                    decoded.map_err(|cause| Undecodable { cause })
                },
            }
        }
    }
}

//! A [`StateMachine`] behind a trait object, so that the machine, the handle and the servers are compiled once for all types of state.

use std::any::{Any, TypeId};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{StateMachine, answer};
use crate::agreement::Undecodable;
use crate::encoding::document::{self, Decoder, Value};
use crate::raft::relay::Decode;

/// The state of any [`StateMachine`].
pub(super) trait State: Any + Value + Send + Sync {
    fn state_type(&self) -> &'static StateType;

    /// Decodes and applies a command, and returns the encoded answer and its digest. Fails if the command cannot be decoded.
    fn apply_encoded(&mut self, command: &[u8], rules: u32) -> Result<(Vec<u8>, u64), String>;

    /// Applies a command that another copy has applied, and returns only the digest of the answer.
    fn apply_again(&mut self, command: &[u8], rules: u32) -> Option<u64>;

    /// See [`StateMachine::cheap_copy`].
    fn boxed_copy(&self) -> Option<Box<dyn State>>;
}

impl<T: StateMachine> State for T {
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
        let answer = self.apply(decode_again(command)?, rules);
        Some(answer::digest(&answer).unwrap_or(0))
    }

    fn boxed_copy(&self) -> Option<Box<dyn State>> {
        Some(Box::new(self.cheap_copy()?))
    }
}

/// Decodes a document that this node has accepted before. It skips the search for lost fields, unless the type denies unknown ones.
fn decode_again<V: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<V> {
    let lossy = || Some(document::decode_lossy(bytes, usize::MAX).ok()?.0);
    document::from_bytes(bytes).ok().or_else(lossy)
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
    pub(super) decode: fn(&[u8]) -> Decoded,
    pub(super) decode_again: fn(&[u8]) -> Option<Box<dyn State>>,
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
                decode: |bytes| {
                    let (state, lost) = document::decode_lossy::<T>(bytes, usize::MAX)?;
                    Ok((Box::new(state), lost))
                },
                decode_again: |bytes| Some(Box::new(decode_again::<T>(bytes)?)),
                check_command: |it| {
                    let decoded = document::caught(|| document::decode::<T::Command>(it).map(drop));
                    decoded.map_err(|cause| Undecodable { cause })
                },
            }
        }
    }
}

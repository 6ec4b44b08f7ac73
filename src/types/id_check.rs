//! Refuses an id that postcard does not read back equal, before the id is stored or sent.
//!
//! Postcard writes an untagged enum or a struct with a skipped field without an error. Only the reader fails, and it would blame a healthy
//! disk or peer. The result depends on the value, so each id is checked, and not only its type.

use std::any::type_name;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::types::id::Id;
use crate::types::membership::Membership;

/// Returns the reason if the id does not read back equal.
pub(crate) fn check_id<I: Id + Serialize + DeserializeOwned>(id: &I) -> Result<(), String> {
    // Other data follows an id. An id that reads too few or too many bytes shifts its second copy or the last byte.
    let bytes = postcard::to_vec(&(id, id, u8::MAX));
    let fault = match bytes
        .as_deref()
        .map(postcard::take_from_bytes::<(I, I, u8)>)
    {
        Ok(Ok(((first, second, u8::MAX), []))) if first == *id && second == *id => return Ok(()),
        Ok(_) => "does not read back equal from postcard",
        Err(_) => "cannot be written by postcard",
    };
    Err(format!(
        "the node id {id:?} of type `{}` {fault}: use a string or an integer as the id, or derive `Serialize` and `Deserialize` without \
         attributes such as `untagged`, `tag`, `flatten`, `skip` and `skip_serializing_if`",
        type_name::<I>()
    ))
}

pub(crate) fn check_membership<I: Id + Serialize + DeserializeOwned>(
    membership: &Membership<I>,
) -> Result<(), String> {
    let members = membership.voters.iter().chain(&membership.learners);
    members.chain(&membership.target).try_for_each(check_id)
}

/// A [`check_state`] for code that does not know that the id can be deserialized.
#[cfg(any(feature = "file", feature = "raft-redb"))]
pub(crate) type StateCheck<I> = fn(&crate::types::state::HardState<I>) -> Result<(), String>;

#[cfg(any(feature = "file", feature = "raft-redb"))]
pub(crate) fn check_state<I: Id + Serialize + DeserializeOwned>(
    state: &crate::types::state::HardState<I>,
) -> Result<(), String> {
    check_membership(&state.membership)?;
    let own = state.own.as_deref();
    let listed = own.into_iter().flat_map(|own| &own.listed);
    let request = own.and_then(|own| own.request.as_ref());
    let requested = request.into_iter().flat_map(|request| &request.nodes);
    let mut ids = state.voted_for.iter().chain(listed).chain(requested);
    ids.try_for_each(check_id)
}

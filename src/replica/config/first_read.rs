//! Applies the settings that depend on whether the register knows the service: a [doubtful](super::doubt) one needs a service that
//! exists, and a [permission](super::permission) declares a new one.

use std::time::Duration;

use super::doubt::Doubt;
use super::permission::Day;
use super::{ReplicaConfig, ReplicaError};
use crate::register::probe::BoxError;
use crate::register::{Opened, Register, read_shared};
use crate::register_election::{Record, ReplicaId};

/// The part of a replica that makes its [first read](ReplicaConfig::first_read).
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum FirstRead {
    /// The node makes it before its first operation.
    ByNode,
    /// The startup makes it before the final node exists, so that a refusal can end the replica.
    ByStartup,
}

/// What a register says about a service.
#[derive(PartialEq)]
enum Found {
    /// It has no value, or only the record with this version, with which a replica has begun to wait for that reason.
    Nothing(Option<String>),
    /// Nobody leads.
    Free,
    /// Somebody may lead.
    InUse,
}

async fn look_up<R: Register>(register: &R, name: &str) -> Result<Found, BoxError> {
    let Some((found, others)) = read_shared(register).await? else {
        return Ok(Found::Nothing(None));
    };
    if others.holder.is_some() || Record::<ReplicaId>::decode(&found.value).is_none() {
        return Ok(Found::InUse);
    }
    // The value may belong to another service. The election reports that.
    let Ok(record) = Record::<ReplicaId>::from_bytes(name, Duration::ZERO, &found.value) else {
        return Ok(Found::InUse);
    };
    // After a deletion, replicas put the progress of their schedules into that record.
    let has_past = record.rank() != (0, 0) || record.watermarks().next().is_some();
    Ok(match (record.is_free, has_past || others.have_written) {
        (true, _) => Found::Free,
        (false, true) => Found::InUse,
        (false, false) => Found::Nothing(Some(found.version)),
    })
}

/// Writes the empty value, which says that nobody leads, unless the register knows the service. Returns whether it has written.
pub(crate) async fn declare_new<R: Register>(register: &R, name: &str) -> Result<bool, BoxError> {
    // This reads first, because a store that ignores the condition of a write would overwrite the value.
    let Found::Nothing(version) = look_up(register, name).await? else {
        return Ok(false);
    };
    let written = register.swap(version, Vec::new()).await;
    Ok(written.map_err(Into::into)?.is_some())
}

impl Doubt {
    /// Requires that the service exists in `register`, and that the one that was probably meant has no leader beside it.
    ///
    /// The outer error is that of the register. The inner one refuses the settings.
    pub(crate) async fn check<R: Register>(
        &self,
        register: &R,
        name: &str,
    ) -> Result<Result<(), ReplicaError>, BoxError> {
        if matches!(look_up(register, name).await?, Found::Nothing(_)) {
            return Ok(Err(self.refusal()));
        }
        let opened = (register as &(dyn std::any::Any + Send + Sync)).downcast_ref::<Opened>();
        let other = self
            .meant
            .as_deref()
            .and_then(|it| Some((opened?.renamed(it)?, it)));
        // This replica may lack the right to read the other place.
        if let Some((other, meant)) = other
            && look_up(&other, meant).await.ok() == Some(Found::InUse)
        {
            return Ok(Err(self.conflict(meant)));
        }
        Ok(Ok(()))
    }
}

impl ReplicaConfig {
    /// A replica that never leads may have read-only credentials.
    fn may_declare_new(&self) -> bool {
        self.can_lead
            && self
                .permission()
                .is_ok_and(|it| it.is_valid_on(Day::today()))
    }

    /// Whether [`first_read`](Self::first_read) has anything to do.
    pub(crate) fn needs_first_read(&self) -> bool {
        self.doubt().is_some() || self.may_declare_new()
    }

    /// Runs once, before the election reads the register. A value that disappears later was deleted, whatever the settings say.
    ///
    /// The outer error is that of the register, so try again. The inner one refuses the settings.
    pub(crate) async fn first_read<R: Register>(
        &self,
        register: &R,
        name: &str,
    ) -> Result<Result<(), ReplicaError>, BoxError> {
        if let Some(doubt) = self.doubt() {
            return doubt.check(register, name).await;
        }
        if self.may_declare_new() && declare_new(register, name).await? {
            let setting = self.name("new_cluster");
            tracing::info!(
                "{setting} declares that this service is new, so its first election does not wait"
            );
        }
        Ok(Ok(()))
    }
}

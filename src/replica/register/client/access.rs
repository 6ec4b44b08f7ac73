//! [`Access`]: turns one action of the election into calls of the register, and its values into records.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::register::probe::{BoxError, Operation, Probe};
use crate::register::{Others, Register, RegisterError, read_shared, swap_or_restore};
use crate::register_election::{Action, Outcome, Record, ReplicaId, VersionedRecord};
use crate::replica::ReplicaConfig;
use crate::runtime::clock::seed;

/// The register refuses a write from the version that it returns for reads.
#[derive(Debug)]
pub(super) struct RefusesOwnVersion;

impl fmt::Display for RefusesOwnVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a write was rejected although it was based on the current version: look for a lock on the value, or for \
             a cache in front of the register")
    }
}

impl Error for RefusesOwnVersion {}

/// The circumstances of a write.
#[derive(Clone, Copy, Default)]
pub(super) struct Hints {
    /// The register has refused this version before. So another refusal is a conflict only if the version has really changed.
    pub(super) was_refused: bool,
    /// No other replica can have led since this version, because this one has a lease or has just read the version.
    pub(super) is_current: bool,
}

/// Begins one attempt at an action.
pub(super) type Operate =
    Box<dyn Fn(Action<ReplicaId>, Hints) -> Operation<Outcome<ReplicaId>> + Send>;

pub(super) struct Access<R> {
    pub(super) register: Arc<R>,
    pub(super) service: Arc<str>,
    pub(super) me: ReplicaId,
    pub(super) lifetime: Duration,
}

impl<R: Register> Access<R> {
    pub(super) fn probe(&self) -> Probe {
        let (service, lifetime) = (Arc::clone(&self.service), self.lifetime);
        Probe::new(Arc::clone(&self.register), move || {
            let record = Record::<ReplicaId>::first(false, lifetime);
            record.salted(seed()).to_bytes(&service)
        })
    }

    /// With `unapplied` settings, each attempt begins with their [first read](ReplicaConfig::first_read), until one has passed it.
    pub(super) fn into_operate(self, unapplied: Option<ReplicaConfig>) -> Operate {
        let shared = Arc::new((self, unapplied, AtomicBool::new(false)));
        Box::new(move |action, hints| {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (access, unapplied, has_passed) = &*shared;
                if let Some(config) = unapplied.as_ref().filter(|_| !has_passed.load(Relaxed)) {
                    // A bare node has no way to fail, so it logs a refusal like a failure of the register, and never writes.
                    (config.first_read(&*access.register, &access.service)).await??;
                    has_passed.store(true, Relaxed);
                }
                match action {
                    Action::Read => access.read().await,
                    Action::Swap(before, record) => access.swap(before, &record, hints).await,
                }
            })
        })
    }

    async fn read(&self) -> Result<Outcome<ReplicaId>, BoxError> {
        let Some((found, others)) = read_shared(&*self.register).await? else {
            return Ok(Outcome::Read(None));
        };
        Ok(Outcome::Read(Some(Arc::new(VersionedRecord {
            record: self.interpret(&found.value, others)?,
            version: Some(found.version.into()),
        }))))
    }

    /// Decodes a value, and adds what client-go programs have written into the same Lease.
    fn interpret(&self, value: &[u8], others: Others) -> Result<Record<ReplicaId>, RegisterError> {
        let mut record = Record::from_bytes(&self.service, self.lifetime, value)?;
        // A record in which this replica leads stays unchanged, or the replica would not recognize its own write.
        if others.have_written && record.leader.as_ref() != Some(&self.me) {
            record = record.shared();
        }
        Ok(match others.holder {
            None => record,
            Some((name, _)) if name == self.me.id.as_str() => {
                tracing::warn!(
                    "the register: the Lease's streamraft/value annotation was removed or replaced externally, so this \
                     replica is rewriting it"
                );
                Record::first(false, self.lifetime)
            }
            Some((name, duration)) => record.held(Others::quote(&name), duration),
        })
    }

    async fn swap(
        &self,
        before: Option<Arc<str>>,
        record: &Record<ReplicaId>,
        hints: Hints,
    ) -> Result<Outcome<ReplicaId>, BoxError> {
        let (register, value) = (&*self.register, record.to_bytes(&self.service));
        let before = before.map(|before| before.to_string());
        let swapped = match hints.is_current {
            true => swap_or_restore(register, before.clone(), value).await?,
            false => (register.swap(before.clone(), value).await).map_err(Into::into)?,
        };
        if let Some(version) = swapped {
            return Ok(Outcome::Swapped(version.into()));
        }
        // A register that refuses its own version would make the replica read and write in a tight loop, with nothing in the log.
        if hints.was_refused {
            let found = read_shared(register).await?;
            if found.map(|(found, _)| found.version) == before {
                return Err(RefusesOwnVersion.into());
            }
        }
        Ok(Outcome::Conflict)
    }
}

//! Access to a register that never changes or creates the service's value, for `streamraft status` and `streamraft check`.
//!
//! Postgres rolls a write back, and Kubernetes has a dry run. Files and object stores have neither, so they get a temporary value.

use std::fs;

use super::{File, Kind, Opened, Register, RegisterError};
use crate::clock::seed;

const IGNORES_CONDITION: &str = "two replicas could lead at once, so replicas refuse to lead: use a store with conditional writes";

/// A running leader may write between a read and a write of the check, which is a real conflict.
const ATTEMPTS: usize = 3;

/// How the writes were tested, and what the operator should know although they have passed.
pub(crate) type Tested = (&'static str, Option<String>);

impl Opened {
    /// From now on, a read creates nothing.
    pub(crate) fn for_inspection(mut self) -> Self {
        match &mut self.kind {
            Kind::Postgres(row) => row.is_dry_run = true,
            Kind::Kubernetes(lease) => lease.is_dry_run = true,
            Kind::File(_) | Kind::Object(_) => {}
        }
        self
    }

    /// Tests the rights to write, and the conditions of a write. Call it only [for inspection](Self::for_inspection). `blank` is a
    /// value that gives nobody any rights.
    pub(crate) async fn test_writes(&self, blank: &[u8]) -> Result<Tested, RegisterError> {
        let suffix = format!(".check-{:08x}", seed() as u32);
        match &self.kind {
            Kind::Postgres(_) => {
                let note = self.rehearse("outdated".to_owned(), blank).await?;
                Ok(("in transactions that were rolled back", note))
            }
            Kind::Kubernetes(lease) => {
                let note = self.rehearse(lease.outdated_version(), blank).await?;
                Ok(("as a dry run of the API server", note))
            }
            Kind::File(file) => {
                let mut path = file.path.clone().into_os_string();
                path.push(suffix);
                let tested = self.run(write_for_real(&File::new(&path)?)).await;
                // Both files are missing if the first write has failed.
                let _ = fs::remove_file(&path);
                path.push(".lock");
                let _ = fs::remove_file(&path);
                tested.map(|()| ("on a temporary file beside the value", None))
            }
            Kind::Object(object) => {
                let scratch = self.run(async { object.scratch(&suffix) }).await?;
                let tested = self.run(write_for_real(&scratch)).await;
                let left = self.run(scratch.delete()).await.err();
                let note = left.map(|it| format!("delete the temporary object by hand: {it}"));
                tested.map(|()| ("on a temporary object beside the value", note))
            }
        }
    }

    /// Sends the writes of a replica to a server that discards them.
    async fn rehearse(
        &self,
        outdated: String,
        blank: &[u8],
    ) -> Result<Option<String>, RegisterError> {
        let current = async || match &self.kind {
            Kind::Kubernetes(lease) => Ok(self.run(lease.read_shared()).await?.map(|it| it.0)),
            _ => self.read().await,
        };
        for _ in 0..ATTEMPTS {
            let found = current().await?;
            let (version, value) = found.map(|it| (it.version, it.value)).unzip();
            let value = value.unwrap_or_else(|| blank.to_vec());
            if self.swap(version.clone(), value.clone()).await?.is_none() {
                continue;
            }
            if self.swap(Some(outdated), value.clone()).await?.is_some() {
                return Err(accepts_outdated());
            }
            if version.is_none() {
                return Ok(None);
            }
            return match self.swap(None, value).await {
                Ok(None) => Ok(None),
                Ok(Some(_)) => Err(creates_again()),
                Err(error) => Ok(Some(format!(
                    "replicas could not recreate the value if it were deleted: {error}"
                ))),
            };
        }
        Err(refuses_current())
    }
}

async fn write_for_real(
    scratch: &impl Register<Error = RegisterError>,
) -> Result<(), RegisterError> {
    // The version in S3 is a digest of the value, so all values differ.
    let swap = async |before, number: u8| scratch.swap(before, vec![b'0' + number]).await;
    let first = swap(None, 1).await?.ok_or_else(refuses_current)?;
    if swap(None, 2).await?.is_some() {
        return Err(creates_again());
    }
    let second = swap(Some(first.clone()), 3).await?;
    let second = second.ok_or_else(refuses_current)?;
    if swap(Some(first), 4).await?.is_some() {
        return Err(accepts_outdated());
    }
    if scratch.read().await?.map(|it| it.version) != Some(second) {
        return Err(RegisterError::new(
            "a read has not returned the newest write: connect to the store itself, without a cache or a read replica",
        ));
    }
    Ok(())
}

fn creates_again() -> RegisterError {
    RegisterError::new(format!(
        "the store has created a value that exists already (If-None-Match): {IGNORES_CONDITION}"
    ))
}

fn accepts_outdated() -> RegisterError {
    RegisterError::new(format!(
        "the store has accepted a write from an outdated version (If-Match): {IGNORES_CONDITION}"
    ))
}

fn refuses_current() -> RegisterError {
    RegisterError::new(
        "the store refuses a write from the current version: look for a lock, a policy or a trigger on the value, or for a cache in between",
    )
}

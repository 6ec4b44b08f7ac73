//! Access to a register that never changes or creates the service's value, for `streamraft status` and `streamraft check`.
//!
//! Postgres rolls a write back, and Kubernetes has a dry run. Files and object stores have neither, so they get a temporary value.

use std::fs;
use std::time::Duration;

use super::{File, Kind, Opened, Register, RegisterError};
use crate::runtime::clock::{now, seed};

const IGNORES_CONDITION: &str = "two replicas could lead at once, so replicas refuse to lead: use a store with conditional writes";

/// A running leader may write between a read and a write of the check, which is a real conflict.
const ATTEMPTS: usize = 3;

/// The result of test writes that have passed.
pub(crate) struct Tested {
    /// How the writes were tested.
    pub(crate) method: &'static str,
    /// How long an accepted write took.
    pub(crate) latency: Duration,
    /// A warning for the operator that does not fail the check.
    pub(crate) warning: Option<String>,
}

/// The name of a test, and its result or its warning.
pub(crate) type Finding = (&'static str, Result<String, String>);

impl Opened {
    /// Looks for risks in the setup of the server.
    pub(crate) async fn survey(&self) -> Vec<Finding> {
        let Kind::Postgres(row) = &self.kind else {
            return Vec::new();
        };
        let untested = |error| {
            vec![(
                "standbys and connections",
                Err(format!("not tested: {error}")),
            )]
        };
        self.run(row.survey()).await.unwrap_or_else(untested)
    }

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
    #[expect(clippy::disallowed_methods, reason = "runs in a one-off check")]
    pub(crate) async fn test_writes(&self, blank: &[u8]) -> Result<Tested, RegisterError> {
        let suffix = format!(".check-{:08x}", seed() as u32);
        let (method, (latency, warning)) = match &self.kind {
            Kind::Postgres(_) => {
                let found = self.rehearse("outdated".to_owned(), blank).await?;
                ("in transactions that were rolled back", found)
            }
            Kind::Kubernetes(lease) => {
                let found = self.rehearse(lease.outdated_version(), blank).await?;
                ("as a dry run of the API server", found)
            }
            Kind::File(file) => {
                let mut path = file.path.clone().into_os_string();
                path.push(suffix);
                let tested = self.run(write_for_real(&File::new(&path)?)).await;
                // Both files are missing if the first write has failed.
                let _ = fs::remove_file(&path);
                path.push(".lock");
                let _ = fs::remove_file(&path);
                ("on a temporary file beside the value", (tested?, None))
            }
            Kind::Object(object) => {
                let scratch = self.run(async { object.scratch(&suffix) }).await?;
                // This opens the connection, which must not count as latency.
                let _ = scratch.read().await;
                let tested = self.run(write_for_real(&scratch)).await;
                let left = self.run(scratch.delete()).await.err();
                let note = left.map(|it| format!("delete the temporary object by hand: {it}"));
                ("on a temporary object beside the value", (tested?, note))
            }
        };
        Ok(Tested {
            method,
            latency,
            warning,
        })
    }

    /// Sends the writes of a replica to a server that discards them. Returns the latency, and a warning if there is one.
    async fn rehearse(
        &self,
        outdated: String,
        blank: &[u8],
    ) -> Result<(Duration, Option<String>), RegisterError> {
        let current = async || match &self.kind {
            Kind::Kubernetes(lease) => Ok(self.run(lease.read_shared()).await?.map(|it| it.0)),
            _ => self.read().await,
        };
        for _ in 0..ATTEMPTS {
            let found = current().await?;
            let (version, value) = found.map(|it| (it.version, it.value)).unzip();
            let value = value.unwrap_or_else(|| blank.to_vec());
            let began = now();
            if self.swap(version.clone(), value.clone()).await?.is_none() {
                continue;
            }
            let latency = now() - began;
            if self.swap(Some(outdated), value.clone()).await?.is_some() {
                return Err(accepts_outdated());
            }
            if version.is_none() {
                return Ok((latency, None));
            }
            return match self.swap(None, value).await {
                Ok(None) => Ok((latency, None)),
                Ok(Some(_)) => Err(creates_again()),
                Err(error) => {
                    let warning = format!(
                        "replicas could not recreate the value if it were deleted: {error}"
                    );
                    Ok((latency, Some(warning)))
                }
            };
        }
        Err(refuses_current())
    }
}

/// Returns the latency of the first write, because a store may throttle the later ones.
async fn write_for_real(
    scratch: &impl Register<Error = RegisterError>,
) -> Result<Duration, RegisterError> {
    // The version in S3 is a digest of the value, so all values differ.
    let swap = async |before, number: u8| scratch.swap(before, vec![b'0' + number]).await;
    let began = now();
    let first = swap(None, 1).await?.ok_or_else(refuses_current)?;
    let latency = now() - began;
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
    Ok(latency)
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

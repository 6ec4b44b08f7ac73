//! Small values that several processes share: ready ones, and the trait for your own.
//!
//! A register holds one value, which changes only by compare-and-swap. Replicas [find each other](crate::guide::anywhere) through one,
//! and the third vote of [two replicas](crate::guide::two_replicas) is stored in one. [`open`] chooses a ready one by its address:
//!
//! | address | where the value is | feature |
//! |---|---|---|
//! | `postgres://user@host/database` | a row of a table | `postgres` |
//! | `s3://bucket/orders`, `az://container/orders`, `gs://bucket/orders` | an object in S3, Azure or Google Cloud | `object-store` |
//! | `kubernetes:orders`, `kubernetes:namespace/orders` | a Lease | `kubernetes` |
//! | `file:/tmp/orders` | a file, to try it out on one machine | `file` |
//!
//! [`check`] tests a register of your own.
//!
//! # What a register must do
//!
//! Two replicas can lead at once if it breaks one of these rules:
//!
//! - **It never loses a confirmed write, and a read returns the newest one.** So it is never an asynchronous standby, a read replica or
//!   a cache. After you have restored a backup, delete the value while no replica runs.
//! - **No version comes back**, not even after the value was deleted. A counter in the value does, because it starts again.
//! - **One step compares the version and writes.** Two statements let another write in between.
//! - **An error is never a conflict.** After a time-out, nobody knows whether the write was carried out.
//!
//! **An empty value** says that nobody leads yet. Only somebody who knows that may write it: the transaction that creates the table, a
//! manifest, or an operator. A replica that finds no value does not know it.
//!
//! A dropped operation may still be carried out, in each of the ready registers.
//!
//! # Postgres
//!
//! All services of a database share the table `streamraft_registers`, with a row for each. The first replica creates the table. If its
//! user may not do that, the error shows the statement for an administrator.
//!
//! - **Connect to the primary.** A standby is refused. The standby that takes over after a failover must be a synchronous one. Each
//!   write asks for `synchronous_commit`, whatever the server's default is.
//! - **Never drop the table while replicas run.** A replica that starts then creates it again, which says that nobody leads. Delete the
//!   row instead.
//! - **The pooler `pgbouncer`** may stand in between, also with `pool_mode = transaction`, because each operation is one transaction.
//! - **The password** can be in the address or in `PGPASSWORD`.
//! - **TLS** follows `sslmode` in the address, as in `psql`. Only `sslmode=verify-full` protects against somebody between the replica
//!   and the database. `sslrootcert=/path/ca.pem` names the CA, by default those of the system count.
//!
//! # S3, Azure and Google Cloud
//!
//! Credentials and settings come from the variables that the tools of each cloud use, such as `AWS_REGION`, `AWS_ENDPOINT_URL`,
//! `AZURE_STORAGE_ACCOUNT_NAME` and `GOOGLE_APPLICATION_CREDENTIALS`, or from the identity of the machine. An address can also hold
//! settings: `s3://bucket/orders?region=eu-central-1&endpoint=http://minio:9000`.
//!
//! - **Rights.** The replicas read and write the object. In S3 they also need `s3:ListBucket`. Without it, S3 does not tell whether the
//!   object exists.
//! - **Other stores that speak S3** must support conditional writes. [`check`] shows whether one does.
//! - **Write no value twice.** The version in S3 is a digest of the value. The values of this crate all differ.
//!
//! # Kubernetes
//!
//! The value is in the annotation `streamraft/value` of a Lease. `kubectl get lease orders` shows the leader.
//!
//! - **Rights.** The service account needs `get`, `create` and `update` on `leases` in the group `coordination.k8s.io`.
//! - **A Lease from a manifest**, without that annotation and without a holder, is an empty value. After the Lease was deleted, do not apply
//!   the manifest again while replicas run.
//! - **Outside a cluster**, run `kubectl proxy`, and write `kubernetes://127.0.0.1:8001/namespace/orders`.
//!
//! # A file
//!
//! It ends with its machine, so it only serves to try something out. Its folder must exist. Two more files appear beside it:
//! `<file>.lock`, which a writer locks, and for a moment `<file>.tmp`.

mod address;
mod check;
mod file;
#[cfg(any(feature = "postgres", feature = "kubernetes"))]
mod hex;
#[cfg(any(feature = "object-store", feature = "kubernetes"))]
mod http;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(feature = "object-store")]
mod object;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "codec")]
pub(crate) mod probe;
#[cfg(any(feature = "postgres", feature = "object-store", feature = "kubernetes"))]
mod tls;

use std::error::Error;
use std::fmt;
use std::future::Future;

pub use address::{Opened, open};
pub use check::check;

use crate::clock::seed;
use crate::error::debug_as_display;

/// A small value that several processes share, and that changes only by compare-and-swap.
///
/// Two rules must hold, or two nodes can lead at once:
/// - **A confirmed write is never lost.** So never use an asynchronous standby or a read replica. After you have restored a
///   backup, delete the value: a deleted value is safe, an old one is not.
/// - **A read returns the newest confirmed write.**
pub trait Register: Send + Sync + 'static {
    /// The error of a failed operation. The operation may still have been carried out.
    type Error: Into<Box<dyn Error + Send + Sync>>;

    /// Reads the value and its version. `None`: there is no value.
    fn read(&self) -> impl Future<Output = Result<Option<Versioned>, Self::Error>> + Send;

    /// Writes `value` if the register still has the version `before`. If `before` is `None`, writes only if there is no value.
    ///
    /// Returns the new version. Returns `None`, and writes nothing, if the register has another version.
    fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> impl Future<Output = Result<Option<String>, Self::Error>> + Send;
}

/// The value of a [`Register`], and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "registers create it")]
pub struct Versioned {
    /// The version must change with every write and never repeat, even if the value was deleted in between. A digest of the value
    /// is enough, because no value is written twice. A counter that starts again after a deletion is unsafe: two nodes could lead
    /// at once.
    pub version: String,
    /// The value, as it was written.
    pub value: Vec<u8>,
}

/// A ready register that could not be opened, or an operation that failed. The text is one line that names the register, the cause
/// and the cure. It never holds a password.
///
/// A failed write may still have been carried out.
pub struct RegisterError(String);

impl RegisterError {
    fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for RegisterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for RegisterError {}

debug_as_display!(RegisterError);

/// A version that no other write has, not even after the value was deleted.
fn new_version() -> String {
    format!("{:016x}{:016x}", seed(), seed())
}

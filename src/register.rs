//! Small values that several processes share: ready ones, and the trait for your own.
//!
//! A register holds one value, which changes only by compare-and-swap. Replicas [find each other](crate::guide::registers) through one,
//! and the third vote of [two replicas](crate::guide::peer_list#two-replicas) is stored in one. [`open`] chooses a ready one by its address:
//!
//! | address | where the value is | feature |
//! |---|---|---|
//! | `postgres://user@host/database` | a row of a table | `postgres` |
//! | `s3://bucket/orders`, `az://container/orders`, `gs://bucket/orders` | an object in S3, Azure or Google Cloud | `object-store` |
//! | `kubernetes:orders`, `kubernetes:namespace/orders` | a Lease | `kubernetes` |
//! | `file:/tmp/orders`, `/tmp/orders` | a file, to try it out on one machine | `file` |
//!
//! [`check`] tests a register of your own.
//!
//! # What a register must do
//!
//! Two replicas can lead at once if it breaks one of these rules:
//!
//! - **It never loses a confirmed write, and a read returns the newest one.**
//! - **No version is used twice**, even after a deletion. A plain counter breaks this rule, because it starts again.
//! - **One step compares the version and writes.** Two statements let another write in between.
//! - **An error is never a conflict.** After a time-out, nobody knows whether the write was carried out.
//!
//! [The guide](crate::guide::registers#what-the-register-must-do) tells operators what that means for backups and deletions.
//!
//! **Each replica tests the conditions** before it first leads, with two writes that the register must refuse. One creates a value
//! although there is one, and one names an old version. If the register accepts them, the log names the rule at `ERROR`, and that
//! process never leads. A witness gives no lease then. No such test can show that a confirmed write is never lost.
//!
//! **An empty value** says that nobody leads yet. Only somebody who knows that may write it: the transaction that creates the table, a
//! manifest, or an operator. A replica that finds no value does not know it.
//!
//! A dropped operation may still be carried out, in each of the ready registers.
//!
//! # Rotate credentials
//!
//! Put the address into a file, and set `ORDERS_REGISTER_FILE` in place of `ORDERS_REGISTER`, or call [`Opened::from_file`]. The file is
//! read again for each new connection to Postgres, and for each request to an object store.
//!
//! - **Only credentials may change:** the user, the password, `sslcert` and `sslkey`, or the keys and tokens of an object store. Any
//!   other change fails operations until it is undone, because replicas that used two registers would have two leaders.
//! - **While the file is missing or empty**, the last credentials stay in use.
//! - **A changed Postgres user must find the same row**, so grant it the rights first. It never creates a row or a table. If the row is
//!   deleted after such a change, restart the replicas.
//! - **For IAM tokens** and other short-lived Postgres passwords, pass an async callback to `Opened::with_password`.
//! - **Renewed files** in `sslcert`, `sslkey`, `sslrootcert` and `AWS_CA_BUNDLE` are picked up without any setting.
//!
//! A register never shares the application's connection pool, where slow queries could cost the leader its lease.
//!
//! Errors, log lines and `Debug` output never show a password. If a malformed address may have moved a part of one into the host or the
//! database name, that part appears as `***`. Serialized settings do contain the address, so that they can be read again.
//!
//! # Postgres
//!
//! All services of a database share the table `streamraft_registers`, with a row for each. The first replica creates the table, in the
//! first schema of its `search_path` or in the one of `?schema=shop`. If its user may not do that, the error shows the statement for an
//! administrator.
//!
//! - **Connect to the primary.** A standby is refused. The standby that takes over after a failover must be a synchronous one. Each
//!   write asks for `synchronous_commit`, whatever the server's default is. A commit that is cancelled while it waits for the standby
//!   counts as failed, and its writer does not read it back until the standby has it.
//! - **Exclude the table from migration tools** that drop unknown tables. If it is dropped anyway, a starting replica sees by their
//!   connections that others still run, and waits for one lifetime. It cannot see them while they are disconnected, or once a transaction pooler has
//!   closed the server connections that they used. It then leads at once, beside the old leader. To reset a service, delete its row.
//! - **Only the leader and its up to three standbys keep a connection**, and a few more while operations hang. Other replicas close
//!   theirs a second after each use. A successor that is no standby connects while the leader stops, so a login that takes more than
//!   250 ms delays a planned handover. An open connection sends a TCP keepalive every 30 s (`keepalives_idle`). If the server has
//!   closed it or a NAT has forgotten it, the next operation replaces it.
//! - **The pooler `pgbouncer`** may stand in between, also with `pool_mode = transaction`, because each operation is one transaction.
//! - **The password** can be in the address or in `PGPASSWORD`. Other variables and `~/.postgresql` are not read.
//! - **The row holds the secrets** by which replicas admit each other. They are sent as parameters, so the server does not log them with
//!   a failed statement. If it logs successful or slow statements, set `log_parameter_max_length = 0` for the role, and leave
//!   `log_parameter_max_length_on_error` at 0.
//! - **On Supabase**, create a private schema and name it: `?schema=streamraft`. The Data API can expose tables in `public`, and with
//!   them those secrets.
//! - **TLS** follows `sslmode` in the address, as in `psql`. Only `sslmode=verify-full` protects against somebody between the replica
//!   and the database. `sslrootcert=/path/ca.pem` names the CA or a self-signed certificate. By default, the CAs of the system count.
//!   `sslrootcert=system` means `verify-full`, unless `sslmode` is `disable`. `sslnegotiation=direct` needs Postgres 17.
//!   `sslcert` and `sslkey` name a client's certificate. Unlike `psql`, a replica never tries again without TLS after a refusal.
//! - **Options of other tools** for pools and time-outs are ignored, such as `pgbouncer` and `connection_limit`. `ssl=true` means
//!   `sslmode=verify-full`.
//!
//! ## Hosts and forms of the address
//!
//! | address | meaning |
//! |---|---|
//! | `postgres://orders@h1,h2:5433/orders` | the primary among these hosts, which must belong to one cluster |
//! | `postgres://orders@db/orders?port=5433&hostaddr=10.0.0.5` | as in `psql`: connects to `10.0.0.5:5433`, and TLS verifies the name `db` |
//! | `host=db dbname=orders user=orders` | libpq's keywords |
//! | `jdbc:postgresql://db/orders?user=orders`, `postgresql+asyncpg://orders@db/orders` | the same as `postgres://` |
//! | `postgres://orders@h1/orders?host=h2` | `h1`, and `h2` only if `h1` refuses. `psql` would use `h2`, so the log warns |
//!
//! Hosts, and the IP addresses of each name, are tried 250 ms apart, beginning with the one that worked last. While one is silent, those
//! that have refused are retried twice a second, so a promoted standby is found at once. `connect_timeout` limits each attempt, in
//! seconds. Its default is 6 s if there are several candidates. An operation takes at most 10 s.
//!
//! ## Several schemas or roles
//!
//! A name means one service in the whole database. Each operation looks for its row in all schemas, whatever the `search_path` is.
//!
//! - **If several tables have a row for the service**, its operations fail. The error names the tables and the cure. So give staging
//!   and production different names or databases, and give a copy of the table another name.
//! - **Services with a role and a schema of their own** each get a table. Its owner lists the services in a comment on the column
//!   `name`, which every role can read. A replica stops if a table that it may not read lists its service.
//! - **A table has no such list** until a replica has used it as its owner. A replica that may not read it creates no table then. If
//!   it has one, it logs a warning, and stops while replicas of its service hold an advisory lock for the other table. That lock ends
//!   with their connections, so two can still lead after a disconnect. Give all replicas of a service one role.
//! - **An exclusive lock on any of these tables** blocks all replicas that may read it.
//! - **Trust every role that may create tables** in the database, because replicas look into its tables of that name. Do not connect
//!   as a superuser.
//!
//! # S3, Azure and Google Cloud
//!
//! Credentials and settings come from the variables that the tools of each cloud use, or from the identity of the machine. An address
//! can also hold settings: `s3://bucket/orders?region=eu-central-1&endpoint=http://minio:9000`. An empty variable counts as not set.
//!
//! | cloud | usual variables |
//! |---|---|
//! | S3 | `AWS_REGION`, `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_ENDPOINT_URL` |
//! | Azure | `AZURE_STORAGE_CONNECTION_STRING`, or `AZURE_STORAGE_ACCOUNT` with `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN` |
//! | Google Cloud | `GOOGLE_APPLICATION_CREDENTIALS` |
//!
//! - **Rights.** The replicas read and write the object. In S3 they also need `s3:ListBucket`. Without it, S3 does not tell whether the
//!   object exists.
//! - **An endpoint** begins with `http://` or `https://`. `AWS_ENDPOINT_URL_S3` overrides every other endpoint, even one in the address.
//! - **Azure's account** can also be in `account_name` in the address, or in `AZURE_STORAGE_ACCOUNT_NAME`. Both take precedence. A
//!   connection string then adds only its credentials, and only for the same account.
//! - **TLS** trusts the CAs of the system, or those in `SSL_CERT_FILE`. For S3, `AWS_CA_BUNDLE` adds more.
//!   `allow_invalid_certificates=true` turns the check off, so anybody on the network can pose as the store.
//! - **The client** follows `timeout` (10 s by default), `connect_timeout`, `read_timeout`, `pool_idle_timeout`, `pool_max_idle_per_host`,
//!   `proxy_url`, `proxy_excludes`, `proxy_ca_certificate`, `disable_system_certificates` and `user_agent`. It logs a warning for an
//!   option that it cannot follow, such as those for HTTP/2.
//! - **A name with several IP addresses** is tried like those of Postgres, until one accepts a TCP connection.
//! - **Use a bucket without versioning**, or expire old versions by a lifecycle rule. The leader's renewals create 8,640 versions a day,
//!   and some `MinIO` releases refuse writes once an object has 10,000.
//! - **Cloudflare R2** allows one write per second to an object. A replica retries a refused write, so starts and failovers take longer.
//! - **Other stores that speak S3** must support conditional writes. [`check`] shows whether one does.
//! - **In `MinIO`, do not delete the object while replicas run.** Its release of January 2025 ignores the version if there is no
//!   object. So a replica without a lease reads before it writes. A deletion while an outdated write is on its way can still cause
//!   two leaders.
//! - **Azurite**, the emulator of Azure, serves only for tests. A crash loses its writes of the last seconds.
//! - **Write no value twice.** The version in S3 is a digest of the value. The values of this crate all differ.
//!
//! # Kubernetes
//!
//! The value is in the annotation `streamraft/value` of a Lease. `kubectl get lease orders` shows the leader.
//!
//! - **Rights.** The service account needs `get`, `create` and `update` on `leases` in the group `coordination.k8s.io`.
//! - **A Lease from a manifest**, without that annotation and without a holder, is an empty value. After the Lease was deleted, do not apply
//!   the manifest again while replicas run.
//! - **Programs with client-go** can [share the Lease](crate::guide::migration#from-a-kubernetes-lease) with replicas. A witness needs its own.
//! - **The token and `ca.crt`** are read for each request, so both can change while a replica runs.
//! - **`Retry-After`** of an overloaded API server is followed for up to 5 s, so that the leader can try again before its lease ends.
//! - **Outside a cluster**, run `kubectl proxy`, and write `kubernetes://127.0.0.1:8001/namespace/orders`.
//!
//! # A file
//!
//! It ends with its machine, so it only serves to try something out. Its folder must exist. `<file>.lock` appears beside it, and
//! during a write the folder `<file>.tmps`.
//!
//! A path that begins with `/` or `.` needs no `file:`. If the path names a folder, the file is inside it and has the name of the service.
//!
//! A replica that is frozen or killed during a write does not block the others. The exception is a replica of version 0.1.1: it
//! waits for a frozen writer, and blocks all writers if it is frozen itself.

mod address;
mod check;
mod file;
#[cfg(any(feature = "postgres", feature = "kubernetes"))]
mod hex;
#[cfg(any(feature = "object-store", feature = "kubernetes"))]
mod http;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod mask;
#[cfg(feature = "object-store")]
mod object;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "codec")]
pub(crate) mod probe;
#[cfg(any(feature = "postgres", feature = "object-store", feature = "kubernetes"))]
mod race;
mod source;
#[cfg(any(feature = "postgres", feature = "object-store", feature = "kubernetes"))]
mod tls;

use std::error::Error;
use std::fmt;
use std::future::Future;

#[cfg(feature = "tcp")]
pub(crate) use address::read_shared;
#[cfg(feature = "codec")]
pub(crate) use address::swap_or_restore;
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
///
/// Operations can run at the same time, and can be dropped at any point.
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

/// The traces of programs that elect their leader on the same Lease by the rules of client-go.
#[cfg(any(feature = "tcp", feature = "kubernetes"))]
#[derive(Default)]
pub(crate) struct Others {
    /// A holder that the value does not name, and how long it may lead after its last write.
    pub(crate) holder: Option<(String, std::time::Duration)>,
    /// Such a program has written the Lease since a replica last did.
    #[cfg_attr(not(feature = "tcp"), expect(dead_code, reason = "for replicas"))]
    pub(crate) have_written: bool,
}

#[cfg(any(feature = "tcp", feature = "kubernetes"))]
impl Others {
    /// The name of a holder, so that it can neither forge a line in the log nor fill it.
    pub(crate) fn quote(name: &str) -> String {
        format!("{:?}", name.chars().take(200).collect::<String>())
    }
}

/// A ready register that could not be opened, or an operation that failed. The text is one line that names the register, the cause
/// and the cure. It never holds a password.
///
/// A failed write may still have been carried out.
pub struct RegisterError {
    /// The words before `detail`. A log line that has already named the register leaves them out.
    subject: &'static str,
    pub(crate) detail: String,
}

impl RegisterError {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self::about("", text.into())
    }

    const fn about(subject: &'static str, detail: String) -> Self {
        Self { subject, detail }
    }
}

impl fmt::Display for RegisterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.subject, self.detail)
    }
}

impl Error for RegisterError {}

debug_as_display!(RegisterError);

/// A version that no other write has, not even after the value was deleted.
fn new_version() -> String {
    format!("{:016x}{:016x}", seed(), seed())
}

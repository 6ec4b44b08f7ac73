//! One replica of a service, which elects its leader through a register, or among a static peer list.
//!
//! ```text
//!   Replica ──▶ Service ──▶ PeersBackend:     TinyRaft, vote file, witness, mesh
//!                       └─▶ RegisterBackend:  RegisterNode, mesh
//! ```

mod address;
mod config;
mod error;
mod handle;
// Hidden here and not at the type, because rustdoc omits `Send` and `Unpin` for a hidden type, and `.ci/interface` checks them.
#[doc(hidden)]
mod member;
#[cfg(feature = "metrics")]
mod metrics;
mod once;
mod peers;
mod register;
mod run;
mod schedule;
mod service;
mod shares;
mod signals;
mod watermark;

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::SystemTime;

use futures_core::Stream;
use futures_sink::Sink;

use crate::config::Config;
use crate::error::Error;
use crate::leadership::Leadership;
use crate::message::Command;
use crate::register::Register;
use crate::state::NodeState;
use config::invalid_setting;
use peers::PeersBackend;
use register::RegisterBackend;
use service::Service;

pub use config::ReplicaConfig;
pub use error::ReplicaError;
pub use handle::ReplicaHandle;
pub use member::Member;
pub use register::{RegisterMessage, RegisterNode};
pub use schedule::Schedule;
pub use shares::Shares;

/// One replica of a service in which exactly one replica does the job.
///
/// ```no_run
/// use std::time::Duration;
/// use streamraft::{Replica, ReplicaError, Token};
///
/// #[tokio::main]
/// async fn main() -> Result<(), ReplicaError> {
///     let replica = Replica::from_env("ORDERS")?; // ORDERS_REGISTER=kubernetes:orders
///     let job = replica.leadership().each(async |mut term| {
///         while term.tick(Duration::from_secs(1)).await {
///             send_invoices(term.token()).await;
///         }
///     });
///     replica.run(job, Replica::stop_signal()).await
/// }
/// # async fn send_invoices(_: Token) {}
/// ```
///
/// - **Settings** come from the environment, or from a [`ReplicaConfig`]. They choose how the replicas elect their leader:
///   - **With a register**, such as a Kubernetes Lease or a row in Postgres, there may be up to 1,000 replicas, with any names and
///     without a disk. They find each other through the register.
///   - **With a static peer list**, the replicas vote among themselves. Each keeps its vote in a directory, and needs nothing else. To
///     add, remove or replace a replica, edit the list and restart the replicas one after the other.
/// - **Deployments.** A stopping replica lets its job finish, hands over to another one, and then exits.
/// - **Metrics** go to the `metrics` facade with the feature `metrics`.
/// - **Health.** A [handle](Self::handle) says whether the replica is alive and where the leader is, and takes the result of a health
///   check.
///
/// A replica spawns no task, but the HTTP client for Kubernetes and object stores does.
/// As a [`Stream`] a replica gives the states of its node, and as a [`Sink`] it takes [`Command`]s.
/// [`run`](Self::run) polls it for you. Dropping it stops the node, and a leader hands over.
///
#[doc = include_str!(concat!(env!("OUT_DIR"), "/src/replica.md"))]
#[derive(Debug)]
#[must_use = "a replica does nothing unless it is polled"]
pub struct Replica(Box<Service>);

impl Replica {
    /// Creates a replica from environment variables. Their names begin with `prefix`; see [`ReplicaConfig::from_env`].
    ///
    /// # Errors
    /// A variable is missing or wrong, the directory or its vote file cannot be used, or the replica cannot listen.
    pub fn from_env(prefix: &str) -> Result<Self, ReplicaError> {
        Self::new(ReplicaConfig::from_env(prefix)?)
    }

    /// Creates a replica with these settings. Blocks while it reads the vote file and binds the listener. Needs no runtime.
    ///
    /// # Errors
    /// A setting is wrong, the directory or its vote file cannot be used, or the replica cannot listen.
    pub fn new(config: ReplicaConfig) -> Result<Self, ReplicaError> {
        let config = config.tidied();
        let register = service::span(config.service_name()).in_scope(|| config.open_register());
        let Some(register) = register? else {
            return Self::tuned(config, |election| election);
        };
        let is_trial = register.is_trial();
        Ok(Self(RegisterBackend::open(&config, register, is_trial)?))
    }

    /// Creates a replica with a custom register. Every replica of the service needs the same one.
    ///
    /// ```
    /// use streamraft::{Register, Replica, ReplicaConfig, ReplicaError};
    ///
    /// fn replica(register: impl Register) -> Result<Replica, ReplicaError> {
    ///     let config = ReplicaConfig::named_from_env("ORDERS")?; // or ReplicaConfig::named("orders")
    ///     Replica::with_register(&config, register)
    /// }
    /// ```
    ///
    /// Set [`address`](ReplicaConfig::address) unless the other replicas reach this one at the address of its default route.
    ///
    /// If the register accepts a write that it must refuse, the log says so, and the replica never leads.
    ///
    /// # Errors
    /// A setting is wrong, or the replica cannot listen.
    pub fn with_register<R: Register>(
        config: &ReplicaConfig,
        register: R,
    ) -> Result<Self, ReplicaError> {
        // Released programs rely on the usual lifetime and limits here, even for a `file:` register.
        Ok(Self(RegisterBackend::open(config, register, false)?))
    }

    /// Creates a replica with a static peer list, and lets you change the [`Config`] of its election. `tune` gets that `Config` with all
    /// settings of the replica, and returns the changed one.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use streamraft::{Replica, ReplicaConfig};
    ///
    /// let config = ReplicaConfig::from_env("ORDERS")?;
    /// let replica = Replica::tuned(config, |election| election.lease_duration(Duration::from_secs(1)))?;
    /// # Ok::<(), streamraft::ReplicaError>(())
    /// ```
    ///
    /// # Errors
    /// A setting is wrong or names a register, the directory or its vote file cannot be used, or the replica cannot listen.
    pub fn tuned(
        config: ReplicaConfig,
        tune: impl FnOnce(Config) -> Config,
    ) -> Result<Self, ReplicaError> {
        Ok(Self(PeersBackend::open(config, tune)?))
    }

    /// Creates one of two replicas in a static peer list, with a [witness](crate::Witnessed) as the third vote. Either replica can then
    /// continue without the other.
    ///
    /// Give both replicas the same register. Use `tune` to set a [`lease_duration`](Config::lease_duration) of at least four times the
    /// register's slowest answer; see [`tuned`](Self::tuned).
    ///
    /// # Errors
    /// A setting is wrong or names a register, the directory or its vote file cannot be used, or the replica cannot listen.
    pub fn with_witness<R: Register>(
        config: ReplicaConfig,
        register: R,
        tune: impl FnOnce(Config) -> Config,
    ) -> Result<Self, ReplicaError> {
        let service = PeersBackend::open_with_witness(config, register, tune)?;
        Ok(Self(service))
    }

    /// A view of this replica's leadership. [`each`](Leadership::each) runs your job in every leadership.
    pub fn leadership(&self) -> Leadership {
        self.0.leadership.clone()
    }

    /// Divides the work of the service into this many shares, for all replicas to do their part. Each share has one owner at a time.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use streamraft::{Replica, ReplicaError, Token};
    /// # async fn run() -> Result<(), ReplicaError> {
    /// let mut replica = Replica::from_env("ORDERS")?;
    /// let job = replica.shares(20)?.each(async |queue, mut term| {
    ///     while term.tick(Duration::from_secs(1)).await {
    ///         consume(queue, term.token()).await;
    ///     }
    /// });
    /// replica.run(job, Replica::stop_signal()).await
    /// # }
    /// # async fn consume(_: u32, _: Token) {}
    /// ```
    ///
    /// [The guide](crate::guide::shares) says when shares move, and how to change their number.
    ///
    /// # Errors
    /// There is no register, the number is 0 or above 10,000, or the replica has been polled already.
    pub fn shares(&mut self, count: u32) -> Result<Shares, ReplicaError> {
        let backend = self.register_backend("shares", "divide their work")?;
        let shares = backend.node.get_mut().shares(count)?;
        Ok(backend.shares.insert(shares).clone())
    }

    /// Creates a schedule: work that the leader runs at given times. The register remembers the last one under `name`.
    ///
    /// `calendar` returns the next time after the given one, or `None` at its end. [The guide](crate::guide::schedules) has an example,
    /// and says what is promised.
    ///
    /// # Errors
    /// There is no register, or this replica has 100 schedules or one of this name. A name has 1 to 40 ASCII characters, without
    /// spaces, `=`, `"` and `\`.
    pub fn schedule(
        &mut self,
        name: &str,
        calendar: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Result<Schedule, ReplicaError> {
        let backend = self.register_backend("schedule", "remember its last run")?;
        backend.node.get_mut().schedule(name, calendar)
    }

    /// The backend for a `task` that needs a register. Without one, the error blames the setting `name`.
    fn register_backend(
        &mut self,
        name: &str,
        task: &str,
    ) -> Result<&mut RegisterBackend, ReplicaError> {
        self.0.backend.as_register().ok_or_else(|| {
            let problem = format!(
                "replicas with a list of peers cannot {task}: set a register instead of the list"
            );
            invalid_setting(name.to_owned(), problem)
        })
    }

    /// Returns a handle for the endpoints of your service, such as a health check.
    #[must_use]
    pub fn handle(&self) -> ReplicaHandle {
        self.0.handle()
    }

    /// The last state of the node.
    #[must_use]
    pub fn state(&self) -> &NodeState {
        self.0.backend.state()
    }
}

impl Stream for Replica {
    type Item = Result<NodeState, ReplicaError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx)
    }
}

impl Sink<Command> for Replica {
    type Error = Error;

    /// Always ready.
    ///
    /// # Errors
    /// [`Error::Stopped`] after the node was stopped, or its vote could not be saved.
    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.backend.poll_ready(cx)
    }

    /// Hands the command to the node, which acts on it at once.
    ///
    /// # Errors
    /// A command that cannot be carried out, or any command after the node was stopped. Nothing has changed. With a register, a
    /// command that names other replicas is [`Error::NoList`].
    fn start_send(mut self: Pin<&mut Self>, command: Command) -> Result<(), Error> {
        self.0.backend.start_send(command)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    /// Stops the replica. A leader's job can finish, and another replica takes over. This method is ready at once, so keep
    /// polling the stream until it ends.
    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.0.backend.stop();
        Poll::Ready(Ok(()))
    }
}

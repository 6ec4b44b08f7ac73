//! One replica of a service, with whatever it has: a list of peers and a disk, or a register that all replicas share.

mod address;
mod config;
mod error;
mod handle;
mod member;
#[cfg(feature = "metrics")]
mod metrics;
mod once;
mod register;
mod run;
mod schedule;
mod service;
mod shares;
mod signals;
mod watermark;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::SystemTime;

use futures_core::Stream;
use futures_sink::Sink;

use crate::error::Error;
use crate::leadership::Leadership;
use crate::message::Command;
use crate::register::Register;
use crate::state::NodeState;
use config::{invalid_setting, tidy};
use register::RegisterBackend;
use run::run;
use service::Backend;

pub use config::ReplicaConfig;
pub use error::ReplicaError;
pub use handle::ReplicaHandle;
pub use member::Member;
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
///   - **With a list of peers**, the replica is a [`Member`]. It keeps its vote in a folder, and needs nothing else.
/// - **Deployments.** A stopping replica lets its job finish, hands over to another one, and then ends.
/// - **Health.** A [handle](Self::handle) says whether the replica is alive and where the leader is, and takes the result of a health
///   check.
///
/// A replica spawns no task, but the HTTP client for Kubernetes and object stores does.
/// As a [`Stream`] a replica gives the states of its node, and as a [`Sink`] it takes [`Command`]s.
/// [`run`](Self::run) polls it for you. Dropping it stops the node, and a leader hands over.
#[derive(Debug)]
#[must_use = "a replica does nothing unless it is polled"]
pub struct Replica(Kind);

enum Kind {
    Listed(Box<Member>),
    RegisterBackend(Box<RegisterBackend>),
}

impl Replica {
    /// Creates a replica from environment variables. Their names begin with `prefix`; see [`ReplicaConfig::from_env`].
    ///
    /// # Errors
    /// A variable is missing or wrong, the folder or its vote file cannot be used, or the replica cannot listen.
    pub fn from_env(prefix: &str) -> Result<Self, ReplicaError> {
        Self::new(ReplicaConfig::from_env(prefix)?)
    }

    /// Creates a replica with these settings. Blocks while it reads the vote file and binds the listener. Needs no runtime.
    ///
    /// # Errors
    /// A setting is wrong, the folder or its vote file cannot be used, or the replica cannot listen.
    pub fn new(config: ReplicaConfig) -> Result<Self, ReplicaError> {
        let config = config.tidied();
        let register = service::span(config.service_name()).in_scope(|| config.open_register());
        Ok(Self(match register? {
            None => Kind::Listed(Box::new(Member::new(config)?)),
            Some(register) => {
                let is_trial = register.is_trial();
                Kind::RegisterBackend(Box::new(RegisterBackend::new(&config, register, is_trial)?))
            }
        }))
    }

    /// Creates a replica with a register of your own. Every replica of the service needs the same one.
    ///
    /// The settings name no register: `ReplicaConfig::new("orders", [""; 0], "")`. Set [`address`](ReplicaConfig::address) unless the
    /// others reach this replica at the address of its default route.
    ///
    /// A register that accepts a write which it must refuse is named in the log, and the replica never leads.
    ///
    /// # Errors
    /// A setting is wrong, or the replica cannot listen.
    pub fn with_register<R: Register>(
        config: &ReplicaConfig,
        register: R,
    ) -> Result<Self, ReplicaError> {
        let config = config.clone().tidied();
        let anchored = RegisterBackend::new(&config, register, false)?;
        Ok(Self(Kind::RegisterBackend(Box::new(anchored))))
    }

    /// A view of this replica's leadership. [`each`](Leadership::each) runs your job in every leadership.
    pub fn leadership(&self) -> Leadership {
        self.host().leadership().clone()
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
    /// There is no register, the number is 0 or above 10,000, or the replica has begun.
    pub fn shares(&mut self, count: u32) -> Result<Shares, ReplicaError> {
        self.anchored("shares", "divide their work")?.shares(count)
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
        let anchored = self.anchored("schedule", "remember its last run")?;
        let memory = anchored.remember(tidy(name))?;
        Ok(Schedule::new(self.leadership(), memory, calendar))
    }

    /// The replica, for a task that needs a register.
    fn anchored(&mut self, name: &str, task: &str) -> Result<&mut RegisterBackend, ReplicaError> {
        match &mut self.0 {
            Kind::Listed(_) => Err(invalid_setting(
                name.to_owned(),
                format!(
                    "replicas with a list of peers cannot {task}: set a register instead of the list"
                ),
            )),
            Kind::RegisterBackend(anchored) => Ok(anchored),
        }
    }

    /// Returns a handle for the routes of your service, such as a health check.
    #[must_use]
    pub fn handle(&self) -> ReplicaHandle {
        match &self.0 {
            Kind::Listed(member) => member.handle(),
            Kind::RegisterBackend(anchored) => anchored.handle(),
        }
    }

    /// The last state of the node.
    #[must_use]
    pub fn state(&self) -> &NodeState {
        self.host().state()
    }

    /// Waits for SIGTERM or Ctrl-C; see [`Member::stop_signal`].
    pub async fn stop_signal() {
        Member::stop_signal().await;
    }

    /// Runs the replica and its job until `shutdown` resolves; see [`Member::run`].
    ///
    /// # Errors
    /// The vote cannot be saved. End the process, and let the platform restart it.
    pub async fn run(self, job: impl Future, shutdown: impl Future) -> Result<(), ReplicaError> {
        match self.0 {
            Kind::Listed(member) => run(*member, job, shutdown).await,
            Kind::RegisterBackend(anchored) => run(*anchored, job, shutdown).await,
        }
    }

    fn host(&self) -> &dyn Backend {
        match &self.0 {
            Kind::Listed(member) => &**member,
            Kind::RegisterBackend(anchored) => &**anchored,
        }
    }
}

impl From<Member> for Replica {
    fn from(member: Member) -> Self {
        Self(Kind::Listed(Box::new(member)))
    }
}

impl Stream for Replica {
    type Item = Result<NodeState, ReplicaError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match &mut self.0 {
            Kind::Listed(member) => Pin::new(member).poll_next(cx),
            Kind::RegisterBackend(anchored) => Pin::new(anchored).poll_next(cx),
        }
    }
}

impl Sink<Command> for Replica {
    type Error = Error;

    /// Always ready.
    ///
    /// # Errors
    /// [`Error::Stopped`] after the node was stopped, or its vote could not be saved.
    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        match &mut self.0 {
            Kind::Listed(member) => Pin::new(member).poll_ready(cx),
            Kind::RegisterBackend(anchored) => Pin::new(&mut anchored.node).poll_ready(cx),
        }
    }

    /// Hands the command to the node, which acts on it at once.
    ///
    /// # Errors
    /// A command that cannot be carried out, or any command after the node was stopped. Nothing has changed. With a register, a
    /// command that names other replicas is [`Error::NoList`].
    fn start_send(mut self: Pin<&mut Self>, command: Command) -> Result<(), Error> {
        match &mut self.0 {
            Kind::Listed(member) => Pin::new(member).start_send(command),
            Kind::RegisterBackend(anchored) => Pin::new(&mut anchored.node).start_send(command),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    /// Stops the replica. A leader's job can finish, and another replica takes over. This method is ready at once, so keep
    /// polling the stream until it ends.
    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        match &mut self.0 {
            Kind::Listed(member) => Pin::new(member).poll_close(cx),
            Kind::RegisterBackend(anchored) => Pin::new(&mut anchored.node).poll_close(cx),
        }
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed(member) => member.fmt(f),
            Self::RegisterBackend(anchored) => anchored.fmt(f),
        }
    }
}

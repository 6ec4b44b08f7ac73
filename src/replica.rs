//! One replica of a service, with whatever it has: a list of peers and a disk, or a register that all replicas share.

mod address;
mod anchored;
mod once;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::SystemTime;

use futures_core::Stream;
use futures_sink::Sink;

use crate::anywhere::{Schedule, Shares};
use crate::error::Error;
use crate::leadership::Leadership;
use crate::member::{
    Host, Member, MemberConfig, MemberError, MemberHandle, host, run, tidy, wrong,
};
use crate::message::Command;
use crate::register::Register;
use crate::state::NodeState;
use anchored::Anchored;

/// One replica of a service in which exactly one replica does the job.
///
/// ```no_run
/// use std::time::Duration;
/// use streamraft::{MemberError, Replica, Token};
///
/// #[tokio::main]
/// async fn main() -> Result<(), MemberError> {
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
/// - **Settings** come from the environment, or from a [`MemberConfig`]. They choose how the replicas elect their leader:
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
    Anchored(Box<Anchored>),
}

impl Replica {
    /// Creates a replica from environment variables. Their names begin with `prefix`; see [`MemberConfig::from_env`].
    ///
    /// # Errors
    /// A variable is missing or wrong, the folder or its vote file cannot be used, or the replica cannot listen.
    pub fn from_env(prefix: &str) -> Result<Self, MemberError> {
        Self::new(MemberConfig::from_env(prefix)?)
    }

    /// Creates a replica with these settings. Blocks while it reads the vote file and binds the listener. Needs no runtime.
    ///
    /// # Errors
    /// A setting is wrong, the folder or its vote file cannot be used, or the replica cannot listen.
    pub fn new(config: MemberConfig) -> Result<Self, MemberError> {
        let config = config.tidied();
        let register = host::span(config.cluster.trim()).in_scope(|| config.open_register());
        Ok(Self(match register? {
            None => Kind::Listed(Box::new(Member::new(config)?)),
            Some(register) => {
                let is_trial = register.is_trial();
                Kind::Anchored(Box::new(Anchored::new(&config, register, is_trial)?))
            }
        }))
    }

    /// Creates a replica with a register of your own. Every replica of the service needs the same one.
    ///
    /// The settings name no register: `MemberConfig::new("orders", [""; 0], "")`. Set [`address`](MemberConfig::address) unless the
    /// others reach this replica at the address of its default route.
    ///
    /// A register that accepts a write which it must refuse is named in the log, and the replica never leads.
    ///
    /// # Errors
    /// A setting is wrong, or the replica cannot listen.
    pub fn with_register<R: Register>(
        config: &MemberConfig,
        register: R,
    ) -> Result<Self, MemberError> {
        let config = config.clone().tidied();
        let anchored = Anchored::new(&config, register, false)?;
        Ok(Self(Kind::Anchored(Box::new(anchored))))
    }

    /// A view of this replica's leadership. [`each`](Leadership::each) runs your job in every leadership.
    pub fn leadership(&self) -> Leadership {
        self.host().leadership().clone()
    }

    /// Divides the work of the service into this many shares, for all replicas to do their part. Each share has one owner at a time.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use streamraft::{MemberError, Replica, Token};
    /// # async fn run() -> Result<(), MemberError> {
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
    pub fn shares(&mut self, count: u32) -> Result<Shares, MemberError> {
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
    ) -> Result<Schedule, MemberError> {
        let anchored = self.anchored("schedule", "remember its last run")?;
        let memory = anchored.remember(tidy(name))?;
        Ok(Schedule::new(self.leadership(), memory, calendar))
    }

    /// The replica, for a task that needs a register.
    fn anchored(&mut self, name: &str, task: &str) -> Result<&mut Anchored, MemberError> {
        match &mut self.0 {
            Kind::Listed(_) => Err(wrong(
                name.to_owned(),
                format!(
                    "replicas with a list of peers cannot {task}: set a register instead of the list"
                ),
            )),
            Kind::Anchored(anchored) => Ok(anchored),
        }
    }

    /// Returns a handle for the routes of your service, such as a health check.
    #[must_use]
    pub fn handle(&self) -> MemberHandle {
        match &self.0 {
            Kind::Listed(member) => member.handle(),
            Kind::Anchored(anchored) => anchored.handle(),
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
    pub async fn run(self, job: impl Future, shutdown: impl Future) -> Result<(), MemberError> {
        match self.0 {
            Kind::Listed(member) => run(*member, job, shutdown).await,
            Kind::Anchored(anchored) => run(*anchored, job, shutdown).await,
        }
    }

    fn host(&self) -> &dyn Host {
        match &self.0 {
            Kind::Listed(member) => &**member,
            Kind::Anchored(anchored) => &**anchored,
        }
    }
}

impl From<Member> for Replica {
    fn from(member: Member) -> Self {
        Self(Kind::Listed(Box::new(member)))
    }
}

impl Stream for Replica {
    type Item = Result<NodeState, MemberError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match &mut self.0 {
            Kind::Listed(member) => Pin::new(member).poll_next(cx),
            Kind::Anchored(anchored) => Pin::new(anchored).poll_next(cx),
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
            Kind::Anchored(anchored) => Pin::new(&mut anchored.node).poll_ready(cx),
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
            Kind::Anchored(anchored) => Pin::new(&mut anchored.node).start_send(command),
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
            Kind::Anchored(anchored) => Pin::new(&mut anchored.node).poll_close(cx),
        }
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listed(member) => member.fmt(f),
            Self::Anchored(anchored) => anchored.fmt(f),
        }
    }
}

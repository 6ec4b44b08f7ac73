//! A replica that shares a register with the others: its node and its connections.

mod client;
mod exit_proof;
mod idle;
mod node;
mod startup;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use futures_sink::Sink;
use tracing::Span;

use super::address::Advertised;
use super::config::invalid_setting;
use super::handle::Shared;
#[cfg(feature = "metrics")]
use super::metrics::Reporter;
use super::service::{self, Backend};
use super::watermark::WatermarkHandle;
use super::{ReplicaConfig, ReplicaError, ReplicaHandle, Shares, address};
use crate::clock::{date_token, seed};
use crate::id::NodeId;
use crate::leadership::Leadership;
use crate::message::Command;
use crate::over::{Over, OverError};
use crate::register::{Opened, Register};
use crate::register_election::shares::MAX_SHARES;
use crate::register_election::{Input, Message, ReplicaId, Settings};
use crate::state::NodeState;
#[cfg(feature = "metrics")]
use crate::state::Stats;
use crate::status_log::StatusLog;
use crate::transport::{Guard, Mesh};
use node::{MAX_FOLLOWERS, RegisterNode};
use startup::{Plan, Startup};

/// How long the record of a leader counts in a register that only serves to try something out. It has no cost, and nobody has
/// prepared it.
const TRIAL_LIFETIME: Duration = Duration::from_secs(2);

type Connections = Mesh<ReplicaId, Message<ReplicaId>>;

pub(super) struct RegisterBackend {
    pub(super) node: Over<RegisterNode, Connections>,
    /// `Some` while the name or the address of this replica is provisional.
    startup: Option<Startup>,
    leadership: Leadership,
    shared: Arc<Shared>,
    /// Whether the service says that it can work, and whether the leader's job can.
    fitness: (bool, bool),
    config: ReplicaConfig,
    settings: Settings,
    waiting: StatusLog,
    /// `None`: nobody has polled this replica yet.
    span: Option<Span>,
    #[cfg(feature = "metrics")]
    reporter: Reporter,
}

impl RegisterBackend {
    pub(super) fn new<R: Register>(
        config: &ReplicaConfig,
        register: R,
        is_trial: bool,
    ) -> Result<Self, ReplicaError> {
        if !config.peers.iter().all(|peer| peer.trim().is_empty()) {
            let problem = format!(
                "there is a register, too: choose one of them, and remove {} or {}",
                config.name("peers"),
                config.name(config.register_field().unwrap_or("register"))
            );
            return Err(invalid_setting(config.name("peers"), problem));
        }
        config.refuse_secret()?;
        let cluster = config.service_name();
        let _span = service::span(cluster).entered();
        let advertised = Advertised::new(config);
        let servers = startup::opened(&register).map(Opened::servers);
        let host = advertised.host(config, servers).ok();
        let (listener, port) = advertised.bind(config, host.as_deref().unwrap_or_default())?;
        #[cfg(feature = "tls")]
        let tls = config.load_tls(cluster)?;
        #[cfg(not(feature = "tls"))]
        let tls = config.refuse_tls().map(|()| None::<()>)?;
        // Certificates prove all that keys and secrets would.
        let guard = tls.is_none().then(|| Guard::new(ReplicaId::suffix));
        let guard = guard.transpose().map_err(|error| {
            let problem = format!("this process cannot make its key: {error}");
            invalid_setting(config.name("register"), problem)
        })?;
        let random = format!("{:08x}", seed() as u32);
        let suffix = guard.as_ref().map_or(&*random, Guard::own_suffix);
        let id = new_id(&config.printable_id()?, suffix)?;

        let mut settings = Settings {
            drain_timeout: config.limited_drain_timeout(),
            date: date_token(),
            can_lead: config.can_lead,
            ..Settings::default()
        };
        let mut waiting = StatusLog::default();
        if is_trial {
            settings.lifetime = TRIAL_LIFETIME;
            waiting = StatusLog::with_patience(TRIAL_LIFETIME * 2);
        }
        let with = if is_trial {
            "a `file:` register"
        } else {
            "a register"
        };
        let promise = config.promise_up_to(settings.longest_promise(), with)?;
        let promise = promise.unwrap_or(settings.promise);
        settings.promise = settings.promise.min(promise);
        let own = config.clone();
        let connect = move |cluster: &str, host: &str| {
            let (id, address) = (id.clone(), address::join(host, port).into());
            let listener = listener.try_clone();
            let listener =
                listener.map_err(|it| invalid_setting(own.name("listen"), it.to_string()))?;
            let mut mesh = Mesh::builder(cluster, ReplicaId { id, address })
                .listener(listener)
                .service(own.service.clone().unwrap_or_default())
                .guard(guard.clone())
                .for_any_distance()
                .accept_strangers(MAX_FOLLOWERS);
            if own.no_proxies || is_trial {
                mesh = mesh.no_proxies();
            }
            #[cfg(feature = "tls")]
            if let Some(tls) = tls.clone() {
                // One certificate for the service: the ids are new at every start.
                let service = own.service_name().to_owned();
                mesh = mesh.tls_named(tls, move |_| service.clone());
            }
            Ok(mesh.carrying::<Message<ReplicaId>>().build()?)
        };
        let plan = Plan {
            config: config.clone(),
            settings,
            promise,
            connect,
        };
        let ((node, mesh), startup) = plan.start(register, advertised, host)?;
        let leadership = node.leadership();
        service::set_up(&leadership, cluster);
        Ok(Self {
            node: Over::new(node, mesh),
            startup,
            shared: Arc::new(Shared::new()),
            fitness: (true, true),
            config: config.clone(),
            settings,
            waiting,
            #[cfg(feature = "metrics")]
            reporter: Reporter::new(settings.promise, leadership.jobs()),
            leadership,
            span: None,
        })
    }

    pub(super) fn handle(&self) -> ReplicaHandle {
        ReplicaHandle::new(self.leadership.clone(), Arc::clone(&self.shared))
    }

    pub(super) fn shares(&mut self, count: u32) -> Result<Shares, ReplicaError> {
        let divided = Settings {
            shares: count,
            ..self.settings
        };
        self.config
            .promise_up_to(divided.longest_promise(), "shares")?;
        let problem = if (1..=MAX_SHARES).contains(&count) {
            "ask for them once, before you poll or run the replica".to_owned()
        } else {
            format!(
                "there can be 1 to {MAX_SHARES}, and not {count}: let each share stand for many keys"
            )
        };
        let node = &mut self.node;
        let shares = (1..=MAX_SHARES).contains(&count);
        let shares = shares.then(|| node.get_mut().share(count)).flatten();
        shares.ok_or_else(|| invalid_setting("shares".to_owned(), problem))
    }

    pub(super) fn remember(&mut self, name: &str) -> Result<WatermarkHandle, ReplicaError> {
        let memory = self.node.get_mut().remember(name);
        memory.map_err(|problem| invalid_setting("schedule".to_owned(), problem))
    }

    /// Tells the node what the handles and the jobs have said, the mesh whom to dial, and the handles where the leader is.
    fn share(&mut self) {
        let fitness = (self.shared.is_fit(), self.leadership.is_fit());
        if self.fitness != fitness {
            self.fitness = fitness;
            let node = self.node.get_mut();
            node.handle(Input::SetFit(fitness.0));
            node.handle(Input::SetJobFit(fitness.1));
        }
        let secrets = self.node.get_ref().secrets().to_vec();
        self.node.transport_mut().set_secrets(&secrets);
        let (node, mesh) = (self.node.get_ref(), self.node.transport());
        let wanted = || node.peers().filter(|_| !mesh.lacks_secret());
        let new: Vec<ReplicaId> = wanted()
            .filter(|seat| mesh.peers().all(|(id, _)| id != *seat))
            .cloned()
            .collect();
        // A connection that works stays, because a former member may still follow the leader.
        let is_gone = |seat: &&ReplicaId| {
            wanted().all(|it| it != *seat) && mesh.connected().all(|it| it != *seat)
        };
        let gone: Vec<ReplicaId> = mesh
            .peers()
            .map(|(id, _)| id)
            .filter(is_gone)
            .cloned()
            .collect();
        let mesh = self.node.transport_mut();
        for seat in gone {
            mesh.remove_peer(&seat);
        }
        for seat in new {
            let address = seat.address.to_string();
            mesh.insert_peer(seat, address);
        }
        let (node, mesh) = (self.node.get_ref(), self.node.transport());
        if node
            .peers()
            .any(|seat| mesh.connected().all(|it| it != seat))
        {
            self.node.get_mut().check_place();
        }
        let (node, mesh) = (self.node.get_ref(), self.node.transport());
        let leader = node.leader();
        let address = leader.and_then(|leader| mesh.service_of(leader));
        self.shared
            .show_leader(address, leader == Some(&mesh.hello().node_id));
        #[cfg(feature = "metrics")]
        {
            let sure = node.promise() / 100 * u32::from(100 - self.settings.clock_drift);
            self.reporter.set_promise(node.promise(), sure);
            self.reporter.report(node.state(), &Stats::NONE, mesh);
            let node = self.node.get_mut();
            if let Some((owned, free)) = node.count_shares() {
                let gaps = node.take_share_gaps();
                self.reporter.report_shares(owned, free, &gaps);
            }
        }
    }
}

/// An id that no other process ever has.
fn new_id(host: &NodeId, suffix: &str) -> Result<NodeId, ReplicaError> {
    let random = format!(".{suffix}");
    // The end of a long name is what tells pods apart.
    let mut begin = (host.as_str().len() + random.len()).saturating_sub(NodeId::MAX_LEN);
    while !host.as_str().is_char_boundary(begin) {
        begin += 1;
    }
    let name = host.as_str().get(begin..).unwrap_or_default();
    Ok(NodeId::new(format!("{name}{random}"))?)
}

impl Stream for RegisterBackend {
    type Item = Result<NodeState, ReplicaError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let _span = self.start().entered();
        if let Some(Poll::Ready(parts)) = self.startup.as_mut().map(|it| it.as_mut().poll(cx)) {
            self.startup = None;
            let (node, mesh) = parts?;
            tracing::info!(address = %mesh.hello().node_id.address, "this replica joins the election");
            self.node.get_mut().replace_election(node);
            *self.node.transport_mut() = mesh;
        }
        loop {
            self.share();
            let this = &mut *self;
            let (node, me) = (
                this.node.get_ref(),
                &this.node.transport().hello().node_id.id,
            );
            this.waiting
                .poll(node.state(), me, cx, || Some(node.explain()));
            let item = Pin::new(&mut this.node).poll_next(cx);
            self.share();
            return Poll::Ready(match ready!(item) {
                None => None,
                Some(Ok(state)) => Some(Ok(state)),
                Some(Err(OverError::Node(never))) => match never {},
                Some(Err(error)) => {
                    tracing::warn!("{error}");
                    continue;
                }
            });
        }
    }
}

impl Backend for RegisterBackend {
    fn state(&self) -> &NodeState {
        self.node.get_ref().state()
    }

    fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    fn start(&mut self) -> Span {
        let me = &self.node.transport().hello().node_id;
        let start = || service::start(&self.leadership, &me.id, Some(&me.address));
        self.span.get_or_insert_with(start).clone()
    }

    fn stop(&mut self) {
        // Only a node that has ended refuses it.
        let _ = Pin::new(&mut self.node).start_send(Command::Stop);
    }

    fn has_work(&self) -> bool {
        self.state().is_draining() || self.node.get_ref().has_shares()
    }

    fn drain_timeout(&self) -> Duration {
        self.settings.drain_timeout
    }

    fn lease_span(&self) -> Duration {
        self.node.get_ref().promise()
    }

    fn poll_disconnect(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mesh = Pin::new(self.node.transport_mut());
        Sink::<(_, _)>::poll_close(mesh, cx).map(|Ok(())| ())
    }
}

impl fmt::Debug for RegisterBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegisterBackend")
            .field("state", self.state())
            .finish_non_exhaustive()
    }
}

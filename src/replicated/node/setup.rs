//! Sets up the log, the mesh and the servers of a [`Replicated`](super::Replicated), whatever the type of its state.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use crate::raft::{DiskLog, LogLimits, Raft};
use crate::replica::config::secret::name_secret;
use crate::replica::config::{invalid_setting, parse};
use crate::replica::service::{self, Backend, Service};
use crate::replica::{ReplicaConfig, ReplicaError};
use crate::replicated::address_book::AddressBook;
use crate::replicated::backend::LogBackend;
use crate::replicated::control::Control;
use crate::replicated::remote::{Limits, OperatorServer, QueryFn, Server, contact};
use crate::replicated::settings::{Environment, NodeParts};
use crate::replicated::state::StateType;
use crate::replicated::supervisor::Supervisor;
use crate::replicated::untyped::UntypedHandle;
use crate::replicated::{Admin, executable};
use crate::transport::ClientSecret;
use crate::types::state::NodeState;

pub(super) struct UntypedNode {
    pub(super) service: Box<Service<LogBackend>>,
    pub(super) handle: UntypedHandle,
    peers_secret: Option<ClientSecret>,
    pub(super) queries: Arc<OnceLock<QueryFn>>,
    pub(super) client_addr: Option<SocketAddr>,
}

impl UntypedNode {
    pub(super) fn from_env(of: &'static StateType, prefix: &str) -> Result<Self, ReplicaError> {
        let environment = Environment::read(prefix);
        let (clients, rules) = (environment.clients?, environment.rules?);
        let mut this = Self::new(of, environment.config?)?;
        this.allow_rules(rules.unwrap_or(of.rules));
        if let Some((address, secret)) = clients {
            let name = |field: &str| format!("{prefix}_CLIENT_{}", field.to_uppercase());
            this.listen_for_clients(&address, &secret, &name)?;
        }
        Ok(this)
    }

    pub(super) fn new(of: &'static StateType, config: ReplicaConfig) -> Result<Self, ReplicaError> {
        let _span = service::span(config.service_name()).entered();
        let [promise_setting, secret_setting] =
            ["promise", "peers_secret"].map(|it| config.name(it));
        let (peers, has_random_port) = (config.peers(), config.listen.is_none());
        let mut parts = NodeParts::new(config)?;
        if !parts.directory.join("log").exists() {
            parts.check_empty_start()?;
        }
        let cluster = parts.cluster().to_owned();
        let log = DiskLog::open(&parts.directory, parts.election.node_id(), &cluster);
        let log = log.map_err(|error| ReplicaError::Log(error.into()))?;
        let raft = Raft::new(parts.election.clone(), LogLimits::default(), log);
        let mut raft = raft.map_err(|error| ReplicaError::Log(error.into()))?;
        raft.name_promise_setting(promise_setting);
        let (mut handle, applying) = raft.replicate_with(of, std::mem::take(&mut parts.acceptance));
        // A node that was restored from a backup has a state, and may found a cluster with it.
        if raft.log().last().index == 0 {
            raft.forbid_founding(parts.founding_ban()?);
            parts.check_empty_start()?;
        }
        let (leadership, drain_timeout) =
            (raft.leadership(), raft.log().election().drain_timeout());
        service::name_jobs(&leadership, &cluster);
        let peers_secret = ClientSecret::of_peers(&parts.mesh);
        let (me, probed) = (raft.node_id().clone(), handle.clone());
        let probe = move |state: &NodeState| {
            (
                *probed.shared.changed.borrow(),
                probed.explain_unready(state),
            )
        };
        let (control, orders) = Control::new(
            Box::new(probe),
            executable::release(of),
            parts.directory.clone(),
        );
        let peers = peers?;
        let admin = Admin::of_node(&cluster, (&me, orders.clone()), peers.clone(), &parts.mesh);
        let operators = OperatorServer::new(handle.clone(), orders, (me, leadership.clone()));
        handle.admin = Some(Arc::new(admin));
        let is_unlisted = parts.supervision.listed.is_empty();
        let needs_secret = is_unlisted && has_random_port && !parts.mesh.has_credentials();
        let own_secret = needs_secret.then(contact::random_secret).flatten();
        if let Some(secret) = &own_secret {
            parts.mesh = parts.mesh.secret(secret);
        }
        (parts.mesh).admit_operators(operators.entrance(), &parts.supervision.listed);
        let book = AddressBook::open(&parts.directory, peers);
        let supervisor = Supervisor::new(parts.supervision, book, &mut raft);
        let node = raft.connect(parts.mesh);
        let node = node.map_err(|error| name_secret(error, secret_setting))?;
        if let Some(address) = node.transport().local_addr().filter(|_| is_unlisted) {
            contact::publish(&parts.directory, address, own_secret.as_deref());
        }
        let backend = LogBackend::new(node, applying, supervisor, (control, operators));
        Ok(Self {
            service: Service::new(backend, leadership, drain_timeout),
            handle,
            peers_secret,
            queries: Arc::default(),
            client_addr: None,
        })
    }

    pub(super) fn allow_rules(&self, newest: u32) {
        let raft = self.service.backend.node.get_ref();
        raft.client().allow_rules(newest);
    }

    pub(super) fn listen_for_clients(
        &mut self,
        address: &str,
        secret: &str,
        name: &dyn Fn(&str) -> String,
    ) -> Result<(), ReplicaError> {
        let secret =
            ClientSecret::parse(secret).map_err(|it| invalid_setting(name("secret"), it))?;
        if (self.peers_secret.as_ref()).is_some_and(|peers| peers.overlaps(&secret)) {
            let problem = "the peers have the same secret, so a client could vote: create another one with `openssl rand -hex 32`";
            return Err(invalid_setting(name("secret"), problem.to_owned()));
        }
        let address = parse::listen(parse::tidy(address));
        let (bound, acceptor) = secret.listen(&address.as_str().into()).map_err(|error| {
            invalid_setting(
                name("listen"),
                format!("cannot listen on {address:?}: {error}"),
            )
        })?;
        let (id, queries) = (
            self.service.backend.identity().0.clone(),
            Arc::clone(&self.queries),
        );
        let server = Server::new(
            self.handle.clone(),
            self.service.leadership.clone(),
            id,
            queries,
        );
        self.service.backend.serving = Some(Box::pin(server.run(acceptor, Limits::of_process())));
        self.client_addr = bound;
        Ok(())
    }
}

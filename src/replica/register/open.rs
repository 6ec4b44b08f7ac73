//! From settings to a [`RegisterNode`] and its mesh.

use std::any::Any;
use std::io;
use std::net::TcpListener;

use super::{RegisterMessage, RegisterNode};
use crate::register::{Opened, Register};
use crate::register_election::ReplicaId;
use crate::replica::address::Advertised;
use crate::replica::config::first_read::FirstRead;
use crate::replica::config::invalid_setting;
use crate::replica::{ReplicaConfig, ReplicaError, address, service};
use crate::runtime::clock::seed;
use crate::transport::{Guard, Mesh, MeshBuilder};
use crate::types::id::NodeId;

/// How many replicas can follow a leader, in addition to its standbys.
pub(super) const MAX_FOLLOWERS: usize = 1_000;

impl RegisterNode {
    /// Creates a node for use with a custom transport. This function does not need a runtime.
    ///
    /// Set [`address`](ReplicaConfig::address) to whatever your transport needs to reach this node, such as
    /// `HOST:PORT`. The other nodes receive that string unchanged. The settings `listen`, `service` and `no_proxies`
    /// apply only to a mesh and are ignored.
    ///
    /// # Errors
    /// Fails if `address` is not set or a setting is invalid. `tls_dir` is rejected, because the node cannot make your
    /// transport use it.
    pub fn new<R: Register>(config: &ReplicaConfig, register: R) -> Result<Self, ReplicaError> {
        let config = checked(config)?;
        if config.tls_dir.is_some() {
            let problem = "only a mesh uses this setting: call `RegisterNode::with_mesh`, or remove the setting and secure your \
                 own transport";
            return Err(invalid_setting(config.name("tls_dir"), problem.to_owned()));
        }
        let Some(address) = config.address.clone().filter(|it| !it.is_empty()) else {
            let problem = "not set: specify the address at which the other replicas reach this one";
            return Err(invalid_setting(config.name("address"), problem.to_owned()));
        };
        let me = ReplicaId {
            id: new_id(&config, None)?,
            address: address.into(),
        };
        let (server, is_trial) = (describe_servers(&register), is_trial(&register));
        Self::from_parts(
            &config,
            config.service_name(),
            me,
            register,
            server,
            is_trial,
            FirstRead::ByNode,
        )
    }

    /// Creates a node together with the mesh that a [`Replica`](crate::Replica) would use, so that the node can join a
    /// cluster of replicas. The mesh dials the node's contacts, and admits only peers that have read the register or
    /// have a [certificate](ReplicaConfig::tls_dir).
    ///
    /// This function blocks while it binds the listener. It does not need a runtime.
    ///
    /// # Errors
    /// Fails if a setting is invalid or the listener cannot be bound. If `address` is not set, it also fails when there
    /// is no route to the register yet, whereas a `Replica` would wait for one.
    pub fn with_mesh<R: Register>(
        config: &ReplicaConfig,
        register: R,
    ) -> Result<(Self, Mesh<ReplicaId, RegisterMessage>), ReplicaError> {
        let _span = service::span(config.service_name()).entered();
        let plan = Plan::new(config, &register, is_trial(&register))?;
        let host = plan.host.as_ref().map_err(|error| {
            let problem = format!(
                "there is no route to the register's server ({error}): try again later, or set the address at which the other replicas reach this one"
            );
            invalid_setting(config.name("address"), problem)
        })?;
        let server = describe_servers(&register);
        plan.build(
            config.service_name(),
            host,
            register,
            server,
            FirstRead::ByNode,
        )
    }
}

pub(super) type Parts = (RegisterNode, Mesh<ReplicaId, RegisterMessage>);

/// All that a node and its mesh need, except for the register, the name of the service and the host to publish.
pub(super) struct Plan {
    pub(super) config: ReplicaConfig,
    pub(super) advertised: Advertised,
    /// The host that was set or detected.
    pub(super) host: io::Result<String>,
    /// All replicas run on this host, and the record has a short lifetime.
    is_trial: bool,
    id: NodeId,
    listener: TcpListener,
    port: u16,
    guard: Option<Guard<ReplicaId>>,
    #[cfg(feature = "tls")]
    tls: Option<crate::transport::MeshTls>,
}

impl Plan {
    pub(super) fn new(
        config: &ReplicaConfig,
        register: &impl Register,
        is_trial: bool,
    ) -> Result<Self, ReplicaError> {
        let config = checked(config)?;
        let advertised = Advertised::new(&config);
        let host = advertised.host(&config, as_opened(register).map(Opened::servers));
        let (listener, port) = advertised.bind(&config, host.as_deref().unwrap_or_default())?;
        #[cfg(feature = "tls")]
        let tls = config.load_tls(config.service_name())?;
        #[cfg(not(feature = "tls"))]
        let tls = config.refuse_tls().map(|()| None::<()>)?;
        // Certificates already prove that a peer belongs to the service, so they replace the guard's keys and secrets.
        let guard = tls.is_none().then(|| Guard::new(ReplicaId::suffix));
        let guard = guard.transpose().map_err(|error| {
            let problem = format!("cannot generate the key of this process: {error}");
            invalid_setting(config.name("register"), problem)
        })?;
        Ok(Self {
            id: new_id(&config, guard.as_ref().map(Guard::own_suffix))?,
            config,
            advertised,
            host,
            is_trial,
            listener,
            port,
            guard,
            #[cfg(feature = "tls")]
            tls,
        })
    }

    pub(super) fn build<R: Register>(
        &self,
        name: &str,
        host: &str,
        register: R,
        server: Option<String>,
        first_read: FirstRead,
    ) -> Result<Parts, ReplicaError> {
        let config = &self.config;
        let me = ReplicaId {
            id: self.id.clone(),
            address: address::join(host, self.port).into(),
        };
        let invalid = |error: io::Error| invalid_setting(config.name("listen"), error.to_string());
        let mut mesh = mesh_builder(config, name, &me)
            .listener(self.listener.try_clone().map_err(invalid)?)
            .guard(self.guard.clone());
        if config.no_proxies || self.is_trial {
            mesh = mesh.no_proxies();
        }
        #[cfg(feature = "tls")]
        if let Some(tls) = self.tls.clone() {
            // Ids are new at every start, so all replicas have a certificate with the name of the service.
            let service = config.service_name().to_owned();
            mesh = mesh.tls_named(tls, move |_| service.clone());
        }
        let node = RegisterNode::from_parts(
            config,
            name,
            me,
            register,
            server,
            self.is_trial,
            first_read,
        )?;
        Ok((node, mesh.carrying().build()?))
    }
}

pub(super) fn mesh_builder(
    config: &ReplicaConfig,
    name: &str,
    me: &ReplicaId,
) -> MeshBuilder<ReplicaId> {
    Mesh::builder(name, me.clone())
        .service(config.service.clone().unwrap_or_default())
        .for_any_distance()
        .accept_strangers(MAX_FOLLOWERS)
}

/// Tidies the settings, and refuses those of a static peer list.
fn checked(config: &ReplicaConfig) -> Result<ReplicaConfig, ReplicaError> {
    let mut config = config.clone().tidied();
    if !config.peers.iter().all(|peer| peer.trim().is_empty()) {
        let problem = format!(
            "a peer list cannot be combined with a register: remove {} or {}",
            config.name("peers"),
            config.name(config.register_field().unwrap_or("register"))
        );
        return Err(invalid_setting(config.name("peers"), problem));
    }
    config.refuse_secret()?;
    config.permission()?;
    config.warn_of_state_settings();
    config.warn_if_unexpanded();
    config.drain_timeout = config.limited_drain_timeout();
    Ok(config)
}

pub(super) fn describe_servers(register: &impl Register) -> Option<String> {
    as_opened(register)?.describe_servers()
}

/// `None` for a custom register.
pub(super) fn as_opened(register: &impl Register) -> Option<&Opened> {
    (register as &dyn Any).downcast_ref()
}

fn is_trial(register: &impl Register) -> bool {
    as_opened(register).is_some_and(Opened::is_trial)
}

/// An id that no other process ever has. Without a `suffix`, it ends in a random number.
fn new_id(config: &ReplicaConfig, suffix: Option<&str>) -> Result<NodeId, ReplicaError> {
    let suffix = suffix.map_or_else(|| format!(".{:08x}", seed() as u32), |it| format!(".{it}"));
    let host = config.printable_id()?;
    // A long name is truncated from the start, because the names of pods differ at the end.
    let mut begin = (host.as_str().len() + suffix.len()).saturating_sub(NodeId::MAX_LEN);
    while !host.as_str().is_char_boundary(begin) {
        begin += 1;
    }
    let name = host.as_str().get(begin..).unwrap_or_default();
    Ok(NodeId::new(format!("{name}{suffix}"))?)
}

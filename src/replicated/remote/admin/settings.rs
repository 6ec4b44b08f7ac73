//! Creates an [`Admin`] from the settings of a service.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Admin;
use super::link::Link;
use crate::raft::RaftMessage;
use crate::replica::config::{env_var, invalid_setting, parse};
use crate::replica::{ReplicaConfig, ReplicaError};
use crate::replicated::control::ControlHandle;
use crate::replicated::remote::client::{parse_addresses, parse_service};
use crate::replicated::settings::LOCAL_ID;
use crate::transport::{ClientSecret, Mesh, MeshBuilder, OperatorDialer};
use crate::types::id::NodeId;

impl Admin {
    /// Reads the variables of a [`Replicated`](crate::replicated::Replicated) whose names start with `prefix`. It needs only `PEERS`, the
    /// secret or the certificates, and `CLUSTER` if the service sets that. For a node without a peer list, it needs `DATA_DIR` instead.
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid.
    pub fn from_env(prefix: &str) -> Result<Self, ReplicaError> {
        Self::from_variables(prefix, env_var)
    }

    /// Like [`from_env`](Self::from_env), but reads the variables through `get`.
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid.
    pub fn from_variables(
        prefix: &str,
        get: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ReplicaError> {
        let [peers, data_dir] = ["PEERS", "DATA_DIR"].map(|it| format!("{prefix}_{it}"));
        let lacks = |name: &str| get(name).is_none_or(|it| parse::tidy(&it).is_empty());
        let mut config = ReplicaConfig::from_variables(prefix, |name| match name {
            // An empty list, and a directory that is removed below.
            _ if (name == peers || name == data_dir) && lacks(name) => Some(",".to_owned()),
            "POD_NAME" | "HOSTNAME" if lacks(&peers) => None,
            _ => get(name),
        })?;
        if lacks(&data_dir) {
            config.data_dir.clear();
        }
        Self::new(config)
    }

    /// Creates an `Admin` from the settings of one of the service's nodes. It creates no files, and does not need a runtime.
    ///
    /// # Errors
    /// Fails if a setting is invalid, or if there is neither a peer list nor a data directory.
    pub fn new(config: ReplicaConfig) -> Result<Self, ReplicaError> {
        let mut config = config.tidied();
        let peers = config.peers()?;
        if peers.is_empty() && config.data_dir.as_os_str().is_empty() {
            let problem = format!(
                "not set: list all nodes as HOST:PORT, or for a single node set {}",
                config.name("data_dir")
            );
            return Err(invalid_setting(config.name("peers"), problem));
        }
        if peers.is_empty() {
            config.id.get_or_insert_with(|| LOCAL_ID.to_owned());
        }
        let (service, id) = (config.service_name(), config.printable_id()?);
        let mut mesh = Mesh::builder(service, id.clone());
        if let Some(tls) = config.load_tls(id.as_str())? {
            mesh = mesh.tls(tls);
        }
        let dialer = dialer(&config.add_secret(mesh)?);
        let directory = config.data_dir.join(format!("{id}.node"));
        let single = (peers.is_empty()).then(|| Link::Single(id, directory, Arc::clone(&dialer)));
        let links = peer_links(peers, &dialer).chain(single);
        Ok(Self::with_links(service, links, Some(&dialer)))
    }

    /// Creates an `Admin` that has only the clients' secret, and so can only ask for the [status](Self::status). The arguments are those of
    /// [`RemoteClient::new`](crate::replicated::RemoteClient::new). Give the address of each node, because the others count as silent.
    ///
    /// # Errors
    /// Fails if there is no address, if an address or the secret is malformed, or if the name is too long.
    pub fn for_clients<A: AsRef<str>>(
        service: &str,
        addresses: impl IntoIterator<Item = A>,
        secret: &str,
    ) -> Result<Self, ReplicaError> {
        let (service, (addresses, _)) = (parse_service(service)?, parse_addresses(addresses)?);
        let secret = ClientSecret::parse(secret);
        let secret = secret.map_err(|problem| invalid_setting("secret".to_owned(), problem))?;
        let link = |address| Link::Client(address, secret.clone());
        Ok(Self::with_links(
            &service,
            addresses.into_iter().map(link),
            None,
        ))
    }

    /// The `Admin` behind the handle of the node `me`.
    pub(in crate::replicated) fn of_node(
        service: &str,
        (me, control): (&NodeId, ControlHandle),
        mut peers: BTreeMap<NodeId, String>,
        mesh: &MeshBuilder,
    ) -> Self {
        let local = Link::Local(me.clone(), peers.remove(me), control);
        let dialer = dialer(mesh);
        let links = peer_links(peers, &dialer).chain([local]);
        Self::with_links(service, links, Some(&dialer))
    }

    fn with_links(
        service: &str,
        links: impl Iterator<Item = Link>,
        dialer: Option<&Arc<OperatorDialer>>,
    ) -> Self {
        Self {
            service: service.into(),
            links: links.collect(),
            dialer: dialer.cloned(),
            timeout: None,
            progress: None,
        }
    }
}

pub(super) fn dialer(mesh: &MeshBuilder) -> Arc<OperatorDialer> {
    Arc::new(OperatorDialer::new::<RaftMessage>(mesh))
}

fn peer_links(
    peers: BTreeMap<NodeId, String>,
    dialer: &Arc<OperatorDialer>,
) -> impl Iterator<Item = Link> {
    let link = |(id, address)| Link::Peer(id, address, Arc::clone(dialer));
    peers.into_iter().map(link)
}

//! The settings of a [`Replica`](super::Replica).

mod lifetime;
mod misspelled;
mod open;
mod parse;
mod promise;
mod register;
mod secret;

use std::env::VarError;
use std::path::PathBuf;
use std::time::Duration;

use super::ReplicaError;
use open::first_label;
pub(super) use parse::tidy;
use register::Hidden;
use secret::Secret;

#[doc = include_str!(concat!(env!("OUT_DIR"), "/src/replica/config.md"))]
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
#[must_use = "settings do nothing until a replica is created from them"]
pub struct ReplicaConfig {
    pub(crate) cluster: String,
    #[serde(default)]
    pub(crate) peers: Vec<String>,
    #[serde(default)]
    data_dir: PathBuf,
    #[serde(default)]
    register: Option<Hidden<String>>,
    // Hidden, too, because the address is easily put here by mistake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    register_file: Option<Hidden<PathBuf>>,
    #[serde(default)]
    pub(crate) address: Option<String>,
    #[serde(default)]
    id: Option<String>,
    #[serde(default)]
    pub(crate) listen: Option<String>,
    #[serde(default)]
    pub(crate) service: Option<String>,
    #[serde(default)]
    pub(crate) tls_dir: Option<PathBuf>,
    // Left out if unset, because earlier releases refuse fields that they do not know.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "Secret::read"
    )]
    peers_secret: Option<Secret>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peers_secret_file: Option<PathBuf>,
    #[serde(
        default = "default_drain_timeout",
        serialize_with = "humantime_serde::serialize",
        deserialize_with = "parse::read_duration"
    )]
    pub(crate) drain_timeout: Duration,
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        serialize_with = "humantime_serde::serialize",
        deserialize_with = "promise::read"
    )]
    promise: Option<Duration>,
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        serialize_with = "humantime_serde::serialize",
        deserialize_with = "promise::read"
    )]
    lifetime: Option<Duration>,
    #[serde(default = "default_can_lead")]
    pub(crate) can_lead: bool,
    #[serde(default)]
    pub(crate) no_proxies: bool,
    /// The prefix of the environment variables that these settings came from.
    #[serde(skip)]
    prefix: Option<String>,
}

const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

fn default_drain_timeout() -> Duration {
    Duration::from_secs(20)
}

fn default_can_lead() -> bool {
    true
}

impl ReplicaConfig {
    /// Settings for one replica.
    ///
    /// - `cluster` names the service. Replicas of another cluster are refused.
    /// - `peers` lists all replicas, this one included. The list is the same on each of them. Write an entry as `HOST:PORT`, such
    ///   as `orders-0.orders:7000`. The id of a replica is then the first part of its host name. For IP addresses, and for
    ///   several replicas on one host, write `ID=HOST:PORT`.
    /// - `data_dir` is a folder that survives restarts. It must exist.
    pub fn new<S: Into<String>>(
        cluster: impl Into<String>,
        peers: impl IntoIterator<Item = S>,
        data_dir: impl Into<PathBuf>,
    ) -> Self {
        Self {
            cluster: cluster.into(),
            peers: peers.into_iter().map(Into::into).collect(),
            data_dir: data_dir.into(),
            register: None,
            register_file: None,
            address: None,
            id: None,
            listen: None,
            service: None,
            tls_dir: None,
            peers_secret: None,
            peers_secret_file: None,
            drain_timeout: default_drain_timeout(),
            promise: None,
            lifetime: None,
            can_lead: true,
            no_proxies: false,
            prefix: None,
        }
    }

    /// Settings for a [`Replica`](crate::Replica) without a list of peers and without a folder. Its leader is elected through a
    /// register, which [`register::open`](crate::register::open) opens at this address.
    ///
    /// ```
    /// use streamraft::ReplicaConfig;
    ///
    /// let config = ReplicaConfig::with_register("orders", "postgres://orders@db/orders");
    /// # let text = r#"{ "cluster": "orders", "register": "postgres://orders@db/orders" }"#;
    /// # assert_eq!(config, serde_json::from_str(text)?);
    /// # Ok::<(), serde_json::Error>(())
    /// ```
    pub fn with_register(cluster: impl Into<String>, register: impl Into<String>) -> Self {
        Self {
            register: Some(Hidden(register.into())),
            ..Self::named(cluster)
        }
    }

    /// Settings that have only the name of the service. Use them if you pass the register as a value, to
    /// [`Replica::with_register`](crate::Replica::with_register) or to a [`RegisterNode`](crate::RegisterNode).
    pub fn named(cluster: impl Into<String>) -> Self {
        Self::new(cluster, Vec::<String>::new(), "")
    }

    /// [`named`](Self::named) settings from the environment: like [`from_env`](Self::from_env), but no variable is required.
    ///
    /// # Errors
    /// A variable is malformed.
    pub fn named_from_env(prefix: &str) -> Result<Self, ReplicaError> {
        misspelled::warn(prefix);
        Self::read_variables(prefix, env_var, true)
    }

    /// Settings from the environment. [`ReplicaConfig`] lists the variables, for the prefix `ORDERS`.
    ///
    /// Without `ORDERS_ID`, the first part of `POD_NAME` or `HOSTNAME` is the id. Without `ORDERS_ADDRESS`, `POD_IP` is the address.
    ///
    /// A misspelled variable, such as `ORDERS_DRAIN_TIMOUT`, is ignored with a warning in the log. So install your `tracing` subscriber
    /// first. Your own variables can share the prefix.
    ///
    /// # Errors
    /// `ORDERS_PEERS` or `ORDERS_DATA_DIR` is missing, although there is no `ORDERS_REGISTER`, or a variable is malformed. An empty
    /// variable counts as missing, but a replica with an empty secret does not start.
    pub fn from_env(prefix: &str) -> Result<Self, ReplicaError> {
        misspelled::warn(prefix);
        Self::from_variables(prefix, env_var)
    }

    /// Settings from the variables that [`ReplicaConfig`] lists. `get` returns the value of a variable, for example
    /// from a map in a test.
    ///
    /// # Errors
    /// A required variable is missing, or a variable is malformed.
    pub fn from_variables(
        prefix: &str,
        get: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ReplicaError> {
        Self::read_variables(prefix, get, false)
    }

    fn read_variables(
        prefix: &str,
        get: impl Fn(&str) -> Option<String>,
        has_custom_register: bool,
    ) -> Result<Self, ReplicaError> {
        let name = |field: &str| format!("{prefix}_{field}");
        // A script that fails to fill in the secret leaves an empty variable. That must not admit everybody.
        let (secret, secret_file) = (get(&name("PEERS_SECRET")), get(&name("PEERS_SECRET_FILE")));
        let get = |name: &str| get(name).filter(|value| !tidy(value).is_empty());
        let required = |field, problem: &str| {
            let missing = || invalid_setting(name(field), format!("it is not set: {problem}"));
            get(&name(field)).ok_or_else(missing)
        };
        let flag = |field, default| match get(&name(field)) {
            None => Ok(default),
            Some(value) => {
                parse::flag(tidy(&value)).map_err(|problem| invalid_setting(name(field), problem))
            }
        };
        let (register, register_file) = (get(&name("REGISTER")), get(&name("REGISTER_FILE")));
        let (peers, data_dir) =
            if register.is_none() && register_file.is_none() && !has_custom_register {
                let peers = format!(
                    "list all replicas as HOST:PORT, separated by commas, or set {}",
                    name("REGISTER")
                );
                let data_dir = "name a folder that survives restarts";
                (required("PEERS", &peers)?, required("DATA_DIR", data_dir)?)
            } else {
                (get(&name("PEERS")).unwrap_or_default(), String::new())
            };
        let duration = |field| {
            let value = get(&name(field)).map(|value| parse::duration(tidy(&value)));
            value
                .transpose()
                .map_err(|problem| invalid_setting(name(field), problem))
        };
        let host = || get("POD_NAME").or_else(|| get("HOSTNAME"));
        let host = || host().map(|host| first_label(tidy(&host)).to_owned());
        Ok(Self {
            cluster: get(&name("CLUSTER")).unwrap_or_else(|| prefix.to_lowercase()),
            peers: parse::entries(&peers),
            data_dir: data_dir.into(),
            register: register.map(Hidden),
            register_file: register_file.map(|file| Hidden(file.into())),
            address: get(&name("ADDRESS")).or_else(|| get("POD_IP")),
            id: get(&name("ID")).or_else(host),
            listen: get(&name("LISTEN")),
            service: get(&name("SERVICE")),
            tls_dir: get(&name("TLS_DIR")).map(PathBuf::from),
            peers_secret: secret.map(Secret),
            peers_secret_file: secret_file.map(PathBuf::from),
            drain_timeout: duration("DRAIN_TIMEOUT")?.unwrap_or_else(default_drain_timeout),
            promise: duration("PROMISE")?,
            lifetime: duration("LIFETIME")?,
            can_lead: flag("CAN_LEAD", true)?,
            no_proxies: flag("NO_PROXIES", false)?,
            prefix: Some(prefix.to_owned()),
        })
    }

    /// Removes spaces, quotes and byte-order marks around all values but `cluster`, whose untidy form may be in use.
    pub(crate) fn tidied(mut self) -> Self {
        let tidy = |text: &mut Option<String>| {
            *text = text.as_deref().map(|text| tidy(text).to_owned());
        };
        for text in [&mut self.id, &mut self.service, &mut self.address] {
            tidy(text);
        }
        tidy(&mut self.listen);
        self.listen = self.listen.map(|listen| parse::listen(&listen));
        self.peers = self
            .peers
            .iter()
            .flat_map(|peer| parse::entries(peer))
            .collect();
        self.register = (self.register).map(|it| Hidden(parse::tidy(&it.0).to_owned()));
        self.register_file = self.register_file.map(|it| Hidden(tidy_path(it.0)));
        self.data_dir = tidy_path(self.data_dir);
        self.tls_dir = self.tls_dir.map(tidy_path);
        self.peers_secret_file = self.peers_secret_file.map(tidy_path);
        self
    }

    /// The name of the service, without spaces and quotes around it.
    pub(crate) fn service_name(&self) -> &str {
        tidy(&self.cluster)
    }

    /// The drain timeout within its limit. Earlier releases start with a longer one if there is a register, so that is not an error.
    pub(crate) fn limited_drain_timeout(&self) -> Duration {
        if self.drain_timeout > MAX_DRAIN_TIMEOUT {
            let (name, value) = (self.name("drain_timeout"), self.drain_timeout);
            tracing::warn!("{name}: {value:?}: it must be at most 1 day, so 1 day is used");
        }
        self.drain_timeout.min(MAX_DRAIN_TIMEOUT)
    }

    /// The id of this replica, as in the list. Default: the first part of the host name, which in Kubernetes is the name of the pod.
    ///
    /// With a register, each process adds a suffix of its own.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// With a register: the address at which the other replicas reach this one, as `HOST` or `HOST:PORT`. Default: the address by
    /// which this host reaches the register, and the port on which the replica listens. With a register of your own, it is the address
    /// on the host's default route. If [`listen`](Self::listen) names one IP address, that one counts.
    ///
    /// A mistake such as a URL, `0.0.0.0` or an impossible port is corrected, with a warning in the log.
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = Some(address.into());
        self
    }

    /// The address on which this replica listens for the other replicas. Default: all addresses of the host, with the port from the
    /// replica's entry in the list. If that entry is a loopback address, the replica listens only there.
    ///
    /// With a register, the default is the port in [`address`](Self::address), or else a free port.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// The address at which clients reach this replica, such as `http://orders-0.orders:8080`. Default: none.
    ///
    /// The other replicas learn this address. [`leader_address`](crate::ReplicaHandle::leader_address) returns the address of the
    /// leader.
    pub fn service(mut self, address: impl Into<String>) -> Self {
        self.service = Some(address.into());
        self
    }

    /// A folder with the certificates of this replica. Set it on all replicas: they then encrypt their connections and refuse
    /// everybody without a certificate. Default: none. Needs the feature `tls`.
    ///
    /// The files are `ca.pem`, `ID.pem` and `ID.key`, where `ID` is this replica's id, or with a register the name of the service.
    /// Or they are `ca.crt`, `tls.crt` and `tls.key`. New connections use [renewed files](crate::guide::security#certificates).
    pub fn tls_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.tls_dir = Some(folder.into());
        self
    }

    /// How long the job may take to finish before another replica takes over; see
    /// [`Config::drain_timeout`](crate::Config::drain_timeout). Default 20 s, at most 1 day.
    ///
    /// Choose less than the time after which the platform kills the process. In Kubernetes, that is 30 s by default.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout;
        self
    }

    /// Whether this replica may lead; see [`Config::can_lead`](crate::Config::can_lead). Default: yes.
    pub fn can_lead(mut self, can_lead: bool) -> Self {
        self.can_lead = can_lead;
        self
    }

    /// Promises that no proxy or NAT stands between the replicas, so that a killed leader is replaced within milliseconds; see
    /// [`MeshBuilder::no_proxies`](crate::transport::MeshBuilder::no_proxies). Default: no.
    pub fn no_proxies(mut self, no_proxies: bool) -> Self {
        self.no_proxies = no_proxies;
        self
    }

    /// The name by which a user knows this setting.
    pub(crate) fn name(&self, field: &str) -> String {
        match &self.prefix {
            Some(prefix) => format!("{prefix}_{}", field.to_uppercase()),
            None => field.to_owned(),
        }
    }
}

pub(crate) fn invalid_setting(name: String, problem: String) -> ReplicaError {
    ReplicaError::Setting { name, problem }
}

fn env_var(name: &str) -> Option<String> {
    match std::env::var(name) {
        // A secret of raw bytes must be refused, and not count as missing.
        Err(VarError::NotUnicode(bytes)) if name.contains("_PEERS_SECRET") => {
            Some(bytes.to_string_lossy().into_owned())
        }
        value => value.ok(),
    }
}

/// The path as it was typed, if it exists.
fn tidy_path(typed: PathBuf) -> PathBuf {
    match typed.to_str() {
        Some(text) if !typed.exists() => tidy(text).into(),
        _ => typed,
    }
}

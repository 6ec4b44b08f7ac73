//! Finds the primary among the hosts of an address, and among the IP addresses of each host.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::Config;
use tokio_postgres::config::{LoadBalanceHosts, SslMode};

use super::connection::Connection;
use super::encryption::{Encryption, Identity};
use super::failure::Failure;
use super::hosts::Host;
use super::settings::Settings;
use crate::register::race::{look_up, prefer, race};
use crate::runtime::clock::seed;

/// The default `connect_timeout` if there is a choice of servers. It ends before a replica gives up on an operation, so that the log
/// shows why the other servers have refused.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(12);

const UNCERTIFIED: &str = "sslcertmode is `require`, but the server has accepted the login without a client certificate: connect with \
    TLS, add sslcert and sslkey to the address, and set the server's ssl_ca_file, or add sslcertmode=allow";

/// A server to which a connection was made.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) host: Host,
    /// `None` for a Unix socket.
    ip: Option<IpAddr>,
}

/// Why a server could not be used.
pub(super) struct Refusal {
    pub(super) server: String,
    pub(super) failure: Failure,
}

/// One search for the primary.
pub(super) struct Dial<'a> {
    pub(super) settings: &'a Settings,
    /// The settings for tokio-postgres, with the current password and without a host.
    pub(super) config: Config,
    pub(super) tls: Encryption,
    /// The server that worked last time. It is tried first.
    pub(super) last: Option<Server>,
}

impl Dial<'_> {
    /// Returns a connection, or one refusal for each host, beginning with those that have answered.
    pub(super) async fn run(&self) -> Result<(Connection, Server), Vec<Refusal>> {
        let mut hosts = Vec::from_iter(&self.settings.hosts);
        self.balance(&mut hosts);
        prefer(&mut hosts, |host| self.last_at(host).is_some());
        let mut outcome = race(&hosts, |host| self.try_host(host)).await;
        if let Err(refusals) = &mut outcome {
            refusals.sort_by_key(Refusal::order);
        }
        outcome
    }

    async fn try_host(&self, host: &Host) -> Result<(Connection, Server), Refusal> {
        let has_choice = self.settings.hosts.len() > 1;
        let refusal = |failure| Refusal {
            server: host.to_string(),
            failure,
        };
        if host.is_unix() || host.ip.is_some() {
            let connected = self.limit(has_choice, self.connect(host, host.ip)).await;
            return connected.map_err(refusal);
        }
        let found = async { look_up(&host.name, host.port).await.map_err(Failure::Dns) };
        let mut addresses = self.limit(has_choice, found).await.map_err(refusal)?;
        self.balance(&mut addresses);
        let last = self.last_at(host).and_then(|server| server.ip);
        prefer(&mut addresses, |address| Some(address.ip()) == last);
        let has_several = addresses.len() > 1;
        let try_address = |address: SocketAddr| async move {
            // Only the name can carry the zone of a link-local address.
            let ip = (!host.name.contains('%')).then_some(address.ip());
            let connected = self.limit(has_choice || has_several, self.connect(host, ip));
            connected.await.map_err(|failure| match has_several {
                true => Refusal {
                    server: format!("{host} ({})", address.ip()),
                    failure,
                },
                false => refusal(failure),
            })
        };
        let connected = race(&addresses, try_address).await;
        connected.map_err(|refusals| {
            let clearest = refusals.into_iter().min_by_key(Refusal::order);
            clearest.unwrap_or_else(|| refusal(Failure::Dns(std::io::ErrorKind::NotFound.into())))
        })
    }

    async fn connect(
        &self,
        host: &Host,
        ip: Option<IpAddr>,
    ) -> Result<(Connection, Server), Failure> {
        let mut config = self.config.clone();
        config.host(&host.name).port(host.port);
        if let Some(ip) = ip {
            config.hostaddr(ip);
        }
        // As in libpq, `sslmode` does not apply to a Unix socket.
        if host.is_unix() {
            config.ssl_mode(SslMode::Disable);
        }
        let mut tls = self.tls.clone();
        let identity = Identity::watch(&mut tls.client);
        let connection = Connection::open(config, tls).await?;
        if self.settings.needs_certificate && !identity.was_presented() {
            connection.close();
            return Err(Failure::Local(UNCERTIFIED.to_owned()));
        }
        let host = host.clone();
        Ok((connection, Server { host, ip }))
    }

    /// Applies `connect_timeout`. A single server otherwise gets all the time that the operation has.
    async fn limit<T>(
        &self,
        has_choice: bool,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let default = has_choice.then_some(CONNECT_TIMEOUT);
        match self.settings.connect_timeout.or(default) {
            Some(limit) => (timeout(limit, step).await).unwrap_or(Err(Failure::Silent(limit))),
            None => step.await,
        }
    }

    fn last_at(&self, host: &Host) -> Option<&Server> {
        self.last.as_ref().filter(|server| server.host == *host)
    }

    /// Follows `load_balance_hosts=random`.
    fn balance<T>(&self, candidates: &mut [T]) {
        if self.config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            let start = (seed() as usize).checked_rem(candidates.len());
            candidates.rotate_left(start.unwrap_or(0));
        }
    }
}

impl Refusal {
    /// Answers come first, and then timeouts. The order is stable, because a replica logs an error again when its text changes.
    fn order(&self) -> (bool, bool, String) {
        let failure = &self.failure;
        (
            !failure.is_answer(),
            !failure.is_timeout(),
            self.server.clone(),
        )
    }
}

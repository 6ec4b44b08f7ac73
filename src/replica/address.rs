//! Where a replica listens, and the address that it publishes for the other replicas.

use std::io;
use std::net::{
    IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener, ToSocketAddrs, UdpSocket,
};

use super::config::invalid_setting;
use super::{ReplicaConfig, ReplicaError};
use crate::transport::{listen_at_name, listen_everywhere};

/// The setting `address`, corrected. What it leaves open is detected.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Advertised {
    host: Option<String>,
    port: Option<u16>,
}

impl Advertised {
    /// Reads the setting, and warns of each mistake. Earlier releases start with any text, so a mistake is not an error.
    pub(super) fn new(config: &ReplicaConfig) -> Self {
        let Some(text) = config.address.as_deref().filter(|it| !it.is_empty()) else {
            return Self::default();
        };
        let (advertised, problems) = Self::parse(text, config.listen.is_some());
        // The address of the register may have been put here, with its password.
        let shown = match text.contains(['@', '=']) {
            true => String::new(),
            false => format!("={text:?}"),
        };
        for problem in problems {
            let name = config.name("address");
            tracing::warn!("{name}{shown}: {problem}: write HOST or HOST:PORT");
        }
        advertised
    }

    fn parse(text: &str, has_listen: bool) -> (Self, Vec<&'static str>) {
        let mut problems = Vec::new();
        let after_scheme = text.split_once("://").map(|(_, rest)| rest);
        let authority = after_scheme.unwrap_or(text).split('/').next();
        let (host, port) = split_port(authority.unwrap_or_default());
        let ip = host.split('%').next().unwrap_or(host).parse::<IpAddr>();
        let is_name = |c: char| c.is_alphanumeric() || "-._".contains(c);
        if text.contains(['@', '=']) || ip.is_err() && host != "*" && !host.chars().all(is_name) {
            let problem = "not a valid host, so the address is detected automatically";
            return (Self::default(), vec![problem]);
        }
        let is_any = matches!(host, "" | "*") || ip.is_ok_and(|ip| ip.is_unspecified());
        if is_any {
            problems.push(
                "other replicas cannot dial this host, so the host is detected automatically",
            );
        }
        let mut number = port.and_then(|it| it.parse().ok()).filter(|it| *it != 0);
        if port.is_some() && number.is_none() {
            problems.push("the port is not between 1 and 65535, so the listener's port is used");
        }
        if after_scheme.is_some() && !has_listen {
            // The port of a URL is probably that of the service's own HTTP server, which must still be able to bind it.
            number = None;
            problems.push("replicas do not speak HTTP to each other, so only the host is used");
        } else if text.contains('/') {
            problems.push("only the host and the port are used");
        }
        let host = (!is_any).then(|| host.to_owned());
        (Self { host, port: number }, problems)
    }

    /// The host that the other replicas dial. `servers` are those of the register, or `None` for a custom one, which may be anywhere.
    ///
    /// An error: no server's name resolves, or there is no route to it. Both happen while a machine boots.
    #[expect(clippy::disallowed_methods, reason = "runs before the node starts")]
    pub(super) fn host(
        &self,
        config: &ReplicaConfig,
        servers: Option<&[String]>,
    ) -> io::Result<String> {
        if let Some(host) = &self.host {
            return Ok(host.clone());
        }
        let listen = config.listen.as_deref();
        let listen = listen.and_then(|it| it.to_socket_addrs().ok()?.next());
        let local = Ipv4Addr::LOCALHOST.into();
        let ip = match (listen, servers) {
            (Some(listen), _) if !listen.ip().is_unspecified() => listen.ip(),
            (_, Some([])) => local,
            (_, Some(servers)) => towards_any(servers)?,
            (_, None) => outwards().unwrap_or(local),
        };
        Ok(ip.to_string())
    }

    /// Binds the listener, and returns it with the port to publish. `host` is empty while it is unknown.
    pub(super) fn bind(
        &self,
        config: &ReplicaConfig,
        host: &str,
    ) -> Result<(TcpListener, u16), ReplicaError> {
        let invalid = |error| {
            let listen = config.listen.as_deref().unwrap_or("any port");
            invalid_setting(config.name("listen"), format!("{listen}: {error}"))
        };
        let listener = match (&config.listen, self.port) {
            (Some(listen), _) => match listen.parse() {
                // A bare port stands for this address, also on a kernel without IPv6.
                Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => listen_everywhere(any),
                _ => listen_at_name(listen),
            },
            (None, None) => bind_for(host, 0),
            (None, Some(port)) => bind_for(host, port).or_else(|error| {
                let (address, listen) = (config.name("address"), config.name("listen"));
                tracing::warn!(
                    "{address}: cannot listen on port {port} ({error}), so a free port is used: if a proxy forwards that port, set {listen} to its target"
                );
                bind_for(host, 0)
            }),
        };
        let listener = listener.map_err(invalid)?;
        // With both settings, a NAT may forward one port to the other.
        let forwarded = self.port.filter(|_| config.listen.is_some());
        let port = forwarded.unwrap_or(listener.local_addr().map_err(invalid)?.port());
        Ok((listener, port))
    }
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub(super) fn join(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

fn split_port(text: &str) -> (&str, Option<&str>) {
    if let Some((host, rest)) = text.strip_prefix('[').and_then(|it| it.split_once(']')) {
        return (host, rest.strip_prefix(':'));
    }
    match text.split_once(':') {
        None if text.parse::<u32>().is_ok() => ("", Some(text)),
        Some((host, port)) if !port.contains(':') => (host, Some(port)),
        _ => (text, None),
    }
}

/// Listens in the address family by which the other replicas reach this host.
fn bind_for(host: &str, port: u16) -> io::Result<TcpListener> {
    let listener = match host.parse::<Ipv4Addr>() {
        Ok(ip) if ip.is_loopback() => TcpListener::bind((ip, port)),
        Ok(_) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)),
        // A name may resolve to either family.
        Err(_) => listen_everywhere(SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, port, 0, 0)),
    };
    listener.or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))
}

/// The address of this host on the way to the first of these servers that has a route.
fn towards_any(servers: &[String]) -> io::Result<IpAddr> {
    let mut found = Err(io::ErrorKind::AddrNotAvailable.into());
    for server in servers {
        found = found.or_else(|_| towards(server));
    }
    found
}

/// The address of this host on the way to `server`. Nothing is sent.
#[expect(clippy::disallowed_methods, reason = "runs before the node starts")]
fn towards(server: &str) -> io::Result<IpAddr> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for server in server.to_socket_addrs()? {
        let any: SocketAddr = match server {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let way = UdpSocket::bind(any).and_then(|socket| {
            socket.connect(server)?;
            socket.local_addr()
        });
        match way {
            Ok(own) => return Ok(own.ip()),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The address of this host on its default route, or else in the first network that Linux lists. Nothing is sent.
#[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
fn outwards() -> Option<IpAddr> {
    // These addresses are reserved for documentation, so only the default route leads there.
    let far = ["192.0.2.1:9", "[2001:db8::1]:9"].map(String::from);
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let near = routes.lines().filter_map(|route| {
        let network = u32::from_str_radix(route.split_whitespace().nth(1)?, 16).ok()?;
        Some(format!("{}:9", Ipv4Addr::from(u32::from_be(network) | 1)))
    });
    let mut own = far.into_iter().chain(near).flat_map(|it| towards(&it));
    own.find(|ip| !ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listener_for_a_host_name_accepts_ipv4() {
        let listener = bind_for("worker", 0).unwrap();
        let port = listener.local_addr().unwrap().port();
        std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    }

    #[test]
    fn a_mistake_is_corrected_with_a_warning() {
        for (text, host, port, problems) in [
            ("10.0.0.5", Some("10.0.0.5"), None, 0),
            (
                "orders-0.orders:7000",
                Some("orders-0.orders"),
                Some(7000),
                0,
            ),
            ("fd00::5", Some("fd00::5"), None, 0),
            ("[fd00::5]", Some("fd00::5"), None, 0),
            ("[fe80::5%2]:7000", Some("fe80::5%2"), Some(7000), 0),
            ("http://10.0.0.5:7000/", Some("10.0.0.5"), Some(7000), 1),
            ("10.0.0.5/24", Some("10.0.0.5"), None, 1),
            ("10.0.0.5:70000", Some("10.0.0.5"), None, 1),
            ("10.0.0.5:0", Some("10.0.0.5"), None, 1),
            ("0.0.0.0", None, None, 1),
            ("[::]:7000", None, Some(7000), 1),
            (":7000", None, Some(7000), 1),
            ("7000", None, Some(7000), 1),
            ("$(POD_IP):7000", None, None, 1),
            ("postgres://user:pass/word@db", None, None, 1),
        ] {
            let (found, warnings) = Advertised::parse(text, true);
            let host = host.map(str::to_owned);
            let expected = (Advertised { host, port }, problems);
            assert_eq!((found, warnings.len()), expected, "{text}");
        }
    }
}

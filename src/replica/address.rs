//! Where a replica listens, and where the others reach it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};

use super::ReplicaConfig;
use crate::register::Opened;

/// The address of this host on the way to `server`. Nothing is sent.
fn towards(server: &str) -> io::Result<IpAddr> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for server in server.to_socket_addrs()? {
        let any: SocketAddr = match server {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (std::net::Ipv6Addr::UNSPECIFIED, 0).into(),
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

/// The host that the others dial. `register`: `None` for one of the program's own, which may be anywhere.
pub(super) fn host(config: &ReplicaConfig, register: Option<&Opened>) -> io::Result<String> {
    if let Some(setting) = &config.address {
        return Ok(setting.clone());
    }
    let listen = config.listen.as_deref();
    let listen = listen.and_then(|it| it.trim().to_socket_addrs().ok()?.next());
    let local = Ipv4Addr::LOCALHOST.into();
    let ip = match (listen, register) {
        (Some(listen), _) if !listen.ip().is_unspecified() => listen.ip(),
        (_, Some(register)) => register.server().map_or(Ok(local), towards)?,
        (_, None) => outwards().unwrap_or(local),
    };
    Ok(ip.to_string())
}

/// Adds the port of the listener, unless the setting has one.
pub(super) fn with_port(host: &str, listener: &TcpListener) -> io::Result<String> {
    let host = host.trim();
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, listener.local_addr()?.port()).to_string());
    }
    let has_port = host
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port {
        return Ok(host.to_owned());
    }
    Ok(format!("{host}:{}", listener.local_addr()?.port()))
}

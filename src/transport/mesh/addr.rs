//! Where a peer listens.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::Path;
#[cfg(unix)]
use std::path::PathBuf;
use std::sync::Arc;

/// The prefix of a Unix socket's address.
#[cfg(unix)]
const UNIX: &str = "unix:";

/// The address at which a node listens.
///
/// Methods that need an address accept anything that converts into this type:
/// - a `SocketAddr`, or a string like `10.0.0.2:7000`;
/// - a string like `orders-2.internal:7000`. Each dial resolves the name again, on a dedicated thread. If the name has
///   several addresses, the one that last worked is tried first, and then another one every 250 ms until one answers;
/// - on Unix, the path of a socket, or a string like `unix:/run/orders.sock`.
///
/// The conversion from a string never fails. An invalid address causes an error only when it is used.
///
/// ```
/// use std::net::{Ipv4Addr, SocketAddr};
/// use std::path::{Path, PathBuf};
/// use streamraft::transport::PeerAddr;
///
/// let by_name = PeerAddr::from("orders-2.internal:7000");
/// let in_numbers = PeerAddr::from("10.0.0.2:7000");
/// assert_eq!(in_numbers, SocketAddr::from((Ipv4Addr::new(10, 0, 0, 2), 7000)).into());
/// assert_eq!(by_name.to_string(), "orders-2.internal:7000");
/// # #[cfg(unix)] {
/// let by_path = PeerAddr::from("unix:/run/orders/2.sock");
/// assert_eq!(by_path, PathBuf::from("/run/orders/2.sock").into());
/// assert_eq!(by_path.as_unix_path(), Some(Path::new("/run/orders/2.sock")));
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PeerAddr(pub(super) AddrKind);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum AddrKind {
    Socket(SocketAddr),
    Name(String),
    #[cfg(unix)]
    Unix(PathBuf),
}

impl PeerAddr {
    /// Returns the socket address, or `None` for a host name or a Unix socket.
    #[must_use]
    pub fn as_socket_addr(&self) -> Option<SocketAddr> {
        match self.0 {
            AddrKind::Socket(addr) => Some(addr),
            _ => None,
        }
    }

    /// Returns the path of a Unix socket, or `None` for any other address.
    #[must_use]
    pub fn as_unix_path(&self) -> Option<&Path> {
        match &self.0 {
            #[cfg(unix)]
            AddrKind::Unix(path) => Some(path),
            _ => None,
        }
    }

    /// Whether this text lacks the form `HOST:PORT`. That only explains a failed lookup, because a custom connector may accept any text.
    pub(super) fn is_malformed(&self) -> bool {
        let AddrKind::Name(name) = &self.0 else {
            return false;
        };
        let Some((host, port)) = name.rsplit_once(':') else {
            return true;
        };
        let is_name = host
            .chars()
            .all(|it| it.is_alphanumeric() || "-._".contains(it));
        let without_zone = host.split_once('%').map_or(host, |(ip, _)| ip);
        let is_host = !host.is_empty() && (is_name || without_zone.parse::<Ipv6Addr>().is_ok());
        !is_host || port.parse::<u16>().is_err()
    }
}

impl From<SocketAddr> for PeerAddr {
    fn from(addr: SocketAddr) -> Self {
        Self(AddrKind::Socket(addr))
    }
}

impl From<String> for PeerAddr {
    fn from(name: String) -> Self {
        #[cfg(unix)]
        if let Some(path) = name.strip_prefix(UNIX) {
            return Path::new(path).into();
        }
        Self(match name.parse() {
            Ok(addr) => AddrKind::Socket(addr),
            Err(_) => AddrKind::Name(name),
        })
    }
}

impl From<&str> for PeerAddr {
    fn from(name: &str) -> Self {
        name.to_owned().into()
    }
}

impl From<Arc<str>> for PeerAddr {
    fn from(name: Arc<str>) -> Self {
        Self::from(&*name)
    }
}

#[cfg(unix)]
impl From<PathBuf> for PeerAddr {
    fn from(path: PathBuf) -> Self {
        Self(AddrKind::Unix(path))
    }
}

#[cfg(unix)]
impl From<&Path> for PeerAddr {
    fn from(path: &Path) -> Self {
        path.to_owned().into()
    }
}

impl fmt::Display for PeerAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            AddrKind::Socket(addr) => addr.fmt(f),
            AddrKind::Name(name) => f.pad(name),
            #[cfg(unix)]
            AddrKind::Unix(path) => write!(f, "{UNIX}{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typing_mistakes_are_told_from_names_that_may_resolve_later() {
        for text in [
            "a:1",
            "a-0.b_c.:65535",
            "10.0.0.1:1",
            "[::1]:1",
            "fe80::1%eth0:1",
        ] {
            assert!(!PeerAddr::from(text).is_malformed(), "{text:?}");
        }
        let incomplete = ["", "a", "7001", ":7001", "a:", "::1", "[::1]", "*:1"];
        let decorated = [" a:1", "a:1\r", "\"a:1", "\u{feff}a:1", "tcp://a:1"];
        let others = ["a:65536", "a=b:1", "a:1;b:2", "a:1/", "${HOST}:1"];
        for text in [&incomplete[..], &decorated, &others].concat() {
            assert!(PeerAddr::from(text).is_malformed(), "{text:?}");
        }
    }
}

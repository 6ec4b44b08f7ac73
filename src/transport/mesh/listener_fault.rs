//! Why a peer probably cannot dial this node, judged from the addresses of both.

use std::net::SocketAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListenerFault {
    /// This node listens on loopback, and the peer is elsewhere.
    Loopback,
    /// This node listens on IPv4, and the peer has only IPv6 addresses.
    OnlyIpv4,
    /// This node listens on one IPv6 address, and the peer has only IPv4 addresses.
    OnlyIpv6,
}

impl ListenerFault {
    /// `own` is the address of this node's listener, and `peer` holds the peer's addresses in the order in which they are dialled.
    pub(super) fn find(own: SocketAddr, peer: &[SocketAddr]) -> Option<Self> {
        let ip = |addr: &SocketAddr| addr.ip().to_canonical();
        let (own, first) = (ip(&own), ip(peer.first()?));
        if own.is_loopback() && !first.is_loopback() && !first.is_unspecified() {
            Some(Self::Loopback)
        } else if peer.iter().any(|addr| ip(addr).is_ipv4() == own.is_ipv4()) {
            None
        } else if own.is_ipv4() {
            Some(Self::OnlyIpv4)
        } else {
            (!own.is_unspecified()).then_some(Self::OnlyIpv6)
        }
    }

    /// The fault and its remedy, as the end of a warning.
    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::Loopback => {
                "; also, this node listens only on loopback, where other hosts cannot reach it: listen on [::] or the host's network \
                 address, or correct the host's own name in /etc/hosts"
            }
            Self::OnlyIpv4 => {
                "; also, this node listens only on IPv4, but the peer has only IPv6 addresses: listen on [::], which serves both"
            }
            Self::OnlyIpv6 => {
                "; also, this node listens only on IPv6, but the peer has only IPv4 addresses: listen on [::], which serves both"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ListenerFault::{self, Loopback, OnlyIpv4, OnlyIpv6};

    #[test]
    fn a_listener_is_blamed_only_if_it_fits_no_address_of_the_peer() {
        let addr = |ip: &str| (ip.parse::<std::net::IpAddr>().unwrap(), 7000).into();
        for (own, peer, fault) in [
            ("127.0.1.1", "10.0.0.2", Some(Loopback)),
            ("127.0.0.1", "fd00::2", Some(Loopback)),
            ("127.0.0.1", "::1 127.0.0.1", None),
            ("127.0.0.1", "0.0.0.0", None),
            ("127.0.0.1", "::1", Some(OnlyIpv4)),
            ("0.0.0.0", "fd00::2 fd00::3", Some(OnlyIpv4)),
            ("0.0.0.0", "fd00::2 10.0.0.2", None),
            ("0.0.0.0", "::ffff:10.0.0.2", None),
            ("0.0.0.0", "", None),
            ("fd00::1", "10.0.0.2", Some(OnlyIpv6)),
            ("fd00::1", "fd00::2", None),
            ("::", "10.0.0.2", None),
            ("::", "fd00::2", None),
        ] {
            let addrs: Vec<_> = peer.split_whitespace().map(addr).collect();
            assert_eq!(
                ListenerFault::find(addr(own), &addrs),
                fault,
                "{own}, {peer}"
            );
        }
    }
}

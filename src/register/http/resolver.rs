//! Puts an address that answers first, if a name has several.
//!
//! The HTTP client tries addresses one after the other, so one that drops packets would block every request until its timeout.

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::net::TcpStream;

use crate::register::race::{look_up, prefer, race};

#[derive(Debug, Default)]
pub(in crate::register) struct Resolver {
    /// The host and the port of the current request. The client passes only a name, which may also be that of a proxy.
    expected: ArcSwapOption<(String, u16)>,
    /// The address that accepted a connection last time.
    last: Arc<ArcSwapOption<SocketAddr>>,
}

impl Resolver {
    /// Announces a request to this `HOST:PORT`.
    pub(in crate::register) fn expect(&self, server: &str) {
        let parts = server.rsplit_once(':');
        let parts = parts.and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
        self.expected.store(parts.map(Arc::new));
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let expected = self.expected.load_full();
        let expected = expected.filter(|it| it.0.eq_ignore_ascii_case(name.as_str()));
        let (port, last) = (expected.map(|it| it.1), Arc::clone(&self.last));
        Box::pin(async move {
            // The client replaces port 0 by that of the URL.
            let mut addresses = look_up(name.as_str(), port.unwrap_or(0)).await?;
            if port.is_some() && addresses.len() > 1 {
                let known = last.load_full();
                prefer(&mut addresses, |it| Some(it) == known.as_deref());
                let connect = |address: SocketAddr| async move {
                    TcpStream::connect(address).await.map(|_| address)
                };
                // If all refuse, the client finds that out again, and reports it.
                if let Ok(found) = race(&addresses, connect).await {
                    last.store(Some(Arc::new(found)));
                    prefer(&mut addresses, |it| *it == found);
                }
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

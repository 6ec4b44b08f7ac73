//! The client for registers that speak HTTP.

mod proxy;
mod resolver;

use std::error::Error;
use std::sync::Arc;

use reqwest::{Client, ClientBuilder};
use tokio_rustls::rustls::ClientConfig;

pub(super) use self::proxy::Proxies;
pub(super) use self::resolver::Resolver;
use super::LIMIT;
use crate::runtime::home::HomeRuntime;

/// The characters at which the host of a URL ends.
const HOST_ENDS: [char; 4] = ['/', '?', '#', '\\'];

/// The HTTP clients of one register. reqwest cannot turn off its proxies for a single request, so there are two.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    proxied: Client,
    direct: Client,
    pub(super) proxies: Proxies,
}

impl Clients {
    pub(super) fn new(
        tls: &ClientConfig,
        resolver: &Arc<Resolver>,
        proxies: Proxies,
        configure: impl Fn(ClientBuilder) -> ClientBuilder,
    ) -> reqwest::Result<Self> {
        let builder = || {
            Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .dns_resolver(Arc::clone(resolver))
                .user_agent("streamraft")
                .timeout(LIMIT)
                // The application may enable these features of reqwest. Decompression removes the `Content-Length`, which
                // `object_store` requires.
                .no_gzip()
                .no_deflate()
                .no_brotli()
                .no_zstd()
        };
        Ok(Self {
            proxied: configure(builder()).build()?,
            direct: configure(builder()).no_proxy().build()?,
            proxies,
        })
    }

    pub(super) fn for_url(&self, url: &str) -> &Client {
        match self.proxies.excludes(url) {
            true => &self.direct,
            false => &self.proxied,
        }
    }
}

/// Lets a request be dropped anywhere. If its answer has arrived, the drop returns the connection to the pool, which may spawn a task.
pub(super) async fn droppable<F: Future>(request: F) -> F::Output {
    struct Guard<F>(Option<F>, HomeRuntime);

    impl<F> Drop for Guard<F> {
        fn drop(&mut self) {
            self.1.run(|| self.0 = None);
        }
    }

    let mut guard = Guard(None, HomeRuntime::current());
    guard.0.insert(Box::pin(request)).await
}

/// Whether a password has ended the host of this URL early. A client would then look up a part of that password, and trace it.
pub(super) fn is_torn(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let parts = rest.split_once(HOST_ENDS);
    parts.is_some_and(|(_, after)| after.contains('@'))
}

/// `HOST:PORT` of a URL or of a host.
pub(super) fn authority(url: &str) -> String {
    let (port, rest) = match url.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => ("80", rest),
        Some((_, rest)) => ("443", rest),
        None => ("443", url),
    };
    let host = rest.split(HOST_ENDS).next().unwrap_or(rest);
    let host = host.rsplit('@').next().unwrap_or(host);
    // An IPv6 address has colons of its own, in brackets.
    match host.rsplit(']').next().is_some_and(|end| end.contains(':')) {
        true => host.to_owned(),
        false => format!("{host}:{port}"),
    }
}

/// An error with its causes, on one line. reqwest shows only the first part.
pub(super) fn in_full(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        // This cause shows the proxy's address, which is a part of the credentials if a password has torn the URL. `Proxies` names the
        // proxy safely. Only the text identifies the cause, because reqwest keeps its type private.
        let names_proxy = cause_text.starts_with("failed to connect to proxy");
        if !names_proxy && !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    // For an expired certificate, rustls adds the current time. Each try would then look like a new error.
    let text = text.split(": verification time").next().unwrap_or(&text);
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

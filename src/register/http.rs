//! The client for registers that speak HTTP.

use std::error::Error;
#[cfg(feature = "kubernetes")]
use std::path::Path;
use std::time::Duration;

use tokio_rustls::rustls::ClientConfig;

#[cfg(feature = "kubernetes")]
use super::{RegisterError, tls};

/// A request fails after this time.
const LIMIT: Duration = Duration::from_secs(10);

/// A client that trusts the CAs in this PEM file, or else those of the system.
#[cfg(feature = "kubernetes")]
pub(super) fn client(roots: Option<&Path>) -> Result<reqwest::Client, RegisterError> {
    let tls = tls::client(tls::roots(roots)?)?;
    let failed = |error| RegisterError::new(format!("HTTP: {error}"));
    builder(tls).build().map_err(failed)
}

pub(super) fn builder(tls: ClientConfig) -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent("streamraft")
        .timeout(LIMIT)
}

/// `HOST:PORT` of a URL or of a host.
pub(super) fn authority(url: &str) -> String {
    let (port, rest) = match url.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => ("80", rest),
        Some((_, rest)) => ("443", rest),
        None => ("443", url),
    };
    let host = rest.split(['/', '?']).next().unwrap_or(rest);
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
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    // For an expired certificate, rustls adds the current time. Each try would then look like a new error.
    let text = text.split(": verification time").next().unwrap_or(&text);
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

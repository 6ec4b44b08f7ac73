//! Decides which requests bypass a proxy, and names the proxy of the other requests.
//!
//! reqwest does not reveal whether a request went through a proxy, so this file reads the same settings by the same rules. It adds two
//! exemptions that reqwest lacks: loopback, and `*` for hosts that are IP addresses.

use std::env;
use std::net::IpAddr;

use reqwest::Url;

use super::{authority, is_torn};

#[derive(Clone, Debug)]
pub(in crate::register) struct Proxies {
    /// The description of each scheme's proxy, without credentials.
    http: Option<String>,
    https: Option<String>,
    /// The hosts that are reached directly, in the format of `NO_PROXY`.
    excluded: String,
}

impl Proxies {
    pub(in crate::register) fn from_env() -> Self {
        let variable = |name: &str| {
            let mut names = [name.to_owned(), name.to_lowercase()].into_iter();
            names.find_map(|name| Some((env::var(&name).ok()?, name)))
        };
        let proxy = |name| {
            let (url, name) = variable(name).filter(|(url, _)| is_proxy(url))?;
            Some(describe(&url, &name, "NO_PROXY"))
        };
        let (excluded, _) = variable("NO_PROXY").unwrap_or_default();
        Self {
            http: proxy("HTTP_PROXY").or_else(|| proxy("ALL_PROXY")),
            https: proxy("HTTPS_PROXY").or_else(|| proxy("ALL_PROXY")),
            excluded: format!("localhost,127.0.0.0/8,::1,{excluded}"),
        }
    }

    /// A proxy that `setting` has chosen for this register. It also applies to loopback.
    #[cfg(feature = "object-store")]
    pub(in crate::register) fn explicit(url: &str, setting: &str, excluded: &str) -> Self {
        let proxy = Some(describe(url, setting, "proxy_excludes"));
        Self {
            http: proxy.clone(),
            https: proxy,
            excluded: excluded.to_owned(),
        }
    }

    pub(super) fn excludes(&self, url: &str) -> bool {
        let url = Url::parse(url).ok();
        let host = url.as_ref().and_then(Url::host_str);
        host.is_some_and(|host| self.excluded.split(',').any(|it| covers(it.trim(), host)))
    }

    /// What an error appends to the name of the server at this URL. It is empty for a direct request.
    pub(in crate::register) fn suffix(&self, url: &str) -> &str {
        let proxy = match url.starts_with("https:") {
            true => self.https.as_deref(),
            false => self.http.as_deref(),
        };
        proxy.filter(|_| !self.excludes(url)).unwrap_or_default()
    }
}

/// reqwest ignores a variable with any other value.
fn is_proxy(url: &str) -> bool {
    let scheme = url.split_once("://").map_or("http", |(scheme, _)| scheme);
    let schemes = ["http", "https", "socks4", "socks4a", "socks5", "socks5h"];
    !url.is_empty()
        && url.chars().all(|c| c.is_ascii_graphic() && c != '"')
        && schemes.iter().any(|it| it.eq_ignore_ascii_case(scheme))
}

fn describe(url: &str, setting: &str, exclusions: &str) -> String {
    let url = match url.contains("://") {
        true => url.to_owned(),
        false => format!("http://{url}"),
    };
    // In a malformed URL, the credentials may stand in the place of the host.
    let server = match Url::parse(&url).is_ok() && !is_torn(&url) {
        true => authority(&url),
        false => "***".to_owned(),
    };
    format!(" through the proxy {server} (set by {setting}; hosts in {exclusions} bypass it)")
}

/// Whether an entry of `NO_PROXY` applies to the host of a parsed URL.
fn covers(entry: &str, host: &str) -> bool {
    if entry.trim_matches(['"', '\'']) == "*" {
        return true;
    }
    if let Ok(address) = host.trim_matches(['[', ']']).parse() {
        return entry.parse() == Ok(address) || is_in_network(address, entry) == Some(true);
    }
    let domain = entry.strip_prefix('.').unwrap_or(entry).to_lowercase();
    !entry.is_empty() && (host == domain || host.ends_with(&format!(".{domain}")))
}

/// `None` unless `network` is in CIDR notation, and of the same IP version.
fn is_in_network(address: IpAddr, network: &str) -> Option<bool> {
    let (base, prefix) = network.split_once('/')?;
    let common_bits = match (address, base.parse().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(common_bits >= prefix.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_covers_its_subdomains_or_its_network() {
        for (entry, inside, outside) in [
            ("Shop.test", "s3.shop.test", "workshop.test"),
            (".shop.test", "shop.test", "shop.test.example"),
            ("10.96.0.0/12", "10.111.0.1", "10.112.0.1"),
            ("10.0.0.1", "10.0.0.1", "110.0.0.1"),
            ("::1", "[::1]", "[::2]"),
            ("fd00::/8", "[fd12::1]", "253.0.0.1"),
        ] {
            assert!(covers(entry, inside) && !covers(entry, outside), "{entry}");
        }
        assert!(!covers("", "shop.test."));
        assert!(!covers("10.0.0.1/33", "10.0.0.1"));
    }
}

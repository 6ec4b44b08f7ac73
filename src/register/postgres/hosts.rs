//! The servers that an address names: before the `/`, and in the options `host`, `hostaddr` and `port`.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use percent_encoding::percent_decode_str;

const DEFAULT_PORT: u16 = 5432;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Host {
    /// A host name, an IP address, or the directory of a Unix socket. TLS verifies this name.
    pub(super) name: String,
    /// `hostaddr`: replaces the look-up of the name.
    pub(super) ip: Option<IpAddr>,
    pub(super) port: u16,
}

impl Host {
    pub(super) fn is_unix(&self) -> bool {
        cfg!(unix) && self.ip.is_none() && self.name.starts_with('/')
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.ip.map_or(self.name.clone(), |ip| ip.to_string());
        match self.port {
            port if self.is_unix() => write!(f, "{host}/.s.PGSQL.{port}"),
            port if host.contains(':') => write!(f, "[{host}]:{port}"),
            port => write!(f, "{host}:{port}"),
        }
    }
}

/// The decoded values of the options that name servers. An option can be repeated, and can hold a list.
#[derive(Default)]
pub(super) struct HostOptions {
    pub(super) host: Vec<String>,
    pub(super) hostaddr: Vec<String>,
    pub(super) port: Vec<String>,
}

/// A host, and its port if one is written with it.
type Entry = (String, Option<u16>);

/// The hosts of a URL's `authority`, such as `h1:5432,h2`.
pub(super) fn in_url(authority: &str) -> Result<Vec<Entry>, String> {
    let entries = authority.split(',').map(|entry| {
        let (name, port) = split_port(entry)?;
        Ok((decode(name), parse_port(&decode(port))?))
    });
    entries.collect()
}

/// Combines the hosts of the URL with the options. There is at least one.
pub(super) fn combine(mut entries: Vec<Entry>, options: &HostOptions) -> Result<Vec<Host>, String> {
    let url_port = entries.first().and_then(|(_, port)| *port);
    entries.retain(|(name, _)| !name.is_empty());
    let named = items(&options.host).map(in_option);
    let named = named.collect::<Result<Vec<_>, _>>()?;
    if is_placeholder(&entries, &named) {
        entries.clear();
    }
    let inherited = url_port.filter(|_| entries.is_empty());
    if entries.is_empty() || named.iter().all(|(name, _)| name.is_empty()) {
        entries.extend(named);
    } else if !repeats(&entries, &named) {
        // The two may be unrelated databases, so replicas that chose differently would each elect a leader.
        let problem = "the address has different hosts before the / and in ?host=: keep only the one that the service has used so far, \
            or list the servers of one cluster as host1,host2";
        return Err(problem.to_owned());
    }
    let ips = items(&options.hostaddr).map(|ip| (!ip.is_empty()).then(|| ip.parse()).transpose());
    let ips: Vec<Option<IpAddr>> = ips
        .collect::<Result<_, _>>()
        .map_err(|_| "the option `hostaddr`: write an IP address, and put host names in `host`")?;
    if entries.is_empty() {
        entries.resize(ips.len(), (String::new(), None));
    }
    if !ips.is_empty() && ips.len() != entries.len() {
        return Err("the option `hostaddr`: write one IP address for each host".to_owned());
    }
    let ports = items(&options.port).map(parse_port);
    let ports = ports.collect::<Result<Vec<_>, _>>()?;
    if ports.len() > 1 && ports.len() != entries.len() {
        return Err("the option `port`: write one port, or one for each host".to_owned());
    }
    let hosts = entries.into_iter().enumerate().map(|(index, entry)| {
        let (name, own_port) = entry;
        let ip = ips.get(index).copied().flatten();
        let option = ports.get(index).or(ports.first()).copied().flatten();
        Host {
            name: match ip {
                Some(ip) if name.is_empty() || name.starts_with('/') => ip.to_string(),
                _ => name,
            },
            ip,
            port: option.or(own_port).or(inherited).unwrap_or(DEFAULT_PORT),
        }
    });
    let hosts = Vec::from_iter(hosts.filter(|host| !host.name.is_empty()));
    match hosts.is_empty() {
        true => Err("the address has no host: write postgres://user@host/database".to_owned()),
        false => Ok(hosts),
    }
}

/// One host of the option `host`. `SQLAlchemy` writes `host=h1:5432&host=h2:5432`.
fn in_option(entry: &str) -> Result<Entry, String> {
    let is_bare = entry.starts_with('/') || entry.matches(':').count() != 1;
    let (name, port) = match is_bare && !entry.starts_with('[') {
        true => (entry, ""),
        false => split_port(entry)?,
    };
    Ok((name.to_owned(), parse_port(port)?))
}

/// Prisma needs the word `localhost` in the URL of a Unix socket. Like libpq, it then uses only the socket.
fn is_placeholder(in_url: &[Entry], named: &[Entry]) -> bool {
    matches!((in_url, named), ([(host, _)], [(directory, _)])
        if host.eq_ignore_ascii_case("localhost") && directory.starts_with('/'))
}

/// Whether the option `host` names the same servers as the URL.
fn repeats(in_url: &[Entry], named: &[Entry]) -> bool {
    let is_same = |((host, port), (name, named_port)): (&Entry, &Entry)| {
        let is_directory = host.starts_with('/');
        (host == name || !is_directory && host.eq_ignore_ascii_case(name))
            && named_port.is_none_or(|it| it == port.unwrap_or(DEFAULT_PORT))
    };
    in_url.len() == named.len() && in_url.iter().zip(named).all(is_same)
}

/// The hosts as a text for the log.
pub(super) fn list<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> String {
    Vec::from_iter(hosts.into_iter().map(Host::to_string)).join(" or ")
}

/// The items of comma-separated lists. The name of a socket's directory may contain a comma.
fn items(lists: &[String]) -> impl Iterator<Item = &str> {
    let items = lists.iter().flat_map(|list| {
        let is_directory = list.starts_with('/') && Path::new(list).is_dir();
        list.split(move |c| c == ',' && !is_directory)
    });
    items.map(str::trim)
}

fn split_port(entry: &str) -> Result<(&str, &str), String> {
    let Some(bracketed) = entry.strip_prefix('[') else {
        return Ok(entry.split_once(':').unwrap_or((entry, "")));
    };
    let parts = bracketed.split_once("]:");
    let parts = parts.or(bracketed.strip_suffix(']').map(|name| (name, "")));
    parts.ok_or_else(|| "write an IPv6 host as [::1] or [::1]:5432".to_owned())
}

/// The error does not quote the text, which is a password if the `@host` after it was left out.
fn parse_port(text: &str) -> Result<Option<u16>, String> {
    let port = (!text.is_empty()).then(|| text.parse()).transpose();
    port.map_err(|_| {
        "a port must be a number up to 65535: write user:password@host:5432".to_owned()
    })
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

//! Settings as people type them, and as shells, editors and `docker --env-file` pass them on.

use std::net::IpAddr;
use std::time::Duration;

use humantime_serde::re::humantime::parse_duration;
use serde::de::{Deserializer, Error, Unexpected, Visitor};

use crate::runtime::parse_bool;

/// The value without spaces, a byte-order mark and a matched pair of quotes around it.
///
/// Any other quote stays, because a cluster with another name has another record, and so a second leader.
pub(crate) fn tidy(value: &str) -> &str {
    let value = value.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let unquoted = ['"', '\''].into_iter().find_map(|quote| {
        let inside = value.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inside.contains(quote)).then_some(inside)
    });
    unquoted.map_or(value, str::trim)
}

/// The entries of a list, whatever stands between them.
pub(crate) fn entries(list: &str) -> Vec<String> {
    let around_signs: Vec<&str> = list.split('=').map(str::trim).collect();
    let list = around_signs.join("=");
    let between = |c: char| c.is_whitespace() || ",;\u{feff}\"'".contains(c);
    let entries = list.split(between).filter(|entry| !entry.is_empty());
    entries.map(str::to_owned).collect()
}

pub(crate) fn flag(value: &str) -> Result<bool, String> {
    parse_bool(value).ok_or_else(|| format!("{value:?}: expected true or false"))
}

/// `20s` or `20 S`, but not `20`, which could be seconds or milliseconds.
pub(crate) fn duration(value: &str) -> Result<Duration, String> {
    parse_duration(&value.to_ascii_lowercase()).map_err(|error| {
        if value.parse::<f64>().is_ok() {
            return format!("{value}: a duration needs a unit, such as {value}s or {value}ms");
        }
        format!("{value:?}: expected a duration like 20s: {error}")
    })
}

/// Reads a duration from a configuration file. A number gets the advice to add a unit.
pub(super) fn read_duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    struct Typed;

    impl Visitor<'_> for Typed {
        type Value = Duration;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a duration in quotes, such as \"20s\"")
        }

        fn visit_str<E: Error>(self, value: &str) -> Result<Duration, E> {
            duration(tidy(value)).map_err(E::custom)
        }
    }

    from.deserialize_any(Typed)
}

/// Reads an optional address or port from a configuration file. The port may be a number.
pub(super) fn read_listen<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    struct Typed;

    impl<'de> Visitor<'de> for Typed {
        type Value = Option<String>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a port up to 65535 for `listen`, or an address in quotes")
        }

        fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
            from.deserialize_any(self)
        }

        fn visit_str<E: Error>(self, value: &str) -> Result<Self::Value, E> {
            Ok(Some(value.to_owned()))
        }

        fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
            let invalid = |_| E::invalid_value(Unexpected::Unsigned(value), &self);
            Ok(Some(u16::try_from(value).map_err(invalid)?.to_string()))
        }

        // All integers of TOML are signed.
        fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
            let invalid = |_| E::invalid_value(Unexpected::Signed(value), &self);
            Ok(Some(u16::try_from(value).map_err(invalid)?.to_string()))
        }
    }

    from.deserialize_option(Typed)
}

/// `7501` and `:7501` mean all addresses of the host.
pub(crate) fn listen(value: &str) -> String {
    let port = value.strip_prefix('*').unwrap_or(value);
    let port = port.strip_prefix(':').unwrap_or(port);
    if port.parse::<u16>().is_ok() {
        return format!("[::]:{port}");
    }
    value.to_owned()
}

/// An entry of the list of replicas: its id, its address and the host in that address.
pub(crate) struct Peer<'a> {
    /// `None`: the first part of the host name.
    pub(super) id: Option<&'a str>,
    pub(crate) address: &'a str,
    pub(super) host: &'a str,
    pub(super) port: u16,
}

impl<'a> Peer<'a> {
    /// `HOST:PORT` or `ID=HOST:PORT`.
    pub(crate) fn parse(text: &'a str) -> Result<Self, String> {
        let (id, address) = match text.split_once('=') {
            Some((id, address)) => (Some(id.trim()), address.trim()),
            None => (None, text),
        };
        let form = "expected HOST:PORT or ID=HOST:PORT";
        let Some((host, port)) = address
            .rsplit_once(':')
            .filter(|(host, _)| !host.is_empty())
        else {
            return Err(form.to_owned());
        };
        let port = match port.parse::<u32>() {
            Ok(number) => match u16::try_from(number) {
                Ok(port) => port,
                Err(_) => return Err(format!("the port {port} is not between 1 and 65535")),
            },
            Err(_) => return Err(form.to_owned()),
        };
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let is_host = |host: &str| {
            host.chars()
                .all(|letter| letter.is_alphanumeric() || "-._".contains(letter))
        };
        if !bare.map_or_else(|| is_host(host), |host| host.parse::<IpAddr>().is_ok()) {
            return Err(format!(
                "{host:?} is not a host name: expected HOST:PORT or ID=HOST:PORT"
            ));
        }
        let host = bare.unwrap_or(host);
        Ok(Self {
            id,
            address,
            host,
            port,
        })
    }

    /// Why other replicas cannot dial the address.
    pub(super) fn dialling_problem(&self) -> Option<String> {
        let host = self.host;
        if self.port == 0 {
            return Some("the port 0 is not between 1 and 65535".to_owned());
        }
        let is_any = host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        is_any.then(|| {
            format!(
                "{host} is a wildcard address: use the address at which the other replicas reach this one"
            )
        })
    }

    /// Whether only this host can reach the address.
    pub(super) fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

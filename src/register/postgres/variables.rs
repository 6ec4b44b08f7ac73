//! The protection that libpq's environment variables and files demand.
//!
//! `psql` takes options from the environment if the address lacks them, so an operator relies on them. Only demands count here: a
//! variable may be meant for another server, so it never takes protection away. `PGHOST`, `PGPORT`, `PGDATABASE` and `PGOPTIONS` are
//! never read, because they would move the register of a running service.

use std::env;
use std::path::Path;

use super::hosts::Host;
use super::settings::plain;
use super::sslmode::Mode;
use crate::register::source::tidy;

/// The options of an address that a variable can supply.
#[derive(Default)]
pub(super) struct Protection {
    pub(super) mode: Option<Mode>,
    /// `sslrootcert`
    pub(super) roots: Option<String>,
    /// As it is written in a URL.
    pub(super) channel_binding: Option<String>,
    /// `ssl_min_protocol_version`
    pub(super) needs_tls13: Option<bool>,
    /// `sslcertmode`
    pub(super) needs_certificate: Option<bool>,
    /// The address has a `gssencmode`, which never demands GSSAPI.
    pub(super) waives_gssapi: bool,
    /// The address has an empty `sslcrl`, or a `require_auth` that [demands nothing](allows_all_methods).
    pub(super) waives_revocation: bool,
    pub(super) waives_auth_method: bool,
}

/// A variable, or a file in the home directory, whose demand is unknown or cannot be met.
pub(super) struct Unusable {
    pub(super) name: &'static str,
    pub(super) problem: String,
}

impl Protection {
    /// Fills in the options that the address lacks. Returns the source of each, for errors.
    pub(super) fn complete(&mut self, hosts: &[Host]) -> Result<Vec<String>, Unusable> {
        let has_tcp = !hosts.iter().all(Host::is_unix);
        let mut sources = Vec::new();
        if self.mode.is_none()
            && let Some((name, mode)) = demanded_mode()?.filter(|_| has_tcp)
        {
            sources.push(format!("{name}={}", get(name).unwrap_or_default()));
            self.mode = Some(mode);
        }
        // libpq uses no TLS on a Unix socket, whatever the address and the variables say.
        if !has_tcp {
            (self.mode, self.roots) = (Some(Mode::Disable), None);
        }
        if self.roots.is_none()
            && let Some((source, roots)) = demanded_roots(self.mode.unwrap_or(Mode::Prefer))?
        {
            sources.push(source);
            self.roots = Some(roots);
        }
        if self.needs_certificate.is_none() && is_required("PGSSLCERTMODE", "allow")? {
            sources.push("PGSSLCERTMODE=require".to_owned());
            self.needs_certificate = Some(true);
        }
        if self.channel_binding.is_none() && is_required("PGCHANNELBINDING", "prefer")? {
            sources.push("PGCHANNELBINDING=require".to_owned());
            self.channel_binding = Some("require".to_owned());
        }
        if self.needs_tls13.is_none()
            && read("PGSSLMINPROTOCOLVERSION", "TLSv1.2 or TLSv1.3", needs_tls13)? == Some(true)
        {
            sources.push("PGSSLMINPROTOCOLVERSION=TLSv1.3".to_owned());
            self.needs_tls13 = Some(true);
        }
        self.refuse_unsupported(hosts)?;
        Ok(sources)
    }

    /// Fails if libpq would make a check that this client cannot make. The variable may be meant for another client in this process, so the
    /// address can waive it.
    fn refuse_unsupported(&self, hosts: &[Host]) -> Result<(), Unusable> {
        let checks_issuer = match self.mode {
            _ if self.waives_revocation => false,
            Some(Mode::Disable) => false,
            Some(Mode::VerifyCa | Mode::VerifyFull) => true,
            _ => self.roots.is_some(),
        };
        let has_socket = hosts.iter().any(Host::is_unix);
        let is_set = |name| (name, get(name).is_some());
        let crl = ("~/.postgresql/root.crl", in_home("root.crl").is_some());
        let gssapi = !self.waives_gssapi && is_required("PGGSSENCMODE", "prefer")?;
        let has_method = get("PGREQUIREAUTH").is_some_and(|it| !allows_all_methods(&it));
        let demands = [
            (is_set("PGSSLCRL"), checks_issuer, "sslcrl="),
            (is_set("PGSSLCRLDIR"), checks_issuer, "sslcrl="),
            (crl, checks_issuer, "sslcrl="),
            (is_set("PGGSSENCMODE"), gssapi, "gssencmode=disable"),
            (
                ("PGREQUIREAUTH", has_method),
                !self.waives_auth_method,
                "require_auth=!gss",
            ),
            (is_set("PGREQUIREPEER"), has_socket, ""),
        ];
        let mut demands = demands.into_iter();
        let Some(((name, _), _, waiver)) =
            demands.find(|((_, is_set), counts, _)| *is_set && *counts)
        else {
            return Ok(());
        };
        let way_out = match waiver {
            "" => String::new(),
            _ => format!(", or add the option `{waiver}` to the address to connect without it"),
        };
        let problem = format!("the register in Postgres does not support this: remove it{way_out}");
        Err(Unusable { name, problem })
    }
}

/// Whether this `ssl_min_protocol_version` rules out TLS 1.2, which is the oldest version that rustls has.
pub(super) fn needs_tls13(version: &str) -> Option<bool> {
    match &*plain(version) {
        "tlsv1" | "tlsv1.1" | "tlsv1.2" => Some(false),
        "tlsv1.3" => Some(true),
        _ => None,
    }
}

/// Whether this `require_auth` forbids only methods that this client never uses. To libpq, an empty one forbids all methods.
pub(super) fn allows_all_methods(list: &str) -> bool {
    let is_met = |it| matches!(&*plain(it), "" | "!gss" | "!sspi" | "!oauth");
    list.split(',').all(is_met)
}

/// The value without what shells and env files leave around it. An empty variable counts as unset.
pub(super) fn get(name: &str) -> Option<String> {
    let value = env::var_os(name)?;
    Some(tidy(&value.to_string_lossy()).to_owned()).filter(|it| !it.is_empty())
}

/// An unknown value is an error, because it may be a mistyped demand.
fn read<T>(
    name: &'static str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Unusable> {
    let unknown = |value: &str| Unusable {
        name,
        problem: format!("{} is unknown: write only {expected}", shown(value)),
    };
    get(name)
        .map(|it| parse(&it).ok_or_else(|| unknown(&it)))
        .transpose()
}

/// The first word of a value. A missing line break can put a password behind it.
fn shown(value: &str) -> String {
    match value.split_once(|c: char| c.is_whitespace() || "&;=".contains(c)) {
        Some((word, _)) => format!("{:?}", format!("{word} ...")),
        None => format!("{value:?}"),
    }
}

/// Reads a variable whose values are `disable`, `require`, and `optional` in between.
fn is_required(name: &'static str, optional: &str) -> Result<bool, Unusable> {
    let parse = |value: &str| match &*plain(value) {
        "require" => Some(true),
        other => ["disable", optional].contains(&other).then_some(false),
    };
    Ok(read(name, &format!("disable, {optional} or require"), parse)? == Some(true))
}

/// The variable that demands TLS, and its mode.
fn demanded_mode() -> Result<Option<(&'static str, Mode)>, Unusable> {
    let is_demand = |mode: &Mode| !matches!(mode, Mode::Disable | Mode::Prefer);
    if let Some(mode) = read("PGSSLMODE", Mode::NAMES, Mode::parse)? {
        return Ok(is_demand(&mode).then_some(("PGSSLMODE", mode)));
    }
    let legacy = read("PGREQUIRESSL", "0 or 1", Mode::parse)?.filter(is_demand);
    Ok(legacy.map(|_| ("PGREQUIRESSL", Mode::Require)))
}

/// The source of the CAs that libpq would check in this mode, and their `sslrootcert`.
fn demanded_roots(mode: Mode) -> Result<Option<(String, String)>, Unusable> {
    const NAME: &str = "PGSSLROOTCERT";

    // Under `prefer`, libpq goes on without TLS if the check fails.
    let checks_file = matches!(mode, Mode::Require | Mode::VerifyCa | Mode::VerifyFull);
    let as_typed = env::var(NAME).ok().filter(|it| Path::new(it).exists());
    let Some(path) = as_typed.or_else(|| get(NAME)) else {
        let usual = in_home("root.crt").filter(|_| checks_file);
        return Ok(usual.map(|it| (it.clone(), it)));
    };
    let found = |path: &str| Ok(Some((format!("{NAME}={path}"), path.to_owned())));
    // Under `require`, libpq ignores a missing file. But with a comment, `~` or `$HOME`, an existing file was probably meant.
    let is_plain = path
        .chars()
        .all(|c| c.is_alphanumeric() || r"/\.:_-@+ ".contains(c));
    if path.eq_ignore_ascii_case("system") && (checks_file || mode == Mode::Prefer) {
        found("system")
    } else if checks_file && Path::new(&path).exists() {
        found(&path)
    } else if !checks_file || mode == Mode::Require && is_plain {
        Ok(None)
    } else {
        let problem = format!(
            "this user finds no file {}: write only the full path of the CA's certificate",
            shown(&path)
        );
        Err(Unusable {
            name: NAME,
            problem,
        })
    }
}

/// The path of this file of libpq, if it exists. Without `HOME`, as in a system service, the user database knows the directory.
fn in_home(file: &str) -> Option<String> {
    let directory = match cfg!(windows) {
        true => Path::new(&env::var_os("APPDATA")?).join("postgresql"),
        false => env::home_dir()?.join(".postgresql"),
    };
    let path = directory.join(file);
    path.exists().then(|| path.to_string_lossy().into_owned())
}

//! An address, with the options of `psql` and those that people copy from other tools.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use tokio_rustls::rustls::ClientConfig;

use super::LIMIT;
use super::failure::{in_full, quoted};
use super::sslmode::{Check, Tls};

/// The options that tokio-postgres reads.
const PASSED: &str = "user password dbname host hostaddr port options application_name sslnegotiation channel_binding \
    load_balance_hosts keepalives keepalives_idle keepalives_interval keepalives_retries";

/// Options for pools, prepared statements, time-outs and formats. They change nothing for a register.
const IGNORED: &str = "pgbouncer supa connection_limit pool pool_size pool_timeout pool_mode pool_max_conns pool_min_conns \
    pool_max_conn_lifetime pool_max_conn_idle_time pool_health_check_period max_connection_lifetime max_idle_connection_lifetime \
    statement_cache_size statement_cache_capacity prepared_statement_cache_size prepared_statements prepare_threshold \
    default_query_exec_mode binary_parameters rewrite_batched_inserts connect_timeout login_timeout socket_timeout statement_timeout \
    tcp_user_timeout tcp_keep_alive client_encoding encoding charset timezone server_version fallback_application_name sslcompression \
    sslsni uselibpqcompat";

/// A follower makes no operation for days. Keepalives remind a NAT of its connection.
const KEEPALIVE: Duration = Duration::from_secs(30);

pub(super) struct Settings {
    /// Has no `connect_timeout`, because the thread that connects must use no timer.
    pub(super) config: Config,
    pub(super) search_path: Option<String>,
    tls: Tls,
    first_tls: ClientConfig,
}

impl Settings {
    pub(super) fn parse(address: &str) -> Result<Self, String> {
        if !address.starts_with("postgres://") {
            return Err("write the address as postgres://user@host/database".to_owned());
        }
        let (base, query) = split(address);
        if base.matches('@').count() > 1 && parse(base).map_or(true, |config| is_torn(&config)) {
            return Err("the user name or the password holds an @: write %40 instead".to_owned());
        }
        let mut options = Options::parse(query)?;
        let seconds = KEEPALIVE.as_secs();
        let mut config = parse(&format!(
            "{base}?keepalives_idle={seconds}&keepalives_interval=5{}",
            options.passed
        ))?;
        if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
            return Err(
                "the address names no host: write postgres://user@host/database".to_owned(),
            );
        }
        if config.get_password().is_none()
            && let Ok(password) = std::env::var("PGPASSWORD")
        {
            config.password(password);
        }
        if config.get_application_name().is_none() {
            config.application_name("streamraft");
        }
        config.target_session_attrs(TargetSessionAttrs::ReadWrite);
        config
            .tcp_user_timeout(LIMIT)
            .ssl_mode(options.resolve_tls()?);
        Ok(Self {
            config,
            search_path: options.search_path,
            first_tls: options.tls.client()?,
            tls: options.tls,
        })
    }

    /// Reads the files again, because certificates get renewed. If they are unusable now, their first content counts.
    pub(super) fn tls(&self) -> ClientConfig {
        let has_files = self.tls.roots.is_some() || self.tls.certificate.is_some();
        let renewed = has_files.then(|| self.tls.client().ok()).flatten();
        renewed.unwrap_or_else(|| self.first_tls.clone())
    }

    /// The first server, as `HOST:PORT`.
    pub(super) fn server(&self) -> Option<String> {
        let port = self.config.get_ports().first().unwrap_or(&5432);
        let host = match self.config.get_hostaddrs() {
            [address, ..] => address.to_string(),
            [] => match self.config.get_hosts() {
                [Host::Tcp(host), ..] => host.clone(),
                _ => return None,
            },
        };
        Some(match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        })
    }
}

fn parse(address: &str) -> Result<Config, String> {
    address.parse().map_err(|error| in_full(&error))
}

/// Whether a part of the user name or the password was taken for the host.
fn is_torn(config: &Config) -> bool {
    let mut hosts = config.get_hosts().iter();
    hosts.any(|host| matches!(host, Host::Tcp(host) if host.contains('@')))
}

/// Splits off the options. A password may hold a `?`, and an option an `@`.
fn split(address: &str) -> (&str, &str) {
    let credentials = address.split_once('@').map_or("", |(before, _)| before);
    let is_option = ["user=", "sslrootcert=", "sslcert=", "sslkey="]
        .iter()
        .any(|it| credentials.contains(it));
    let start = if is_option { 0 } else { credentials.len() };
    match address[start..].find('?') {
        Some(at) => (&address[..start + at], &address[start + at + 1..]),
        None => (address, ""),
    }
}

/// Tools spell a name in different ways: `ssl-mode`, `sslMode`, `ssl_mode`.
fn plain(name: &str) -> String {
    name.trim().replace(['_', '-'], "").to_ascii_lowercase()
}

#[derive(Default)]
struct Options {
    /// For tokio-postgres, each with a leading `&`.
    passed: String,
    search_path: Option<String>,
    sslmode: Option<String>,
    tls: Tls,
}

impl Options {
    fn parse(query: &str) -> Result<Self, String> {
        let mut options = Self::default();
        // An unknown option may be the rest of a password.
        let mut may_be_secret = query.contains('@');
        for option in query.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option
                .split_once('=')
                .ok_or("write each option as NAME=VALUE, and an & in a value as %26")?;
            let key = plain(&percent_decode_str(name).decode_utf8_lossy());
            if !options
                .set(&key, value)
                .map_err(|cure| format!("the option `{name}`: {cure}"))?
            {
                return Err(match may_be_secret {
                    true => "an option is unknown: correct its spelling, or remove it. In a password, write %26 for & and %40 for @".to_owned(),
                    false => format!("the option `{name}` is unknown: correct its spelling, or remove it. For a setting of the server, write options=-cNAME%3DVALUE"),
                });
            }
            may_be_secret |= key == "password";
        }
        Ok(options)
    }

    /// Returns whether the option is known. The error is a cure.
    fn set(&mut self, key: &str, encoded: &str) -> Result<bool, &'static str> {
        let value = percent_decode_str(encoded).decode_utf8_lossy().into_owned();
        let among = |names: &'static str| names.split(' ').find(|name| plain(name) == key);
        if let Some(name) =
            among(PASSED).or((key == "keepalivescount").then_some("keepalives_retries"))
        {
            self.passed += &format!("&{name}={}", encoded.replace('@', "%40"));
            return Ok(true);
        }
        match (key, &*plain(&value)) {
            ("schema", _) => self.search_path = Some(quoted(&value)),
            ("currentschema" | "searchpath", _) => self.search_path = Some(value),
            ("sslmode", _) => self.sslmode = Some(value),
            ("ssl", _) => self.sslmode = self.sslmode.take().or(Some(value)),
            ("sslrootcert" | "sslca", _) => self.tls.roots = Some(value),
            ("sslcert", _) => self.tls.certificate = Some(value),
            ("sslkey", _) => self.tls.key = Some(value),
            (
                "targetsessionattrs" | "targetservertype",
                "primary" | "master" | "preferprimary" | "readwrite" | "readonly" | "any",
            )
            | ("gssencmode", "disable" | "prefer")
            | ("sslminprotocolversion", "tlsv1" | "tlsv1.1" | "tlsv1.2") => {}
            ("targetsessionattrs" | "targetservertype", _) => {
                return Err("a standby can lose writes: write primary");
            }
            ("gssencmode" | "sslaccept" | "sslfactory", _) => {
                return Err("write sslmode=verify-full or sslmode=require instead");
            }
            ("sslminprotocolversion" | "sslmaxprotocolversion", _) => {
                return Err("set it on the server instead");
            }
            ("sslpassword", _) => return Err("remove it, and decrypt the key with `openssl pkey`"),
            ("sslidentity", _) => {
                return Err(
                    "name files in PEM format instead: sslcert=/path/user.crt&sslkey=/path/user.key",
                );
            }
            ("sslcrl" | "sslcrldir", _) => {
                return Err("lists of revoked certificates are not supported: remove it");
            }
            ("passfile" | "service", _) => {
                return Err(
                    "put the settings into the address instead, and the password there or into PGPASSWORD",
                );
            }
            _ => return Ok(among(IGNORED).is_some()),
        }
        Ok(true)
    }

    /// Decides whether TLS is used, and what it checks.
    fn resolve_tls(&mut self) -> Result<SslMode, String> {
        // As in psql, a file alone makes the issuer count, and the system's CAs the name as well.
        let implied = match self.tls.roots.take_if(|roots| roots == "system") {
            Some(_) => Check::IssuerAndName,
            None if self.tls.roots.is_some() => Check::Issuer,
            None => Check::Nothing,
        };
        let sslmode = self.sslmode.as_deref().unwrap_or("prefer");
        let mode;
        (mode, self.tls.check) = match &*plain(sslmode) {
            "disable" | "false" | "no" | "off" | "0" => {
                self.tls = Tls::default();
                (SslMode::Disable, Check::Nothing)
            }
            "allow" | "prefer" => (SslMode::Prefer, implied),
            "require" | "noverify" => (SslMode::Require, implied),
            "verifyca" => (SslMode::Require, Check::Issuer),
            "verifyfull" | "true" | "yes" | "on" | "1" => (SslMode::Require, Check::IssuerAndName),
            _ => {
                // A mistyped separator would put the next options into the value.
                let word = sslmode
                    .split(|c: char| !c.is_alphanumeric() && c != '-')
                    .next()
                    .unwrap_or_default();
                return Err(format!(
                    "sslmode={word}: write disable, prefer, require, verify-ca or verify-full, and & before the next option"
                ));
            }
        };
        Ok(mode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepalives_are_frequent_unless_the_address_says_otherwise() {
        for (options, seconds) in [("", 30), ("?keepalives_idle=7&keepalives_count=2", 7)] {
            let config = Settings::parse(&format!("postgres://u@localhost/d{options}"))
                .unwrap()
                .config;
            assert!(config.get_keepalives());
            assert_eq!(config.get_keepalives_idle().as_secs(), seconds);
        }
    }
}

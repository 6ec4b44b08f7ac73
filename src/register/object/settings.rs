//! The settings of an object store, from variables and from the address.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::{env, fmt};

use crate::register::RegisterError;
use crate::register::http::is_torn;
use crate::register::mask::is_credential;
use crate::runtime::parse_bool;

/// These settings may have several lines. Any other one may end up in a header, where a line break
/// fails every request.
const LONG: [&str; 3] = [
    "azure_storage_sas_key",
    "google_service_account_key",
    "proxy_ca_certificate",
];

/// Quotes can be part of these settings: a store that reads the same `--env-file` expects them.
const LITERAL: [&str; 2] = ["aws_access_key_id", "aws_secret_access_key"];

/// The settings, by their main names in `object_store`.
#[derive(Default)]
pub(super) struct Settings(BTreeMap<String, Setting>);

/// A value, with the name under which the user gave it.
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) value: String,
}

impl Settings {
    /// Reads the variables that begin with these prefixes, then the query of the address. The last value of a setting counts.
    pub(super) fn read<Key: FromStr + AsRef<str>>(
        prefixes: &[&str],
        query: &str,
    ) -> Result<Self, RegisterError> {
        let mut settings = Self::default();
        for prefix in prefixes {
            // A prefix that does not end with `_` is a whole name.
            let fits =
                |name: &str| name == *prefix || prefix.ends_with('_') && name.starts_with(prefix);
            for (name, value) in env::vars_os() {
                if let (Some(name), Some(value)) = (name.to_str(), value.to_str())
                    && fits(name)
                    && !tidy(value).is_empty()
                    && let Ok(key) = name.to_ascii_lowercase().parse::<Key>()
                {
                    settings.set(key, name, value);
                }
            }
        }
        // An unknown setting may be the rest of a secret that holds an `&`.
        let mut may_be_secret = false;
        for setting in query.split('&').filter(|setting| !setting.is_empty()) {
            let Some((name, value)) = setting.split_once('=') else {
                return Err(wrong("a setting has no value: write ?region=eu-central-1"));
            };
            let Ok(key) = name.trim().to_ascii_lowercase().parse::<Key>() else {
                let remedy = match query.contains("&sig=") {
                    true => ": put the signature into AZURE_STORAGE_SAS_TOKEN",
                    false => "",
                };
                return Err(wrong(match may_be_secret {
                    true => format!("an unknown setting follows a credential{remedy}"),
                    false => format!("unknown setting {name:?}{remedy}"),
                }));
            };
            may_be_secret |= is_credential(name) || value.contains("://") && !is_url(value);
            settings.set(key, name.trim(), value);
        }
        Ok(settings)
    }

    pub(super) fn set(&mut self, key: impl AsRef<str>, name: &str, value: &str) {
        let value = match LITERAL.contains(&key.as_ref()) {
            true => value.trim(),
            false => tidy(value),
        };
        self.0
            .insert(key.as_ref().to_owned(), Setting::new(name, value));
    }

    pub(super) fn get(&self, key: impl AsRef<str>) -> Option<&Setting> {
        self.0.get(key.as_ref())
    }

    /// The first of these settings that is set.
    pub(super) fn first(&self, keys: &[impl AsRef<str>]) -> Option<&Setting> {
        keys.iter().find_map(|key| self.get(key))
    }

    pub(super) fn is_on(&self, key: impl AsRef<str>) -> bool {
        self.get(key).and_then(|setting| parse_bool(&setting.value)) == Some(true)
    }

    /// An option of the HTTP client. A wrong value only gets a warning with the remedy: the variable may be meant for another client.
    pub(super) fn option<T>(
        &self,
        key: &str,
        remedy: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let setting = self.get(key)?;
        let parsed = parse(&setting.value);
        if parsed.is_none() {
            setting.ignore(remedy);
        }
        parsed
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Setting)> {
        self.0.iter().map(|(key, setting)| (key.as_str(), setting))
    }

    /// The settings that say where the object is and how to reach it: all but the credentials.
    pub(super) fn without_credentials(&self) -> Vec<(String, String)> {
        let identities = [
            "access_key_id",
            "client_id",
            "service_account",
            "credentials",
        ];
        let is_identity = |key: &str| identities.iter().any(|it| key.ends_with(it));
        let others = self
            .iter()
            .filter(|(key, _)| !is_credential(key) && !is_identity(key));
        others
            .map(|(key, it)| (key.to_owned(), it.value.clone()))
            .collect()
    }

    pub(super) fn check_lines(&self) -> Result<(), RegisterError> {
        let mut short = self.iter().filter(|(key, _)| !LONG.contains(key));
        short.try_for_each(|(_, setting)| setting.check_line())
    }
}

impl Setting {
    pub(super) fn new(name: &str, value: &str) -> Self {
        Self {
            name: name.to_owned(),
            value: value.to_owned(),
        }
    }

    /// A variable that is not empty.
    pub(super) fn variable(name: &str) -> Option<Self> {
        let value = env::var(name).ok()?;
        Some(Self::new(name, tidy(&value))).filter(|setting| !setting.value.is_empty())
    }

    /// A variable that `object_store` reads itself, so that nobody tidies it.
    pub(super) fn raw_variable(name: &str) -> Option<Self> {
        Some(Self::new(name, &env::var(name).ok()?))
    }

    /// Checks that the value fits into a header.
    pub(super) fn check_line(&self) -> Result<(), RegisterError> {
        match self.value.contains(|c: char| c.is_ascii_control()) {
            true => Err(wrong(format!(
                "{} contains a line break or another control character: remove it",
                self.name
            ))),
            false => Ok(()),
        }
    }

    /// Checks that the value can continue a URL that begins with `start`.
    pub(super) fn check_after(&self, start: &str, example: &str) -> Result<(), RegisterError> {
        match is_url(&format!("{start}{}", self.value)) {
            true => Ok(()),
            false => Err(wrong(format!(
                "{self} is not valid in a URL: use a value like {example}"
            ))),
        }
    }

    /// The value, if it is a URL.
    pub(super) fn url(&self) -> Result<&str, RegisterError> {
        let value = &self.value;
        if is_url(value) && !is_torn(value) {
            return Ok(value);
        }
        let is_host = !value.contains(":/") && is_url(&format!("http://{value}"));
        let host = match is_host && !self.may_hold_password() {
            true => value,
            false => "host:port",
        };
        Err(wrong(format!(
            "{self} is not a URL: write http://{host} or https://{host}"
        )))
    }

    pub(super) fn ignore(&self, reason: &str) {
        tracing::warn!("{self} is ignored by the register: {reason}");
    }

    fn may_hold_password(&self) -> bool {
        self.value.contains(['@', '=', '\n'])
    }
}

/// Only for settings that are not credentials.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.may_hold_password() {
            true => f.write_str(&self.name),
            false => write!(f, "{}={:?}", self.name, self.value),
        }
    }
}

/// `object_store` reads each URL with both of these parsers, and panics if one fails.
pub(super) fn is_url(text: &str) -> bool {
    let is_http = |uri: http::Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    text.parse().is_ok_and(is_http) && reqwest::Url::parse(text).is_ok()
}

/// Removes spaces and one pair of quotes around a value. A single quote may be part of a secret.
fn tidy(value: &str) -> &str {
    let value = value.trim_start_matches('\u{feff}').trim();
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or(inside('\'')).unwrap_or(value).trim()
}

pub(super) fn wrong(text: impl fmt::Display) -> RegisterError {
    RegisterError::new(format!("the address of the object: {text}"))
}

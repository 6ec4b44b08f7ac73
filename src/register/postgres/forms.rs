//! The forms in which other tools write the address of a database, converted to a plain URL.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

const URL: &str = "write the address as postgres://user@host/database";

/// The address without its scheme: `user@host/database?options`.
pub(super) fn without_scheme(address: &str) -> Result<String, String> {
    let is_url = |(scheme, _): &(&str, &str)| !scheme.contains('=');
    match address.split_once("://").filter(is_url) {
        Some((_, rest)) => Ok(rest.to_owned()),
        None if address.split('=').next().is_some_and(|it| it.contains(':')) => Err(URL.to_owned()),
        None => from_keywords(address).ok_or_else(|| {
            format!("{URL}, or as host=HOST dbname=DATABASE user=USER, with spaces in between")
        }),
    }
}

/// Converts libpq's `host=db dbname=orders password='a b'`.
fn from_keywords(address: &str) -> Option<String> {
    let (mut options, mut rest) = (Vec::new(), address);
    while !rest.trim().is_empty() {
        let (name, after) = rest.split_once('=')?;
        let (name, (value, remainder)) = (name.trim(), take_value(after));
        rest = remainder;
        // .NET separates its settings by semicolons.
        let is_dotnet = name != "password" && value.contains(';') && value.contains('=');
        if is_dotnet || !name.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
            return None;
        }
        // As in libpq, the last value counts.
        options.retain(|(earlier, _)| *earlier != name);
        options.push((name, value));
    }
    // An empty value means the default, unless it waives what a variable demands.
    let is_waiver = |name: &str| matches!(name, "sslcrl" | "sslcrldir" | "require_auth");
    let options = options
        .iter()
        .filter(|(name, value)| !value.is_empty() || is_waiver(name));
    let options = options
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    Some(format!("?{}", Vec::from_iter(options).join("&")))
}

/// Splits off one value. A closing quote may be missing at the end, because quotes around the whole address have been trimmed.
fn take_value(text: &str) -> (String, &str) {
    let text = text.trim_start();
    let quoted = text.strip_prefix('\'');
    let (mut value, mut chars) = (String::new(), quoted.unwrap_or(text).chars());
    while let Some(c) = chars.next() {
        match c {
            '\\' => value.extend(chars.next()),
            '\'' if quoted.is_some() => break,
            _ if quoted.is_none() && c.is_whitespace() => break,
            _ => value.push(c),
        }
    }
    (value, chars.as_str())
}

//! Keeps passwords out of messages, even if the address is malformed.
//!
//! No message quotes a password on purpose. But in `postgres://user:p@ss/word@host/db`, a parser takes `ss` for the host and
//! `word@host/db` for the database, and errors do name those. So the words of each such stretch are removed from every message.

/// The options of Postgres whose values often contain an `@`.
const WITH_AT_SIGN: [&str; 6] = [
    "user=",
    "password=",
    "application_name=",
    "sslrootcert=",
    "sslcert=",
    "sslkey=",
];

/// `text` without the words that may belong to a password in `address`.
pub(super) fn mask(address: &str, text: &str) -> String {
    let suspects = in_user_info(address)
        .into_iter()
        .chain(in_nested_urls(address))
        .chain(in_misplaced_option(address));
    mask_words(suspects, text)
}

/// `text` without the words of these suspects.
pub(super) fn mask_words<'a>(suspects: impl IntoIterator<Item = &'a str>, text: &str) -> String {
    let secrets = Vec::from_iter(suspects.into_iter().flat_map(words));
    let is_secret = |word: &str| {
        let word = word.to_lowercase();
        // A parser may have decoded a `%XX` before the word, and a server may have truncated it.
        let overlaps = |long: &str, short: &str| short.len() > 5 && long.contains(short);
        let matches = |it: &String| *it == word || overlaps(it, &word) || overlaps(&word, it);
        secrets.iter().any(matches)
    };
    let pieces = text.split_inclusive(|c: char| !c.is_alphanumeric());
    pieces
        .flat_map(|piece| {
            let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric());
            let shown = if is_secret(word) { "***" } else { word };
            [shown, &piece[word.len()..]]
        })
        .collect()
}

fn words(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|c: char| !c.is_alphanumeric());
    words.filter(|it| !it.is_empty()).map(str::to_lowercase)
}

/// Whether this is the name of an option that holds a secret.
pub(super) fn is_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let parts = ["pass", "pwd", "secret", "token"];
    parts.iter().any(|part| name.contains(part))
        || name.ends_with("sig")
        || name.ends_with("key") && name != "sslkey"
}

/// Whether the text before an `@` in a Postgres URL ends within an option, so that the `@` is part of that option's value.
pub(super) fn ends_in_option(before: &str) -> bool {
    let options = before.split_once('?').map_or("", |(_, options)| options);
    let last = options.rsplit('&').next().unwrap_or_default();
    WITH_AT_SIGN.iter().any(|name| last.starts_with(name))
}

/// The stretch from the `:` after a user name to the last `@`, unless the parser is sure to take all of it as the password.
fn in_user_info(address: &str) -> Option<&str> {
    let (scheme, rest) = address.trim_start_matches("jdbc:").split_once(':')?;
    let (scheme, rest) = (scheme.to_ascii_lowercase(), rest.trim_start_matches('/'));
    let authority = rest.split(['/', '?']).next()?;
    let (_, after_user) = rest.split_at(authority.find(':')? + 1);
    let hosts = authority.rsplit('@').next()?;
    let has_valid_ports = hosts.split(',').all(|host| {
        let port = host.rsplit(']').next().and_then(|it| it.split_once(':'));
        port.is_none_or(|(_, port)| port.is_empty() || port.parse::<u16>().is_ok())
    });
    let Some((password, _)) = after_user.rsplit_once('@') else {
        // `user:password/database`: the host was left out.
        return (!has_valid_ports && scheme != "file").then_some(after_user);
    };
    let is_whole = !password.contains(['@', '=']);
    let is_option = has_valid_ports && !password.contains('@') && ends_in_option(password);
    (!(scheme.starts_with("postgres") && (is_whole || is_option))).then_some(password)
}

/// The passwords of URLs in options, such as `endpoint` and `proxy_url`.
fn in_nested_urls(address: &str) -> impl Iterator<Item = &str> {
    let urls = address.split("=http").skip(1);
    urls.filter_map(|url| {
        let (user_info, _) = url.split_once("://")?.1.rsplit_once('@')?;
        let (user, password) = user_info.split_once(':')?;
        let is_port = password.split(['/', '&']).next()?.parse::<u16>().is_ok();
        (!(user.contains('&') || is_port && password.contains('&'))).then_some(password)
    })
}

/// Everything after a `password=` that follows a wrong separator, as in `postgres://host/db&password=..`.
fn in_misplaced_option(address: &str) -> Option<&str> {
    let is_name = |c: char| c.is_alphanumeric() || "_-".contains(c);
    let is_url = address.split('=').next()?.contains([':', '/']);
    let lower = address.to_ascii_lowercase();
    let kinds_without_options = ["kubernetes:", "k8s:", "file:", "/", "."];
    let has_options = !kinds_without_options.iter().any(|it| lower.starts_with(it));
    address.match_indices('=').find_map(|(at, _)| {
        let named = address[..at].trim_end();
        let before = named.trim_end_matches(is_name);
        let is_in_place = match before.chars().last() {
            Some('?') => is_url && before.matches('?').count() == 1,
            Some('&') => is_url && before.contains('?'),
            last => !is_url && last.is_none_or(char::is_whitespace),
        };
        (is_credential(&named[before.len()..]) && !(has_options && is_in_place))
            .then(|| &address[at + 1..])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_parser_may_have_misplaced_is_masked() {
        let text = "host ss:5432, database word";
        for (address, shown) in [
            ("postgres://u:word@ss/word", text),
            ("postgres://ss:5432/word?user=a@b", text),
            ("postgres://ss/word?password=word", text),
            ("host=ss password=word", text),
            ("s3://b?endpoint=http://ss:5432&secret_key=word@", text),
            ("postgres://u:p@SS/word@h/d", "host ***:5432, database ***"),
            (
                "postgres://ss/d;password=word",
                "host ss:5432, database ***",
            ),
            ("s3://key:word/bucket", "host ss:5432, database ***"),
            (
                "s3://b?endpoint=http://u:p@ss/@h",
                "host ***:5432, database word",
            ),
        ] {
            assert_eq!(mask(address, text), shown, "{address}");
        }
    }
}

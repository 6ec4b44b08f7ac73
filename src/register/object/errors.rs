//! The text of a failed operation, and its remedy.
//!
//! A replica logs an error again only if its text has changed. So the text holds no time, no id of a request, and not the method.

use std::error::Error as _;
use std::iter::successors;

use http::header::InvalidHeaderValue;
use object_store::Error;
use object_store::client::HttpError;

use crate::register::http::in_full;

/// Parts of an error's text, with their remedy. The first match counts.
const CURES: &[(&[&str], &str)] = &[
    (
        &["from 169.254.169.254:", "from metadata.google.internal:"],
        "set the credentials in environment variables, or assign an identity to this machine",
    ),
    (
        NO_BUCKET,
        "create the bucket or container, or correct its name in the address",
    ),
    (
        &[LEASED],
        "another program holds a lease on the blob: break the lease, or choose another name",
    ),
    (
        &["429 Too Many Requests"],
        "the store is throttling requests: check that nothing else writes this object, and check the account's quotas",
    ),
    (
        &["RequestTimeTooSkewed"],
        "correct the clock of this machine",
    ),
    (
        &["configured region", "AuthorizationHeaderMalformed"],
        "set AWS_REGION to the region of the bucket",
    ),
    (
        &["SignatureDoesNotMatch", "InvalidAccessKeyId"],
        "check the credentials, and remove any quotes around them",
    ),
    (
        &["401 Unauthorized", "ExpiredToken"],
        "check the credentials",
    ),
    (
        &["403 Forbidden"],
        "check the credentials, and grant read and write access to this object; S3 also requires s3:ListBucket to \
         reveal whether the object exists",
    ),
    (
        &["UnknownIssuer", "CaUsedAsEndEntity"],
        "set AWS_CA_BUNDLE (S3 only) or SSL_CERT_FILE to a file with the server's CA",
    ),
    (
        &["invalid peer certificate"],
        "give the server a valid certificate for the host in the endpoint",
    ),
    (
        &["corrupt message"],
        "the server does not use TLS: write http:// in the endpoint",
    ),
    (&[NEEDS_TLS], "write https:// in the endpoint"),
    (
        &["dns error"],
        "check the endpoint, the region or the account name, and this machine's DNS",
    ),
    (
        &["no answer from"],
        "check that the server is running, and that the endpoint has the right host and port",
    ),
];

/// The remedy for a credential that does not fit into a header.
pub(super) const CHECK_CREDENTIALS: &str =
    "check the credentials and their files for spaces and line breaks";

const NO_BUCKET: &[&str] = &["NoSuchBucket", "ContainerNotFound", "bucket does not exist"];
const LEASED: &str = "LeaseIdMissing";
const NEEDS_TLS: &str = "an HTTP request to an HTTPS server";

/// The remedy, if one is known, and the cause.
pub(super) fn explain(error: &Error) -> String {
    let text = cause(error);
    if successors(error.source(), |&it| it.source())
        .any(<dyn std::error::Error>::is::<InvalidHeaderValue>)
    {
        return format!("{CHECK_CREDENTIALS}: {text}");
    }
    match CURES.iter().find(|(parts, _)| has_any(&text, parts)) {
        Some((_, remedy)) => format!("{remedy}: {text}"),
        None => text,
    }
}

/// Whether the error is about the bucket or a lease, although its status also stands for a conflict or a missing object.
pub(super) fn is_obstacle(error: &Error) -> bool {
    let text = cause(error);
    has_any(&text, NO_BUCKET) || text.contains(LEASED)
}

fn has_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

/// An error without the part "Error performing GET URL in 2ms - ".
pub(super) fn cause(error: &Error) -> String {
    let text = in_full(error);
    let request = text.split_once("Error performing ");
    match request.and_then(|(_, request)| request.split_once(" - ")) {
        Some((_, cause)) => cause
            .trim_start_matches("HTTP error: ")
            .trim_start_matches("Server returned non-2xx status code: ")
            .to_owned(),
        None => text,
    }
}

/// Adds the server to the error of a connection.
pub(super) fn unanswered(server: &str, error: &HttpError) -> HttpError {
    let cause = in_full(error.source().unwrap_or(error));
    let cause = cause.trim_start_matches("error sending request: ");
    let text = format!("no answer from {server}: {cause}");
    HttpError::new_boxed(error.kind(), text.into())
}

/// The code and the message in the body of a refusal. The rest changes with each request, and may repeat a credential.
pub(super) fn summary(server: &str, body: &str) -> String {
    let json: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    let field = |tag: &str, key: &str| match body.split_once(tag) {
        Some((_, rest)) => rest.split('<').next(),
        None => json.get(key)?.as_str(),
    };
    let code = field("<Code>", "error");
    let message = field("<Message>", "error_description");
    let message = message.or(body.contains(NEEDS_TLS).then_some(NEEDS_TLS));
    let line = message.and_then(|message| message.trim().lines().next());
    // A word with several digits is a time, a port or an id. The codes of Microsoft's sign-in are the exception.
    let changes =
        |word: &str| word.matches(char::is_numeric).count() > 3 && !word.starts_with("AADSTS");
    let words = line.unwrap_or_default().split_whitespace().take(60);
    let words: Vec<_> = words
        .map(|word| if changes(word) { ".." } else { word })
        .collect();
    let text = format!(
        "{} from {server}: {}",
        code.unwrap_or("an error"),
        words.join(" ")
    );
    text.trim_end_matches([':', ' ']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_holds_nothing_that_changes() {
        for (body, expected) in [
            (
                "<Code>Old</Code><Message>now is 1790000000</Message><Token>a</Token>",
                "Old from a:1: now is ..",
            ),
            (
                r#"{"error":"bad","error_description":"AADSTS7000215: No. Time: 10:11:12Z"}"#,
                "bad from a:1: AADSTS7000215: No. Time: ..",
            ),
            (
                "<html>Bad gateway, request abcdef</html>",
                "an error from a:1",
            ),
        ] {
            assert_eq!(summary("a:1", body), expected);
        }
    }
}

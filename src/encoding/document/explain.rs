//! Finds the part of a value that cannot be stored, and says why. The messages end up in logs, so they contain keys but no values.

use super::difference::{self, Part, Path, Reader};
use super::records::Token;
use super::{Decoder, Draft, Value, printable};
use crate::encoding::pass::TOO_DEEP;

/// Removes the quoted values from a message of serde, as in `invalid type: string "hunter2", expected u64`.
pub(super) fn without_values(message: &str) -> String {
    let is_about_key = ["missing field `", "duplicate field `", "unknown field `"]
        .iter()
        .any(|it| message.starts_with(it));
    if is_about_key || message == super::PANICKED {
        return printable(message);
    }
    // A long message may have been cut off inside a value, so everything from the first quote on is suspect.
    let (found, expected) = match message.rfind(", expected ") {
        Some(at) if message[..at].ends_with(['"', '`']) && message.chars().count() < 300 => {
            message.split_at(at)
        }
        _ => (message, ""),
    };
    // An apostrophe inside a word is no quote.
    let quote = found.find(['"', '`']).into_iter();
    match quote.chain(found.find(" '").map(|at| at + 1)).min() {
        Some(at) => printable(&format!("{}(omitted){expected}", &found[..at])),
        None => printable(message),
    }
}

/// Explains the `error` from decoding `body`.
pub(super) fn undecodable(body: &[u8], decoder: Decoder<'_>, error: &str) -> String {
    let (read, again) = decoder.failure(body);
    let is_too_deep = matches!(again, Some(rmp_serde::decode::Error::DepthLimitExceeded));
    // A type that borrows strings fails earlier with a reader, and then the position says nothing.
    let is_same = again.is_none_or(|again| printable(&again.to_string()) == error);
    let read = if is_same { read } else { 0 };
    let (mut path, mut at) = (Path::default(), Reader::new(body, &[]));
    let is_being_read = |it: &Part<'_>| it.value.cursor.at + it.bytes.len() >= read;
    while let Some(part) = at.parts().into_iter().flatten().find(is_being_read)
        && read > part.value.cursor.at - part.key.map_or(0, <[u8]>::len)
    {
        (path, at) = (path.join(&part), part.value);
    }
    let mut reason = without_values(if is_too_deep { TOO_DEEP } else { error });
    // A custom message can contain the value without quotes.
    if let Some(Token::Text(text @ [_, _, _, _, ..])) = at.cursor.next()
        && read == at.cursor.at
        && !reason.contains("field `")
    {
        reason = reason.replace(&printable(&String::from_utf8_lossy(text)), "(omitted)");
    }
    format!("the value at `{path}`, or one around it, cannot be decoded again: {reason}")
}

/// Explains how `decoded` differs from the value that `draft` was made from.
pub(super) fn change(draft: &Draft, decoded: &dyn Value) -> String {
    let again = match Draft::new(decoded) {
        Ok(again) => again,
        Err(error) => return format!("after it was decoded again, {error}"),
    };
    let [before, after] = [draft, &again].map(|it| Reader::new(&it.body, &it.notes.entries));
    let (trail, reason) = difference::find(before, after);
    let path = trail.iter().fold(Path::default(), Path::join);
    format!("the value at `{path}` changes when it is decoded again: {reason}")
}

#[cfg(test)]
mod tests;

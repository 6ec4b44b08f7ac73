//! Why postcard cannot decode a value. Its own texts, such as "Pop", only name its inner workings.

use std::convert::Infallible;

use postcard::{DecodeError, DeserializerError, UnexpectedEnd};

/// The error of decoding from a slice.
pub(crate) type Unreadable = DeserializerError<UnexpectedEnd, Infallible>;

pub(crate) fn reason(error: &Unreadable) -> &'static str {
    match error {
        Unreadable::Decode(DecodeError::Pop(_)) => "the data ends inside a field",
        Unreadable::Decode(DecodeError::BadVarint) => "an integer is out of range",
        Unreadable::Decode(DecodeError::BadBool) => "a bool is neither 0 nor 1",
        Unreadable::Decode(DecodeError::BadOption) => "an option is neither 0 nor 1",
        Unreadable::Decode(DecodeError::BadUtf8 | DecodeError::BadChar) => "a string is not UTF-8",
        Unreadable::Custom(_) => "a value is invalid for its type",
        _ => "a value has an unsupported form",
    }
}

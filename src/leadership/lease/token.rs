//! [`Token`]: the fencing token of one lease.

use std::fmt;
use std::num::{NonZeroU64, ParseIntError};
use std::str::FromStr;

/// A fencing token: a number that identifies one term of leadership and its lease. Send it with every write.
///
/// The receiver should reject any token that is lower than the highest one it has seen, so that a delayed write from an
/// old leader cannot succeed. The token is the term of the leadership, so each leader in the cluster has a higher token
/// than all earlier ones.
///
/// Send the token [as text](Self::to_text) unless the receiver supports 64-bit integers. serde serializes it as that
/// text, and [`parse`](str::parse) reads it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub(crate) u64);

impl Token {
    /// Returns the token as a number, which is never zero.
    ///
    /// **Never send this number in JSON.** The token of a share exceeds 2^53, so JavaScript, `jq` and Redis scripts
    /// round it. The tokens of two owners then compare equal, and a delayed write is accepted. Send
    /// [`to_text`](Self::to_text) instead.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }

    /// Returns the token as 20 zero-padded digits. These strings sort in the same order as the numbers, so the receiver
    /// can compare them as text.
    ///
    /// If a token was stored as a number, pad it in the same way before you compare it.
    #[must_use]
    pub fn to_text(self) -> String {
        format!("{:020}", self.0)
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for Token {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.to_text())
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Token {
    /// Accepts only text, because a number may have been [rounded](Token::get) on its way.
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let invalid = |error| serde::de::Error::custom(format_args!("invalid token: {error}"));
        text.parse().map_err(invalid)
    }
}

/// Parses the [padded text](Token::to_text) or the bare number. Surrounding whitespace and quotes are ignored, and zero is an error.
///
/// ```
/// use streamraft::Token;
///
/// let token: Token = "00000000000000000042".parse()?;
/// assert_eq!(token, " \"42\"\r\n".parse()?);
/// assert!("0".parse::<Token>().is_err());
/// # Ok::<(), std::num::ParseIntError>(())
/// ```
impl FromStr for Token {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        let is_padding = |it: char| it.is_whitespace() || matches!(it, '"' | '\'' | '\u{feff}');
        let number: NonZeroU64 = text.trim_matches(is_padding).parse()?;
        Ok(Self(number.get()))
    }
}

/// Writes the bare number, which some receivers [round](Token::get).
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

//! The services that a driver takes from tokio and the operating system: time, randomness, threads, wakeups and cryptography.

pub(crate) mod blocking;
pub(crate) mod caller;
pub(crate) mod clock;
#[cfg(any(feature = "file", feature = "tls"))]
pub(crate) mod credentials;
#[cfg(feature = "__rustls")]
pub(crate) mod crypto;
pub(crate) mod flag;
pub(crate) mod home;
pub(crate) mod request_queue;
mod ticker;

/// Reads a switch in a setting, in the spellings that people use. `str::parse` would refuse `yes`.
#[cfg(any(
    feature = "object-store",
    all(feature = "tcp", feature = "file", feature = "register-election")
))]
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" | "y" | "t" => Some(true),
        "false" | "no" | "off" | "0" | "n" | "f" => Some(false),
        _ => None,
    }
}

//! The services that a driver takes from tokio and the operating system: time, randomness, threads, wakeups and cryptography.

pub(crate) mod blocking;
pub(crate) mod clock;
#[cfg(any(feature = "file", feature = "tls"))]
pub(crate) mod credentials;
#[cfg(feature = "__rustls")]
pub(crate) mod crypto;
pub(crate) mod flag;
pub(crate) mod home;
pub(crate) mod request_queue;

//! When peers will begin to refuse a certificate: at its own expiry, or at that of an intermediate CA that they need.

use std::time::Duration;

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::verify::TrustedCa;

/// The end of the year 9999, the last one that a certificate can name.
const FAR_OFF: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(253_402_300_799));

/// The last second in which a chain of certificates is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    at: UnixTime,
    /// Whether an intermediate CA expires then, before the node's own certificate.
    pub(super) is_of_intermediate: bool,
}

impl Expiry {
    /// Returns `None` if the chain never expires.
    ///
    /// The earliest date in the chain would raise false alarms, because a chain can contain certificates that no peer needs: its root,
    /// a cross-signature of another CA, or an old intermediate beside the renewed one. A date therefore counts only if the chain fails
    /// verification a second later.
    pub(super) fn of(chain: &[CertificateDer<'_>], ca: Option<&TrustedCa>) -> Option<Self> {
        let (certificate, intermediates) = chain.split_first()?;
        let own = not_after(certificate);
        let earlier = UnixTime::now()..own.unwrap_or(FAR_OFF);
        let breaks_chain = |date: &UnixTime| {
            let after = UnixTime::since_unix_epoch(Duration::from_secs(date.as_secs() + 1));
            earlier.contains(date) && ca.is_some_and(|ca| ca.check(chain, after).is_err())
        };
        let dates = intermediates.iter().filter_map(not_after);
        let intermediate = dates.filter(breaks_chain).min();
        Some(Self {
            at: intermediate.or(own)?,
            is_of_intermediate: intermediate.is_some(),
        })
    }

    /// The time that is left, or zero.
    pub(super) fn left(self) -> Duration {
        let now = UnixTime::now();
        Duration::from_secs(self.at.as_secs().saturating_sub(now.as_secs()))
    }
}

/// The expiry date of one certificate, which may be that of a CA.
fn not_after(certificate: &CertificateDer<'_>) -> Option<UnixTime> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    // webpki checks the expiry first, and names the date only in that error. So this asks for the year 9999.
    let usage = KeyUsage::client_auth();
    match certificate.verify_for_usage(&[], &[], &[], FAR_OFF, usage, None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Some(not_after),
        _ => None,
    }
}

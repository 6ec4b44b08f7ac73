//! Routes a request by its key.

use std::future::{Future, pending};
use std::time::Duration;

use super::Shares;
use crate::serving::route::{Route, RouteError};

impl Shares {
    /// The share to which a key belongs: the CRC-32 of its bytes, modulo the number of shares.
    ///
    /// The result is the same in every process and every release. The checksum is that of zlib and gzip (CRC-32/ISO-HDLC), so other
    /// languages can compute it: `zlib.crc32(key) % count` in Python, or `crc32.ChecksumIEEE(key) % count` in Go.
    ///
    /// ```
    /// let (shares, _) = streamraft::ManualLeadership::shares(1_000);
    /// assert_eq!(shares.share_of("123456789"), 0xCBF4_3926 % 1_000);
    /// assert_eq!(shares.share_of(42_u64.to_be_bytes()), 871);
    /// ```
    ///
    /// Keys are compared byte by byte, so normalize their case and encoding first.
    #[must_use]
    pub fn share_of(&self, key: impl AsRef<[u8]>) -> u32 {
        self.locate(key.as_ref()).0
    }

    /// The share of a key, and its checksum. The checksum also locates the key if the leader has another number of shares.
    pub(super) fn locate(&self, key: &[u8]) -> (u32, u32) {
        let checksum = crc32fast::hash(key);
        (checksum % self.count().max(1), checksum)
    }

    /// Decides where to serve a request for this key: here, or on the replica that owns its [share](Self::share_of).
    ///
    /// ```
    /// use std::time::Duration;
    /// use streamraft::{ManualLeadership, Route};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), streamraft::RouteError> {
    /// let (shares, manual) = ManualLeadership::shares(20); // in production: `replica.shares(20)?`
    /// let token = manual[shares.share_of("alice") as usize].grant();
    /// match shares.route("alice", Duration::from_secs(5)).await? {
    ///     Route::Here(guard) => assert_eq!(guard.token(), token),
    ///     Route::There(address) => unreachable!("forward the request to {address}"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// This is [`Leadership::route`](crate::Leadership::route) for that share. To route by the number of a share, use
    /// [`get`](Self::get).
    ///
    /// # Errors
    /// No owner with an address was known within `timeout`, or the replica has stopped.
    pub fn route<K: AsRef<[u8]>>(
        &self,
        key: K,
        timeout: Duration,
    ) -> impl Future<Output = Result<Route, RouteError>> + Send + use<'_, K> {
        let (number, checksum) = self.locate(key.as_ref());
        async move {
            // Only a test can have no shares at all.
            let share = self.get(number).ok_or_else(RouteError::no_shares)?;
            share.route_key(Some(checksum), timeout).await
        }
    }

    /// Waits until this key is known to have another owner than the replica at `address`. See
    /// [`Leadership::owner_changed`](crate::Leadership::owner_changed).
    pub fn owner_changed<'a, K: AsRef<[u8]>>(
        &'a self,
        key: K,
        address: &'a str,
    ) -> impl Future<Output = ()> + Send + use<'a, K> {
        let (number, checksum) = self.locate(key.as_ref());
        async move {
            match self.get(number) {
                Some(share) => share.key_owner_changed(Some(checksum), address).await,
                None => pending().await,
            }
        }
    }
}

//! Limits on what a node with a log stores and sends.

use super::error::StartError;

/// Limits on memory and message sizes, all in bytes.
///
/// The defaults suit nodes on one network and proposals of up to a few KiB. [`Raft::new`](super::Raft::new) validates
/// the limits. Use the same limits on all nodes.
///
/// ```
/// use streamraft::raft::LogLimits;
///
/// let limits = LogLimits::default().proposal(64 << 10).window(1 << 20);
/// assert_eq!(limits.get_proposal(), 64 << 10);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub struct LogLimits {
    pub(super) proposal: usize,
    pub(super) message: usize,
    pub(super) window: u64,
    pub(super) uncommitted: u64,
    pub(super) cache: u64,
    pub(super) trailing: u64,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            proposal: 1 << 20,
            message: 256 << 10,
            window: 4 << 20,
            uncommitted: 64 << 20,
            cache: 16 << 20,
            trailing: 32 << 20,
        }
    }
}

impl LogLimits {
    /// The upper bound for [`proposal`](Self::proposal) and [`message`](Self::message): 1 GiB minus 128 bytes, so that
    /// a message fits into a frame of 1 GiB.
    pub const MAX_AT_ONCE: usize = (1 << 30) - 128;

    /// The upper bound for [`uncommitted`](Self::uncommitted), [`window`](Self::window) and [`cache`](Self::cache) in
    /// bytes: 1 TiB, or 1 GiB on 32-bit platforms.
    pub const MAX_BYTES: u64 = if usize::BITS > 32 { 1 << 40 } else { 1 << 30 };

    /// Sets the maximum size of a proposal. The default is 1 MiB, and the range is 1 to
    /// [`MAX_AT_ONCE`](Self::MAX_AT_ONCE).
    pub fn proposal(mut self, bytes: usize) -> Self {
        self.proposal = bytes;
        self
    }

    /// Sets the maximum size of the entries, or of the snapshot part, in one message. A larger entry is sent alone. The
    /// default is 256 KiB, and the range is 1 to [`MAX_AT_ONCE`](Self::MAX_AT_ONCE).
    ///
    /// A [`Raft`](super::Raft) passes a long message to its transport in parts, so this limit need not fit into a frame.
    pub fn message(mut self, bytes: usize) -> Self {
        self.message = bytes;
        self
    }

    /// Sets how many bytes of entries or snapshot parts the leader may have in flight to one follower before it waits
    /// for a response. At least one message is always sent. The default is 4 MiB, and the maximum is the value of
    /// [`uncommitted`](Self::uncommitted). On a slow link, most of these bytes wait in the leader, so that they do not
    /// delay its heartbeats.
    pub fn window(mut self, bytes: u64) -> Self {
        self.window = bytes;
        self
    }

    /// Sets how many bytes of entries a node accepts that are not yet both committed and on its own disk.
    ///
    /// Above this limit, a leader rejects proposals and a follower discards new entries until the backlog shrinks. A
    /// single proposal is always accepted. The default is 64 MiB. The range is 1 to [`MAX_BYTES`](Self::MAX_BYTES), and
    /// the value must be at least [`window`](Self::window).
    pub fn uncommitted(mut self, bytes: u64) -> Self {
        self.uncommitted = bytes;
        self
    }

    /// Sets how many bytes of recent entries are cached in memory for followers and state machines that lag slightly.
    ///
    /// Uncommitted entries always stay in memory. The default is 16 MiB, and the range is 0 to
    /// [`MAX_BYTES`](Self::MAX_BYTES).
    pub fn cache(mut self, bytes: u64) -> Self {
        self.cache = bytes;
        self
    }

    /// Sets how many bytes of entries the log keeps after a snapshot has replaced them, so that a follower that lags
    /// slightly can catch up from entries instead of receiving the whole snapshot.
    ///
    /// The default is 32 MiB. With 0, no such entries are kept, and with `u64::MAX`, no entry is ever purged. With any
    /// other value, a leader keeps additional entries for a live follower that needs them, up to the size of the
    /// snapshot.
    ///
    /// With 0, a follower that forwards megabytes of writes can need one snapshot after another, so prefer the default.
    ///
    /// A custom [`LogStore`](super::LogStore) cannot report the sizes of its entries, so the limit is approximate after a
    /// restart: the log may keep every entry that follows the previous snapshot.
    pub fn trailing(mut self, bytes: u64) -> Self {
        self.trailing = bytes;
        self
    }

    /// Validates the limits, as [`Raft::new`](super::Raft::new) does.
    ///
    /// ```
    /// use streamraft::raft::LogLimits;
    ///
    /// let limits = LogLimits::default().uncommitted(1 << 20);
    /// assert_eq!(
    ///     limits.check().unwrap_err().to_string(),
    ///     "window: 4194304: it must be at most uncommitted (1048576)",
    /// );
    /// assert_eq!(limits.window(1 << 20).check(), Ok(()));
    /// ```
    ///
    /// # Errors
    /// Returns [`StartError::Limit`] for the first limit that is out of range.
    pub fn check(&self) -> Result<(), StartError> {
        let check = |field, value: u64, min: u64, max: u64| {
            if (min..=max).contains(&value) {
                return Ok(());
            }
            let rule = format!("from {min} to {max} bytes");
            Err(StartError::Limit { field, value, rule })
        };
        let at_once = Self::MAX_AT_ONCE as u64;
        check("proposal", self.proposal as u64, 1, at_once)?;
        check("message", self.message as u64, 1, at_once)?;
        check("uncommitted", self.uncommitted, 1, Self::MAX_BYTES)?;
        check("cache", self.cache, 0, Self::MAX_BYTES)?;
        // A follower would discard what its leader is allowed to send.
        if self.window > self.uncommitted {
            return Err(StartError::Limit {
                field: "window",
                value: self.window,
                rule: format!("at most uncommitted ({})", self.uncommitted),
            });
        }
        Ok(())
    }

    /// Returns the value of [`proposal`](Self::proposal).
    #[must_use]
    pub fn get_proposal(&self) -> usize {
        self.proposal
    }

    /// Returns the value of [`message`](Self::message).
    #[must_use]
    pub fn get_message(&self) -> usize {
        self.message
    }

    /// Returns the value of [`window`](Self::window).
    #[must_use]
    pub fn get_window(&self) -> u64 {
        self.window
    }

    /// Returns the value of [`uncommitted`](Self::uncommitted).
    #[must_use]
    pub fn get_uncommitted(&self) -> u64 {
        self.uncommitted
    }

    /// Returns the value of [`cache`](Self::cache).
    #[must_use]
    pub fn get_cache(&self) -> u64 {
        self.cache
    }

    /// Returns the value of [`trailing`](Self::trailing).
    #[must_use]
    pub fn get_trailing(&self) -> u64 {
        self.trailing
    }
}

//! [`Overview`]: the leader's summary of the replicas' work, for `streamraft status`.

/// Public only for this crate's command. It may change in any version.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Overview<I> {
    /// The leader's job keeps failing, or its health check does.
    pub is_failing: bool,
    /// How many shares have no owner, or fail on their owner.
    pub idle_shares: usize,
    /// Each replica that takes part in the shares, how many it owns, and whether it is fit. The unfit ones come first.
    pub workers: Vec<(I, usize, bool)>,
}

impl<I> Overview<I> {
    /// The message must fit into one frame.
    pub(super) const MAX_WORKERS: usize = 100;
}

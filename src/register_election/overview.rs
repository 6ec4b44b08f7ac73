//! [`Overview`]: what the leader knows about the work of the replicas, for `streamraft status`.

/// The message must fit into one frame.
const MAX_REPLICAS: usize = 100;

/// The leader's view of the replicas' work. Public only for this crate's command, and may change in any version.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Overview<I> {
    /// The leader's job keeps failing, or its health check does.
    pub is_failing: bool,
    /// How many shares have no owner that can run them. `None`: the leader does not divide the work.
    pub idle_shares: Option<u32>,
    /// The replicas that take part in the shares, the unfit ones first.
    pub workers: Vec<WorkerOverview<I>>,
}

#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct WorkerOverview<I> {
    pub id: I,
    pub shares: u32,
    /// The replica accepts shares, and the work of none fails there.
    pub is_fit: bool,
}

impl<I> Overview<I> {
    pub(super) fn new(is_failing: bool, shares: Option<(u32, Vec<WorkerOverview<I>>)>) -> Self {
        let (idle_shares, workers) = shares.unzip();
        let mut workers = workers.unwrap_or_default();
        workers.sort_by_key(|it| it.is_fit);
        workers.truncate(MAX_REPLICAS);
        Self {
            is_failing,
            idle_shares,
            workers,
        }
    }
}

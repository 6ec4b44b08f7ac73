//! [`Profile`]: what the sender of a heartbeat or of its response says about itself. `packed.rs` encodes it.

/// Public only for this crate's tests. It may change in any version.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Profile {
    /// From 2 to 15. Protocol 1 has no profile.
    pub protocol: u8,
    /// The sender is a `Replication` without a `Raft`, so it takes only whole messages, and sends no receipts.
    pub is_bare: bool,
    /// Only a response carries it.
    pub condition: Condition,
}

/// How a node is, as far as that matters for the choice of a leader. The default has no flaw.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Condition {
    pub has_stalled: bool,
    /// It has also stalled without a job, so its host is to blame.
    pub host_stalls: bool,
    /// Its state machine is behind its log, or is not ready for another reason.
    pub is_behind: bool,
    pub dead_jobs: u8,
    pub is_stopping: bool,
}

impl Condition {
    pub(crate) const FLAWLESS: Self = Self {
        has_stalled: false,
        host_stalls: false,
        is_behind: false,
        dead_jobs: 0,
        is_stopping: false,
    };
}

impl Profile {
    /// That of a node of this release.
    pub const CURRENT: Self = Self {
        protocol: 2,
        is_bare: false,
        condition: Condition::FLAWLESS,
    };
}

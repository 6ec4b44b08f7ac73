//! The rules that a run can break. The type of a rule decides whether a single seed fails a search.

use std::fmt;

use crate::timeline::Span;

/// The rules that every seed must keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Safety {
    Overlap,
    Token,
    NoLease,
    LostWrite,
    /// A killed replica may lose what it has not saved, so only this rule and the next one limit that loss.
    LargeLoss,
    MissedSave,
    /// A write may be lost if no time was left to save it, so no request may begin that late.
    LateRequest,
    NoState,
    EarlyRun,
    /// A schedule still goes by the date from before a suspend.
    StaleRun,
    RepeatedRun,
    RepeatedJob,
    /// The consumer has skipped an item, or committed one out of order.
    LostItem,
    /// The queue had to deliver an item again, although all handovers were planned.
    RepeatedItem,
    NoProgress,
    /// The script kills a process that does not exit, which would excuse its lost writes.
    NoExit,
}

/// The rules for times and log lines. The fixed seeds must keep them, and new seeds may break them rarely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Quality {
    PausedLeader,
    PausedShare,
    PausedJob,
    LateJob,
    FailedRequest,
    EarlyCut,
    NeedlessSave,
    NoStandby,
    SlowExit,
    StuckHandover,
    KeptShare,
    KeptSlowHost,
    RestartLoop,
    NeedlessWarning,
    /// The leader has warned that no replica is fit, although one was.
    OverlookedFitReplica,
    SilentCut,
    SilentLoss,
    SilentRepeat,
    SilentSkip,
    SilentHang,
    SilentFailover,
    SilentStopOfAllShares,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    Safety(Safety),
    Quality(Quality),
}

impl From<Safety> for Rule {
    fn from(rule: Safety) -> Self {
        Self::Safety(rule)
    }
}

impl From<Quality> for Rule {
    fn from(rule: Quality) -> Self {
        Self::Quality(rule)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) rule: Rule,
    text: String,
    /// The time that no allowance covers. `None`: no known fault can match this violation.
    pub(crate) excess: Option<Span>,
}

impl Violation {
    pub(crate) fn new(rule: impl Into<Rule>, text: String) -> Self {
        Self {
            rule: rule.into(),
            text,
            excess: None,
        }
    }

    /// A check that calls this must report all its violations, because a known fault in the first one would hide the others.
    pub(crate) fn with_excess(self, excess: Span) -> Self {
        let excess = Some(excess);
        Self { excess, ..self }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}

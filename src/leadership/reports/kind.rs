//! [`Kind`]: everything in which the owners of a lease treat its work differently.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The owner of a lease. One that has thousands of leases looks at them only when its flag is raised.
#[derive(Debug)]
pub(crate) enum Kind {
    /// A `TinyRaft`, `Raft` or `RegisterNode`, which asks its work at each poll.
    Node,
    #[cfg_attr(not(feature = "groups"), expect(dead_code))]
    Group(Arc<AtomicBool>),
    Share(Arc<AtomicBool>, u32),
    /// A `ManualLeadership`, which may stand for a share.
    Manual(Weak<dyn ManualNode>, Option<u32>),
}

/// Nobody polls a manual leadership, so its work calls it instead.
pub(crate) trait ManualNode: Debug + Send + Sync + RefUnwindSafe {
    fn poll(&self);

    /// Failed work needs another token. The other jobs may finish first.
    fn renew(&self) -> Pin<Box<dyn Future<Output = ()> + Send + Sync + '_>>;
}

impl Kind {
    pub(crate) const fn share(&self) -> Option<u32> {
        match self {
            Self::Node | Self::Group(_) => None,
            Self::Share(_, number) => Some(*number),
            Self::Manual(_, number) => *number,
        }
    }

    pub(crate) fn manual(&self) -> Option<Arc<dyn ManualNode>> {
        match self {
            Self::Manual(node, _) => node.upgrade(),
            Self::Node | Self::Group(_) | Self::Share(..) => None,
        }
    }

    /// Tells the owner that the work has news, which it then hears at its next heartbeat.
    pub(crate) fn notify(&self) {
        if let Self::Group(has_news) | Self::Share(has_news, _) = self {
            has_news.store(true, Ordering::Release);
        }
    }

    /// Whether a failing job makes the owner unfit.
    pub(crate) const fn moves_jobs(&self) -> bool {
        !matches!(self, Self::Group(_))
    }

    /// How long the report of a dead consumer waits, because one signal can reach the consumer's
    /// task before the node's. Nobody would poll a manual leadership afterwards.
    pub(crate) const fn grace_period(&self) -> Duration {
        match self {
            Self::Node | Self::Group(_) | Self::Share(..) => Duration::from_millis(200),
            Self::Manual(..) => Duration::ZERO,
        }
    }
}

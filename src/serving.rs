//! Requests to a replica: which replica serves one, and the state in that replica's memory.

pub(crate) mod activation;
mod directory;
pub(crate) mod expiry;
mod overdue;
mod periodic;
pub(crate) mod route;
pub(crate) mod saver;
mod slot;
pub(crate) mod stateful;

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::watch;

use crate::leadership::reports::{Extension, Jobs};
use directory::Directory;
use expiry::Notices;

/// All views of a replica share one value.
#[derive(Debug, Default)]
pub(crate) struct Serving {
    pub(crate) directory: Directory,
    pub(crate) notices: Notices,
    /// Has one clone for each state whose requests wait for an overdue save.
    pub(crate) held_states: Arc<()>,
    /// Has a receiver for each write-behind state that is in memory.
    pub(crate) open_states: watch::Sender<()>,
    /// A state was dropped that had been used since its last save. `Replica::run` resets this when a stop begins.
    pub(crate) has_lost_changes: AtomicBool,
}

impl Extension for Serving {
    fn routes_requests(&self) -> bool {
        self.directory.is_used()
    }

    fn forget_manual_owner(&self, share: Option<u32>) {
        self.directory.set_manual_owner(share, None);
    }
}

impl Jobs {
    #[expect(clippy::expect_used, reason = "only this function sets the extension")]
    pub(crate) fn serving(&self) -> &Serving {
        let extension: &dyn Any = &**self.extension.get_or_init(|| Box::<Serving>::default());
        extension.downcast_ref().expect("the only extension")
    }
}

//! [`Caller`]: tells the tasks apart that call into this crate.

use std::thread::{self, ThreadId};

use tokio::task;

/// A task, or a thread that runs none, such as that of `main`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Caller {
    Task(task::Id),
    Thread(ThreadId),
}

impl Caller {
    pub(crate) fn current() -> Self {
        task::try_id().map_or_else(|| Self::Thread(thread::current().id()), Self::Task)
    }
}

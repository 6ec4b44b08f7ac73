//! One start of a node, on either kind of host.

use std::cell::{Cell, RefCell};
use std::fmt::Display;

use futures::channel::oneshot;
use streamraft::{Command, Id, Leadership, NodeHandle, NodeType, Token};
use tokio::time::Instant;

use super::releases::{Handle, Release};
use crate::executor::Pid;

/// A node's `Leadership`, with numbers for ids. A real node has the same numbers as text.
pub(super) trait View {
    fn token(&self) -> Option<Token>;
    fn node_type(&self) -> NodeType;
    fn voters(&self) -> Vec<u64>;
    fn target(&self) -> Vec<u64>;
}

impl<I: Id + Display> View for Leadership<I> {
    fn token(&self) -> Option<Token> {
        Leadership::token(self)
    }

    fn node_type(&self) -> NodeType {
        self.state().node_type()
    }

    fn voters(&self) -> Vec<u64> {
        self.state().voters().iter().map(number).collect()
    }

    fn target(&self) -> Vec<u64> {
        self.state().target().iter().map(number).collect()
    }
}

pub(super) fn number(id: &impl Display) -> u64 {
    id.to_string().parse().unwrap()
}

/// When a node was last seen in a role, in this process or an earlier one. Only runs on real hosts record it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    pub(super) led_at: Option<Instant>,
    pub(super) campaigned_at: Option<Instant>,
}

pub(super) struct Process {
    pub(super) id: u64,
    /// The tasks of the node and of its state machine, which can be paused separately on a simulated host.
    pub(super) pids: [Pid; 2],
    pub(super) release: Release,
    pub(super) handle: Handle,
    pub(super) leadership: Box<dyn View>,
    /// `None` unless the node is driven by `forward`.
    pub(super) commands: Option<NodeHandle<Command<u64>>>,
    /// The last item of its stream of changes.
    pub(super) watched: Cell<Option<u64>>,
    pub(super) history: Cell<History>,
    /// Its job holds `Term`s outside `each`. To tokio, the whole executor is one task, like a server that is joined with such a job.
    pub(super) holds_terms: Cell<bool>,
    /// Resolves when a real node has released its port and its log, which is some time after its handle has ended.
    pub(super) exited: Cell<Option<oneshot::Receiver<()>>>,
    stop: RefCell<Option<oneshot::Sender<()>>>,
}

impl Process {
    pub(super) fn new(
        id: u64,
        pid: Pid,
        (release, handle): (Release, Handle),
        leadership: impl View + 'static,
        stop: oneshot::Sender<()>,
    ) -> Self {
        Self {
            id,
            pids: [pid, pid + 1],
            release,
            handle,
            leadership: Box::new(leadership),
            commands: None,
            watched: Cell::new(None),
            holds_terms: Cell::default(),
            history: Cell::default(),
            exited: Cell::new(None),
            stop: RefCell::new(Some(stop)),
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stop.borrow().is_none()
    }

    pub(super) async fn stop(&self) {
        self.stop.take();
        self.handle.ended().await;
        if let Some(exited) = self.exited.take() {
            let _ = exited.await;
        }
    }

    pub(super) fn note_role(&self) {
        let (mut history, now) = (self.history.get(), Some(Instant::now()));
        match self.leadership.node_type() {
            NodeType::Leader => history.led_at = now,
            NodeType::Candidate => history.campaigned_at = now,
            _ => {}
        }
        self.history.set(history);
    }
}

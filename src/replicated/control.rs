//! Carries out the requests of operators that need the node itself: it describes the node, passes on a change of the members, and
//! starts and follows a transfer.
//!
//! Absent here: connections, and the view of the whole cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::RequestError;
use super::address_book::AddressBook;
use super::backend::LogNode;
use super::members::{self, Change, Progress};
use super::recovery::Position;
use super::remote::{Details, Report};
use crate::agreement::Release;
use crate::raft::{DiskLog, Raft};
use crate::runtime::blocking;
use crate::runtime::clock::now;
use crate::runtime::request_queue::{self, Receiver, Sender};
use crate::types::error::Error;
use crate::types::id::NodeId;
use crate::types::state::NodeState;

/// How many requests the node takes in one poll.
const MAX_ORDERS: usize = 64;

/// How long a report waits for the sizes on the disk. A status must also name a node whose disk hangs.
const DISK_WAIT: Duration = Duration::from_millis(250);

type Successor = oneshot::Sender<Result<NodeId, RequestError>>;

enum Order {
    Report(oneshot::Sender<Report>),
    Transfer(Option<NodeId>, Successor),
    Change(Change, oneshot::Sender<Result<Progress, RequestError>>),
}

/// Returns the active rules, and why the node is not ready. It hides the type of the state.
pub(super) type Probe = Box<dyn Fn(&NodeState) -> (u32, Option<&'static str>) + Send>;

/// The callers' end of a [`Control`].
#[derive(Clone)]
pub(super) struct ControlHandle {
    orders: Sender<Order>,
    directory: Arc<Path>,
    /// A disk that hangs holds only one thread.
    disk_turn: Arc<Semaphore>,
}

impl ControlHandle {
    /// Waits for as long as the node is not polled.
    pub(super) async fn report(&self) -> Result<Report, RequestError> {
        let sizes = timeout(DISK_WAIT, self.measure_disk()).await;
        let (reply, report) = oneshot::channel();
        let _deposit = self.orders.send(Order::Report(reply), 1);
        let mut report = report.await.map_err(|_| RequestError::Stopped)?;
        if let (Some(details), Ok(Some(sizes))) = (&mut report.details, sizes) {
            (details.log_bytes, details.free_bytes) = sizes;
        }
        Ok(report)
    }

    /// The size of the log's files, and the free space.
    #[expect(clippy::disallowed_methods, reason = "runs on a thread of its own")]
    async fn measure_disk(&self) -> Option<(Option<u64>, Option<u64>)> {
        let turn = Arc::clone(&self.disk_turn).acquire_owned().await;
        let directory = Arc::clone(&self.directory);
        let measured = blocking::run("state-sizes", move || {
            let len = |name| Some(fs::metadata(directory.join(name)).ok()?.len());
            let log = len("log").map(|it| it + len("journal").unwrap_or(0));
            let free = fs4::available_space(&directory).ok();
            drop(turn);
            (log, free)
        });
        measured.ok()?.await.ok()
    }

    pub(super) async fn change(&self, change: Change) -> Result<Progress, RequestError> {
        let (reply, progress) = oneshot::channel();
        let _deposit = self.orders.send(Order::Change(change, reply), 1);
        progress.await.unwrap_or(Err(RequestError::Stopped))
    }

    /// Returns the successor once this node has drained and stepped down, or at once if this node is the successor.
    ///
    /// The error is `Unavailable` if this node does not lead, `Invalid` if it refuses, and `Unknown` if the transfer has begun.
    pub(super) async fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, RequestError> {
        let (reply, successor) = oneshot::channel();
        let _deposit = self.orders.send(Order::Transfer(to, reply), 1);
        let stopped = || RequestError::Unknown("the leader has stopped".to_owned());
        successor.await.unwrap_or_else(|_| Err(stopped()))
    }
}

pub(super) struct Control {
    orders: Receiver<Order>,
    probe: Probe,
    release: Release,
    /// The callers that wait for the end of the transfer to a node.
    waiting: Vec<(NodeId, Successor)>,
}

impl Control {
    pub(super) fn new(probe: Probe, release: Release, directory: PathBuf) -> (Self, ControlHandle) {
        let (sender, orders) = request_queue::channel(MAX_ORDERS);
        let control = Self {
            orders,
            probe,
            release,
            waiting: Vec::new(),
        };
        let handle = ControlHandle {
            orders: sender,
            directory: directory.into(),
            disk_turn: Arc::new(Semaphore::new(1)),
        };
        (control, handle)
    }

    /// Call it after each poll of the node, so that a node that was paused has noticed that before it describes itself.
    pub(super) fn poll(&mut self, node: &mut LogNode, book: &mut AddressBook, cx: &Context<'_>) {
        if !self.waiting.is_empty() {
            self.answer_waiting(node.get_ref());
        }
        for order in self.orders.take_admitted(cx) {
            // A caller may have given up.
            match order {
                Order::Report(reply) => drop(reply.send(self.report(node, book))),
                Order::Change(_, reply) if reply.is_closed() => {}
                Order::Change(change, reply) => {
                    let progress = members::advance(node.get_mut(), &mut book.roster, &change);
                    drop(reply.send(progress));
                }
                Order::Transfer(_, reply) if reply.is_closed() => {}
                Order::Transfer(to, reply) => match start_transfer(node.get_mut(), to) {
                    Ok(to) if to != *node.get_ref().node_id() => {
                        self.waiting.push((to, reply));
                        cx.waker().wake_by_ref();
                    }
                    result => drop(reply.send(result)),
                },
            }
        }
    }

    fn answer_waiting(&mut self, raft: &Raft<DiskLog>) {
        let state = raft.state();
        let is_over = |(to, reply): &mut (NodeId, Successor)| {
            state.transferring_to() != Some(to) || reply.is_closed()
        };
        for (to, reply) in self.waiting.extract_if(.., is_over) {
            let _ = reply.send(match state.is_elected() {
                true => Err(RequestError::Unknown(format!(
                    "{to} is unreachable, too far behind or unable to lead, so {} remains the leader: try again when {to} is ready",
                    raft.node_id()
                ))),
                false => Ok(to),
            });
        }
    }

    fn report(&self, node: &LogNode, book: &AddressBook) -> Report {
        let raft = node.get_ref();
        let (id, state, log) = (raft.node_id(), raft.state(), raft.log());
        let (hard_state, (rules, unready)) = (state.hard_state(), (self.probe)(state));
        let position = Position::of(id, hard_state, log.durable_position());
        let is_reached =
            |voter: &NodeId| voter == id || node.transport().connected().any(|it| it == voter);
        let unreachable = state.voters().iter().filter(|it| !is_reached(it));
        let details = Details {
            roster: book.roster.clone(),
            is_stored: book.is_stored(),
            unreachable: unreachable.cloned().collect(),
            waiting_for: state.waiting_for().to_vec(),
            can_lead: log.election().can_lead(),
            state_bytes: log.snapshot().map(|it| it.len),
            log_bytes: None,
            free_bytes: None,
        };
        Report {
            id: id.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            executable: self.release.executable,
            max_rules: self.release.rules,
            rules,
            term: state.term(),
            leader: state.leader().cloned(),
            has_lease: raft.leadership().is_leader(),
            membership: (**hard_state.membership()).clone(),
            disk: hard_state.disk(),
            commit: log.known_commit(),
            applied: raft.relay_applied(),
            position: position.map(|it| it.to_string()),
            unready: unready.map(str::to_owned),
            details: Some(details),
        }
    }
}

/// Returns the successor. A request that a running transfer fulfils joins that transfer.
fn start_transfer(raft: &mut Raft<DiskLog>, to: Option<NodeId>) -> Result<NodeId, RequestError> {
    let refused = |reason: String| Err(RequestError::Invalid(reason));
    let (me, state) = (raft.node_id().clone(), raft.state());
    if state.leader() != Some(&me) {
        return Err(RequestError::Unavailable(format!("{me} does not lead")));
    }
    let best = || raft.log().election().choose_successor(now()).cloned();
    let to = match (state.transferring_to(), to) {
        (Some(running), Some(to)) if to != *running => {
            return refused(format!(
                "a transfer to {running} is in progress: try again after it"
            ));
        }
        (Some(running), _) => return Ok(running.clone()),
        (None, Some(to)) if to == me && !state.is_draining() => return Ok(to),
        (None, to) => to.or_else(best),
    };
    let Some(to) = to else {
        return refused(format!(
            "{me} has no successor: no other voter is connected, fit and allowed to lead"
        ));
    };
    match raft.transfer(to.clone()) {
        Ok(()) if raft.state().transferring_to() == Some(&to) => {
            tracing::info!("an operator has asked this leader to hand over to {to}");
            Ok(to)
        }
        Ok(()) | Err(Error::TransferToSelf | Error::Stopped) => refused(format!(
            "{me} is already ending its term: try again after that"
        )),
        Err(Error::TransferToNonVoter { .. }) => refused(format!(
            "{:?} is not a voter: choose one of {:?}",
            to.as_str(),
            raft.state().voters()
        )),
        Err(Error::TransferToUnfit { .. }) => refused(format!(
            "{to} is unfit, may not lead, or has not answered this leader: choose another voter"
        )),
        Err(Error::TransferToUnready { reason, .. }) => refused(format!(
            "{to} {reason}: choose another voter, or try again later"
        )),
        Err(error) => Err(RequestError::Unavailable(error.to_string())),
    }
}

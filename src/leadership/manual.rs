//! A leadership for tests, without a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::jobs::Owner;
use super::publisher::Publisher;
use super::{Leadership, Token};
use crate::clock::now;
use crate::id::NodeId;
use crate::membership::Membership;
use crate::state::{HardState, NodeState, NodeType};

/// Longer than any test, even on a paused clock.
const LEASE: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// The default of a replica.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a handover checks whether the work has ended.
const STEP: Duration = Duration::from_millis(10);

/// Tokens are as large as those of shares, so a test notices a receiver that rounds them.
static NEXT_TOKEN: AtomicU64 = AtomicU64::new(1 << 60);

/// A leadership that your test grants, ends and revokes. It needs no node and no socket, so it runs on tokio's paused clock.
///
/// ```
/// use std::time::Duration;
/// use streamraft::ManualLeadership;
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
/// let manual = ManualLeadership::new();
/// let mut rounds = 0;
/// let job = manual.leadership().each(async |mut term| {
///     while term.tick(Duration::from_secs(3_600)).await {
///         rounds += 1;
///     }
/// });
/// let script = async move {
///     manual.grant();
///     tokio::time::sleep(Duration::from_secs(9_000)).await; // takes no time
///     assert!(manual.hand_over(Duration::from_secs(20)).await, "the job finishes in time");
/// };
/// tokio::join!(job, script); // the job returns when `manual` is dropped
/// assert_eq!(rounds, 3);
/// # }
/// ```
///
/// Work that fails is tried again with a new token, as on a replica that is alone. Each token is greater than all earlier ones in the
/// process, so two values can stand for two replicas.
#[derive(Debug)]
pub struct ManualLeadership(Arc<Control>);

impl ManualLeadership {
    /// Creates a leadership that is not granted yet.
    #[must_use]
    pub fn new() -> Self {
        Self::of_share(None)
    }

    pub(crate) fn of_share(share: Option<u32>) -> Self {
        let control = Arc::new(Control(Publisher::new(&follower(), None, LEASE, None)));
        let owner = Owner {
            share,
            manual: Arc::downgrade(&control),
            ..Owner::default()
        };
        let _ = control.0.view().lease.owner.set(Box::new(owner));
        Self(control)
    }

    /// The view for the job under test.
    pub fn leadership(&self) -> Leadership {
        self.0.0.view()
    }

    /// Begins a leadership with a new token, and revokes the one before. The job begins when it is polled next.
    pub fn grant(&self) -> Token {
        self.0.grant()
    }

    /// Tells the work to finish, as in a deployment, and ends the leadership when it has. Returns `false` if the work took longer than
    /// `drain_timeout`, and was cut off.
    pub async fn hand_over(&self, drain_timeout: Duration) -> bool {
        let has_finished = self.0.drain(drain_timeout).await;
        self.revoke();
        has_finished
    }

    /// Ends the leadership at once, as a lost connection does. The work is dropped when its job is polled next.
    pub fn revoke(&self) {
        self.0.show(&follower());
    }
}

impl Default for ManualLeadership {
    fn default() -> Self {
        Self::new()
    }
}

/// Does for the views what a node would do.
#[derive(Debug)]
pub(super) struct Control(Publisher<NodeId>);

impl Control {
    fn show(&self, state: &NodeState) {
        self.0.show(state.clone(), state);
    }

    fn grant(&self) -> Token {
        let mut state = follower();
        state.hard_state.term = NEXT_TOKEN.fetch_add(1, Ordering::Relaxed);
        (state.node_type, state.lease) = (NodeType::Leader, Some(now() + LEASE));
        self.show(&state);
        Token(state.term())
    }

    async fn drain(&self, limit: Duration) -> bool {
        let view = self.0.view();
        let finished = async {
            loop {
                // At each step, because failed work may just have got a new token.
                let mut state = view.state();
                if view.is_leader() && !state.is_draining() {
                    state.set_draining(true);
                    self.show(&state);
                }
                if !self.0.has_work() {
                    return;
                }
                sleep(STEP).await;
            }
        };
        timeout(limit, finished).await.is_ok()
    }

    /// Failed work needs another token. The other jobs may finish first.
    pub(super) async fn renew(&self) {
        self.drain(DRAIN_TIMEOUT).await;
        self.grant();
    }
}

fn follower() -> NodeState {
    NodeState::new(HardState::new(0, None, Membership::initial([])))
}

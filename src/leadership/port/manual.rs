//! A leadership for tests, without a node.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::Port;
use crate::config::DRAIN_TIMEOUT;
use crate::leadership::lease::Token;
use crate::leadership::reports::{Kind, ManualNode};
use crate::leadership::views::Leadership;
use crate::runtime::clock::now;
use crate::types::id::NodeId;
use crate::types::membership::Membership;
use crate::types::state::{HardState, NodeState, NodeType};

/// The lease that the state shows.
const LEASE: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// The lease that a lone voter has left at any time. A paused clock jumps this far, again and again, while a test waits for a socket.
const LEASE_SPAN: Duration = Duration::from_secs(60 * 60);

/// How often a handover checks whether the work has ended.
const STEP: Duration = Duration::from_millis(10);

/// Tokens are as large as those of shares, so a test notices a receiver that rounds them.
static NEXT_TOKEN: AtomicU64 = AtomicU64::new(1 << 60);

/// A leadership that your test grants, hands over and revokes. It needs no node or socket, so it works with tokio's
/// paused clock.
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
/// Failed work is retried with a new token, as it would be on a lone replica. Each token is higher than all earlier
/// ones in the process, so two values of this type can represent two replicas.
///
/// A paused clock does not advance during [blocking work](crate::Term::spawn_blocking). Use the real clock if that work
/// waits for your test.
#[derive(Debug)]
pub struct ManualLeadership(Arc<Control>);

impl ManualLeadership {
    /// Creates a leadership that is not granted yet.
    #[must_use]
    pub fn new() -> Self {
        Self::of_share(None)
    }

    pub(crate) fn of_share(share: Option<u32>) -> Self {
        Self(Arc::new_cyclic(|control: &Weak<Control>| {
            let port = Port::new(LEASE_SPAN, None);
            port.publish(Kind::Manual(control.clone(), share), &follower());
            let is_leaving = AtomicBool::new(false);
            Control { port, is_leaving }
        }))
    }

    /// Returns the view to pass to the job under test.
    pub fn leadership(&self) -> Leadership {
        self.0.view()
    }

    /// Starts a leadership with a new token, revoking any previous one. The job starts when it is next polled.
    pub fn grant(&self) -> Token {
        self.0.is_leaving.store(false, Ordering::Relaxed);
        self.0.grant()
    }

    /// Asks the work to finish, as a deployment would, and then ends the leadership. Returns `false` if the work took
    /// longer than `drain_timeout` and was cancelled.
    pub async fn hand_over(&self, drain_timeout: Duration) -> bool {
        self.0.is_leaving.store(true, Ordering::Relaxed);
        let has_finished = self.0.drain(drain_timeout).await;
        self.revoke();
        has_finished
    }

    /// Ends the leadership immediately, as a network partition would. The work is dropped when its job is next polled.
    pub fn revoke(&self) {
        self.0.show(&follower());
    }
}

impl Default for ManualLeadership {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for ManualLeadership {
    fn drop(&mut self) {
        // A job that waits for a new token keeps the publisher alive.
        self.revoke();
    }
}

/// Does for the views what a node would do.
#[derive(Debug)]
struct Control {
    port: Port<NodeId>,
    /// The test has begun to hand the present leadership over.
    is_leaving: AtomicBool,
}

impl Control {
    fn view(&self) -> Leadership {
        self.port.view(&follower())
    }

    fn show(&self, state: &NodeState) {
        let view = self.view();
        if let Some(extension) = view.jobs().extension.get() {
            extension.forget_manual_owner(view.shared.kind.share());
        }
        self.poll();
        self.port.show(state.clone(), state);
        self.poll();
    }

    fn grant(&self) -> Token {
        let mut state = follower();
        state.hard_state.term = NEXT_TOKEN.fetch_add(1, Ordering::Relaxed);
        (state.node_type, state.lease) = (NodeType::Leader, Some(now() + LEASE));
        self.show(&state);
        Token(state.term())
    }

    async fn drain(&self, limit: Duration) -> bool {
        let view = self.view();
        view.shared.drain.set_timeout(limit);
        let began = now();
        loop {
            // At each step, because failed work may just have got a new token.
            let mut state = view.state();
            let is_news = view.is_leader() && !state.is_draining();
            state.set_draining(true);
            if is_news {
                self.show(&state);
            }
            let is_done = self.port.poll(&state, true).end_drain;
            let left = limit.saturating_sub(now() - began);
            if is_done || left.is_zero() {
                return is_done;
            }
            sleep(STEP.min(left)).await;
        }
    }
}

impl ManualNode for Control {
    fn poll(&self) {
        // The test decides when the lease ends, and no other node could take a job.
        let _ = self.port.poll(&self.view().state(), true);
    }

    fn renew(&self) -> Pin<Box<dyn Future<Output = ()> + Send + Sync + '_>> {
        Box::pin(async {
            self.drain(DRAIN_TIMEOUT).await;
            if !self.is_leaving.load(Ordering::Relaxed) {
                self.grant();
            }
        })
    }
}

fn follower() -> NodeState {
    // The lease of a lone voter never runs out.
    let alone = Membership::initial(NodeId::checked("manual"));
    NodeState::new(HardState::new(0, None, alone))
}

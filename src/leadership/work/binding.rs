//! Binds a job's writes to its term, so that a replaced leader cannot change a replicated state.
//!
//! A job [`enter`]s its term for each poll, and so does the future of `write_through`. Other tasks can hold a `Term`. A
//! handle's [`Fence`] finds the term when `write` is called, and the write then carries a [`Binding`] to the relay, which appends it
//! only while this node leads that term.

#![cfg_attr(
    not(feature = "replicated"),
    expect(dead_code, reason = "only a replicated state binds writes")
)]

use std::cell::RefCell;
use std::sync::Arc;

use super::term::Term;
use crate::leadership::lease::Token;
use crate::leadership::reports::{Kind, Shared};
use crate::runtime::clock::now;

thread_local! {
    /// The jobs that this thread is in, the innermost last. A job of one node can poll a job of another.
    static ENTERED: RefCell<Vec<Job>> = const { RefCell::new(Vec::new()) };
}

/// The work of one node in one term.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    /// The address of the node's `Shared`, which outlives both [`enter`] and the handles that inherit this job.
    node: usize,
    token: Token,
    /// The work is the future of `write_through`.
    is_guarded: bool,
}

impl Job {
    /// The innermost job, or the innermost guard, of this node that the calling thread is in.
    pub(super) fn current(node: &Arc<Shared>, is_guarded: bool) -> Option<Self> {
        let is_own =
            |job: &&Self| job.node == Arc::as_ptr(node).addr() && job.is_guarded == is_guarded;
        let found = ENTERED.try_with(|jobs| jobs.borrow().iter().rfind(is_own).copied());
        found.ok()?
    }

    /// The job that binds a handle here. A guard of a later term does not free the work of an earlier one.
    fn binding(node: &Arc<Shared>, inherited: Option<Self>) -> Option<Self> {
        let job = Self::current(node, false).or(inherited).into_iter();
        job.chain(Self::current(node, true))
            .min_by_key(|it| it.token)
    }
}

/// Runs one poll of a job, or its blocking work.
pub(super) fn enter<R>(node: &Arc<Shared>, token: Token, work: impl FnOnce() -> R) -> R {
    enter_as(node, token, false, work)
}

/// Like [`enter`], and if it `is_guarded`, for the future of `write_through`.
pub(crate) fn enter_as<R>(
    node: &Arc<Shared>,
    token: Token,
    is_guarded: bool,
    work: impl FnOnce() -> R,
) -> R {
    /// Leaves the job even in a panic, which would otherwise bind all later writes of this thread.
    struct Entered;

    impl Drop for Entered {
        fn drop(&mut self) {
            let _ = ENTERED.try_with(|jobs| jobs.borrow_mut().pop());
        }
    }

    if cfg!(not(feature = "replicated")) {
        return work();
    }
    let job = Job {
        node: Arc::as_ptr(node).addr(),
        token,
        is_guarded,
    };
    // Both accesses fail while the thread exits.
    let _ = ENTERED.try_with(|jobs| jobs.borrow_mut().push(job));
    let _entered = Entered;
    work()
}

/// Decides to which term the writes of one handle are bound.
#[derive(Clone, Debug)]
pub(crate) enum Fence {
    /// The term of the job that calls `write`. Outside a job, the term of the job that cloned the handle, because a task
    /// that the job has spawned can outlive that term. Otherwise a term that the calling task holds. No clone inherits that one,
    /// because a server in the same task clones its state for each connection.
    OfCaller(Option<Job>),
    During(Arc<Shared>, Token),
    Off,
}

/// Why a write must not reach the relay.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    TermEnded,
    /// The terms of two logs cannot be compared.
    OtherNode,
}

impl Fence {
    /// The fence of a node's first handle. From now on, the node tracks which tasks hold its terms.
    pub(crate) fn new(node: &Shared) -> Self {
        node.holders.get_or_init(Box::default);
        Self::OfCaller(None)
    }

    pub(crate) fn during<I>(term: &Term<I>) -> Self {
        Self::During(Arc::clone(&term.shared), term.token)
    }

    /// The fence of a clone that the calling thread makes now.
    pub(crate) fn inherit(&self, node: &Arc<Shared>) -> Self {
        match self {
            Self::OfCaller(job) => Self::OfCaller(Job::binding(node, *job)),
            Self::During(..) | Self::Off => self.clone(),
        }
    }

    /// The only term in which `node` may append a write that the calling thread makes now. `None`: any leader may append it.
    pub(crate) fn token(&self, node: &Arc<Shared>) -> Result<Option<Token>, Refusal> {
        match self {
            Self::OfCaller(job) => {
                let of_job = Job::binding(node, *job).map(|it| it.token);
                Ok(of_job.or_else(|| node.holders.get()?.token()))
            }
            Self::During(owner, token) if Arc::ptr_eq(owner, node) => Ok(Some(*token)),
            // A test runs its job under a `ManualLeadership`, with a state in memory.
            Self::During(owner, token) if matches!(owner.kind, Kind::Manual(..)) => {
                let is_held = owner.token_at(now()) == Some(*token);
                is_held.then_some(None).ok_or(Refusal::TermEnded)
            }
            Self::During(..) => Err(Refusal::OtherNode),
            Self::Off => Ok(None),
        }
    }

    /// The term of the guard under which the calling thread polls a write. The argument of `write_through` is made before that call.
    pub(crate) fn token_of_guard(&self, node: &Arc<Shared>) -> Option<Token> {
        let job = Job::current(node, true).filter(|_| matches!(self, Self::OfCaller(_)));
        job.map(|it| it.token)
    }
}

/// The term of one write. No successor would take the write, so a planned handover waits until the relay drops this value.
#[derive(Debug)]
pub(crate) struct Binding {
    token: Token,
    /// The node whose handover waits.
    held: Option<Arc<Shared>>,
}

impl Binding {
    pub(crate) fn new(node: &Arc<Shared>, token: Token) -> Self {
        // Work without a `Term` is never told to finish. If it wrote in a loop, each handover would last the whole drain timeout.
        let is_late = node.drain.may_have_begun(token) && node.owner().job_terms.are_idle();
        let held = (!is_late).then(|| {
            node.workload.hold();
            Arc::clone(node)
        });
        Self { token, held }
    }

    pub(crate) fn term(&self) -> u64 {
        self.token.get()
    }
}

impl Drop for Binding {
    fn drop(&mut self) {
        if let Some(node) = &self.held {
            node.workload.release();
        }
    }
}

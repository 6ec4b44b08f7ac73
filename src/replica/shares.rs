//! [`Shares`], and how a node publishes which of them it owns.

use std::collections::BTreeSet;
use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::election::LeaseEnd;
use crate::leadership::reports::{Jobs, Kind};
use crate::leadership::{Leadership, ManualLeadership, Term, port::Port};
use crate::register_election::{Election, Input, ReplicaId};
use crate::runtime::clock::now;
use crate::types::id::NodeId;
use crate::types::membership::Membership;
use crate::types::state::{HardState, NodeState, NodeType};

/// The work of a service, divided into numbered shares. Each share has one owner at a time, and moves when replicas come and go.
///
/// Created by [`Replica::shares`](crate::Replica::shares). See [the guide](crate::guide::divide_work#divide-work-into-shares).
///
#[doc = include_str!(concat!(env!("OUT_DIR"), "/src/replica/shares.md"))]
#[derive(Clone, Debug)]
#[must_use = "shares do nothing unless their work runs"]
pub struct Shares(Arc<[Leadership]>);

impl Shares {
    /// Runs `work` once for each share that this replica owns. `work` receives the share's number, starting at 0, and a [`Term`].
    ///
    /// The `Term` behaves as in [`Leadership::each`], but covers one share: its token fences the writes for that share, and
    /// [`tick`](Term::tick) returns `false` when the share is about to move. If `work` returns earlier, the share stays idle until it
    /// gets a new owner. All shares run in one task, so `work` must not block.
    ///
    /// A panic is handled like an error in [`try_each`](Self::try_each), and does not affect the other shares.
    pub fn each<W>(&self, work: W) -> impl Future<Output = ()> + use<W>
    where
        W: AsyncFn(u32, Term),
    {
        let work = Arc::new(work);
        self.all(move |number, leadership| {
            let work = Arc::clone(&work);
            leadership.each(async move |term| work(number, term).await)
        })
    }

    /// Like [`each`](Self::each), for work that can fail. A failed share is retried after a pause, with a new token, and moves to another
    /// replica if it keeps failing. See [`Leadership::try_each`].
    pub fn try_each<W>(&self, work: W) -> impl Future<Output = ()> + use<W>
    where
        W: AsyncFn(u32, Term) -> Result<(), Box<dyn Error + Send + Sync>>,
    {
        let work = Arc::new(work);
        self.all(move |number, leadership| {
            let work = Arc::clone(&work);
            leadership.try_each(async move |term| work(number, term).await)
        })
    }

    /// [`try_each`](Self::try_each) for a closure that returns a future. The result is always `Send`; see [`Leadership::try_each_boxed`].
    pub fn try_each_boxed<'a, W, F>(&self, work: W) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>>
    where
        W: Fn(u32, Term) -> F + Send + Sync + 'a,
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'a,
    {
        let work = Arc::new(work);
        Box::pin(self.all(move |number, leadership| {
            let work = Arc::clone(&work);
            leadership.try_each_boxed(move |term| work(number, term))
        }))
    }

    /// Returns the same shares, whose failing work pauses for at most `limit` between two attempts. See [`Leadership::max_backoff`].
    ///
    /// A retry restarts only the work on the share that has failed.
    pub fn max_backoff(&self, limit: Duration) -> Self {
        Self(self.0.iter().map(|it| it.max_backoff(limit)).collect())
    }

    /// The numbers of the shares that this replica owns now.
    #[must_use]
    pub fn owned(&self) -> Vec<u32> {
        let owned = self.views().filter(|(_, share)| share.is_leader());
        owned.map(|(number, _)| number).collect()
    }

    /// Returns a view that shows whether this replica owns the share, and with which token, or `None` if `number` is out of range.
    pub fn get(&self, number: u32) -> Option<&Leadership> {
        self.0.get(number as usize)
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.0.len()).unwrap_or(u32::MAX)
    }

    /// The number and the view of each share.
    pub(super) fn views(&self) -> impl Iterator<Item = (u32, &Leadership)> {
        (0..).zip(self.0.iter())
    }

    fn all<F, R>(&self, run: R) -> impl Future<Output = ()> + use<F, R>
    where
        F: Future<Output = ()>,
        R: Fn(u32, &Leadership) -> F,
    {
        let has_warned = Arc::default();
        let start =
            |(number, view): (_, &Leadership)| run(number, &view.for_part_of_job(&has_warned));
        join_all(self.views().map(start).collect())
    }
}

/// Runs the jobs of all shares as one future.
pub(super) async fn join_all<F: Future<Output = ()>>(mut jobs: FuturesUnordered<F>) {
    while jobs.next().await.is_some() {}
}

impl ManualLeadership {
    /// Creates `count` shares for a test, and one handle per share that grants and revokes it. Initially, no share is granted.
    pub fn shares(count: u32) -> (Shares, Vec<Self>) {
        let manual: Vec<Self> = (0..count).map(Some).map(Self::of_share).collect();
        (
            Shares(manual.iter().map(Self::leadership).collect()),
            manual,
        )
    }
}

/// A share that this replica owns.
#[derive(Clone, Copy, Debug)]
struct OwnedShare {
    number: u32,
    token: u64,
    lease_end: Instant,
    /// The share is about to move, so its work must finish.
    is_draining: bool,
}

/// The node's side of all views.
#[derive(Debug)]
pub(super) struct ShareViews {
    /// One for each share, with what it has published last. `None`: this replica does not own the share.
    ports: Vec<(Port<NodeId>, Option<OwnedShare>)>,
    /// The revision of the election that the views show.
    revision: u64,
    /// A job needs another token, or has seen its lease end.
    must_end: Arc<AtomicBool>,
    /// The shares whose work must finish.
    draining: Vec<u32>,
    /// The shares whose work has failed lately.
    failed: BTreeSet<u32>,
    /// The shares that the election was last told are unfit here.
    pub(super) unfit: Vec<u32>,
    /// The state of a share that this replica does not own.
    idle: NodeState,
    /// The end of the lease of all shares, as of its last renewal.
    lease_end: Option<Instant>,
    jobs: Arc<Jobs>,
    #[cfg(feature = "metrics")]
    reporter: super::metrics::ShareReporter,
}

impl ShareViews {
    pub(super) fn new(count: u32, me: NodeId, lease_span: Duration, jobs: &Arc<Jobs>) -> Self {
        let mut idle = NodeState::new(HardState::new(0, None, Membership::initial([])));
        idle.leader = Some(me);
        let must_end = Arc::new(AtomicBool::new(false));
        let open = |number| {
            let port = Port::new(lease_span, jobs.drain_timeout.get().copied());
            let view = port.open(Kind::Share(Arc::clone(&must_end), number), &idle);
            view.shared.belong_to(Arc::clone(jobs));
            (port, None)
        };
        Self {
            ports: (0..count).map(open).collect(),
            must_end,
            draining: Vec::new(),
            failed: BTreeSet::new(),
            unfit: Vec::new(),
            revision: 0,
            idle,
            lease_end: None,
            jobs: Arc::clone(jobs),
            #[cfg(feature = "metrics")]
            reporter: super::metrics::ShareReporter::new(jobs),
        }
    }

    pub(super) fn shares(&self) -> Shares {
        let view = |(port, _): &(Port<_>, _)| port.view(&self.idle);
        Shares(self.ports.iter().map(view).collect())
    }

    /// Publishes what this replica owns, and tells the election what the work has done. Returns `false` if neither had any news.
    pub(super) fn sync(&mut self, election: &mut Election<ReplicaId>, is_running: bool) -> bool {
        // Work that starts on 10,000 shares wakes the node thousands of times, and each `update` visits every share.
        if self.revision == election.revision() && !self.has_news_of_work() {
            return false;
        }
        self.revision = election.revision();
        if let Some(end) = election.share_lease_end()
            && self.lease_end.replace(end) != Some(end)
        {
            let left = end.saturating_duration_since(now());
            self.jobs.serving().notices.on_share_renewal(left);
        }
        let owned = (election.shares()).map(|(number, token, lease_end, is_draining)| OwnedShare {
            number,
            token,
            lease_end,
            is_draining,
        });
        let (done, spent) = self.update(owned, is_running);
        let unfit = self.find_unfit();
        if self.unfit != unfit {
            self.unfit.clone_from(&unfit);
            election.handle(now(), Input::SetUnfitShares(unfit));
        }
        if !done.is_empty() {
            election.handle(now(), Input::SharesDone(done));
        }
        if !spent.is_empty() {
            election.handle(now(), Input::FinishShares(spent));
        }
        #[cfg(feature = "metrics")]
        self.reporter.report(election);
        true
    }

    /// The end of the lease of any share whose work is running.
    pub(super) fn working_until(&self) -> Option<Instant> {
        self.ports.iter().find_map(|(port, owned)| {
            let lease_end = owned.as_ref()?.lease_end;
            port.has_work().then_some(lease_end)
        })
    }

    fn has_news_of_work(&self) -> bool {
        let has_finished = |number: &u32| {
            let port = self.ports.get(*number as usize);
            port.is_some_and(|(it, _)| !it.has_work())
        };
        self.must_end.load(Ordering::Acquire) || self.draining.iter().any(has_finished)
    }

    /// Publishes the shares in `owned`, which is sorted by number. Returns the shares whose work has finished, and those whose work must
    /// finish because it needs another token.
    fn update(
        &mut self,
        owned: impl Iterator<Item = OwnedShare>,
        is_running: bool,
    ) -> (Vec<(u32, u64)>, Vec<u32>) {
        let (mut done, mut spent) = (Vec::new(), Vec::new());
        self.must_end.store(false, Ordering::Release);
        self.draining.clear();
        let mut state = self.idle.clone();
        state.node_type = NodeType::Leader;
        let mut owned = owned.peekable();
        for (number, (port, before)) in (0..).zip(&mut self.ports) {
            let Some(share) = owned.next_if(|it| it.number == number) else {
                if before.take().is_some() {
                    port.show(self.idle.clone(), &self.idle);
                    let _ = port.poll(&self.idle, is_running);
                }
                continue;
            };
            let (token, is_draining) = (share.token, share.is_draining);
            (state.hard_state.term, state.lease) = (token, Some(share.lease_end));
            let before = before.replace(share);
            // An extension wakes nobody. A lease that has become shorter must wake the work, whose timers are set for its old end.
            let is_extended = |it: OwnedShare| {
                (it.token, it.is_draining) == (token, is_draining)
                    && it.lease_end <= share.lease_end
            };
            state.set_draining(is_draining);
            if before.is_some_and(is_extended) {
                port.update(&state);
            } else {
                port.show(state.clone(), &state);
            }
            if is_draining {
                self.draining.push(number);
            }
            let wants = port.poll(&state, is_running);
            if !wants.is_fit {
                self.failed.insert(number);
            }
            if wants.end_lease == Some(LeaseEnd::Expired) || wants.end_drain {
                done.push((number, token));
            } else if wants.end_lease == Some(LeaseEnd::Spent) && !is_draining {
                // One job has failed and needs a new token. Other jobs on the same share may finish before the token changes.
                spent.push(number);
            }
        }
        (done, spent)
    }

    /// The shares whose work keeps failing here.
    fn find_unfit(&mut self) -> Vec<u32> {
        let (ports, idle) = (&self.ports, &self.idle);
        let is_unfit = |number: &u32| {
            let port = ports.get(*number as usize);
            port.is_some_and(|(it, _)| !it.wants(idle).is_fit)
        };
        self.failed.retain(is_unfit);
        self.failed.iter().copied().collect()
    }
}

//! The jobs of all nodes, the checks of their leases, and the history of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use streamraft::{Id, Leadership, Term, Token};
use tokio::time::{Instant, sleep};

use super::{MINUTE, SECOND};

/// How long a job's connection may be idle before a proxy cuts it.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Leader,
    Share(u32),
}

/// The newest lease for a job.
struct Lease {
    node: usize,
    token: Token,
    /// Since when this node has had all leases.
    held_since: Instant,
    is_valid: Box<dyn Fn() -> bool + Send>,
}

#[derive(Default)]
pub(super) struct Entries {
    /// The jobs that fail on a node until further notice.
    pub(super) broken: BTreeSet<(usize, Job)>,
    /// The jobs whose next round fails, on any node.
    pub(super) errors: BTreeSet<Job>,
    pub(super) cuts_idle_connections: bool,
    /// When each job has last used its connection on each node.
    used_at: BTreeMap<(usize, Job), Instant>,
    /// When the leader's job has last failed on each node.
    failed_at: BTreeMap<usize, Instant>,
    /// The node that has finished the last round of each job, since the map was cleared.
    pub(super) workers: BTreeMap<Job, usize>,
    /// The broken rules of safety.
    pub(super) violations: Vec<String>,
    pub(super) history: Vec<String>,
    leases: BTreeMap<Job, Lease>,
}

#[derive(Clone)]
pub(super) struct Ledger {
    began_at: Instant,
    /// How long a failing attempt takes.
    attempt: Duration,
    entries: Arc<Mutex<Entries>>,
}

impl Ledger {
    pub(super) fn new(attempt: Duration) -> Self {
        Self {
            began_at: Instant::now(),
            attempt,
            entries: Arc::default(),
        }
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap()
    }

    pub(super) fn note(&self, event: impl Display) {
        let at = self.began_at.elapsed().as_secs_f64();
        self.entries().history.push(format!("{at:9.3} {event}"));
    }

    pub(super) fn violate(&self, rule: String) {
        self.note(&rule);
        self.entries().violations.push(rule);
    }

    /// The node that has a lease for this job, and for how long it has had the job.
    pub(super) fn holder(&self, job: Job) -> Option<(usize, Duration)> {
        let entries = self.entries();
        let lease = entries.leases.get(&job).filter(|it| (it.is_valid)())?;
        Some((lease.node, lease.held_since.elapsed()))
    }

    /// Whether the leader's job has failed on this node within the last minute, which may have made the node unfit.
    pub(super) fn has_just_failed(&self, node: usize) -> bool {
        let failed_at = self.entries().failed_at.get(&node).copied();
        failed_at.is_some_and(|at| at.elapsed() <= MINUTE)
    }

    /// The token of this job's last lease.
    pub(super) fn token(&self, job: Job) -> u64 {
        self.entries().leases[&job].token.get()
    }

    /// Checks that each lease of this view begins after the previous lease has ended, and has a higher token.
    pub(super) async fn check_leases<I: Id>(self, node: usize, job: Job, view: Leadership<I>) {
        loop {
            let (token, lease_view) = (view.elected().await, view.clone());
            let mut lease = Lease {
                node,
                token,
                held_since: Instant::now(),
                is_valid: Box::new(move || lease_view.token() == Some(token)),
            };
            let event = format!("node {node} has the token {token} for {job:?}");
            self.note(&event);
            let previous = self.entries().leases.remove(&job);
            if let Some(it) = previous {
                if (it.is_valid)() {
                    self.violate(format!("{event}, while node {} has a lease", it.node));
                }
                if it.token >= token {
                    self.violate(format!("{event}, after the token {}", it.token));
                }
                if it.node == node {
                    lease.held_since = it.held_since;
                }
            }
            self.entries().leases.insert(job, lease);
            view.lost(token).await;
        }
    }

    /// One run of a job, with a round per second.
    pub(super) async fn work<I: Id>(
        self,
        node: usize,
        job: Job,
        mut term: Term<I>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        while term.tick(SECOND).await {
            let newest = self.entries().leases.get(&job).map(|it| it.token);
            if newest > Some(term.token()) {
                self.violate(format!("node {node} works on {job:?} with an old token"));
            }
            let answer = self.query(node, job).await;
            let mut entries = self.entries();
            entries.used_at.insert((node, job), Instant::now());
            if answer.is_err() && job == Job::Leader {
                entries.failed_at.insert(node, Instant::now());
            }
            answer?;
            entries.workers.insert(job, node);
        }
        Ok(())
    }

    async fn query(&self, node: usize, job: Job) -> Result<(), &'static str> {
        let used_at = self.entries().used_at.get(&(node, job)).copied();
        let is_idle = used_at.is_some_and(|at| at.elapsed() > IDLE_TIMEOUT);
        if is_idle && self.entries().cuts_idle_connections {
            return Err("the connection was reset");
        }
        if self.entries().broken.contains(&(node, job)) {
            sleep(self.attempt).await;
            return Err("the database does not answer");
        }
        match self.entries().errors.remove(&job) {
            true => Err("one request has failed"),
            false => Ok(()),
        }
    }
}

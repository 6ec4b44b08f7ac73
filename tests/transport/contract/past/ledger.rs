//! The jobs of all nodes, the checks of their leases, and the history of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use streamraft::{Id, Leadership, Term, Token};
use tokio::time::{Instant, sleep};

use super::SECOND;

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
            if self.entries().broken.contains(&(node, job)) {
                sleep(self.attempt).await;
                return Err("the database does not answer".into());
            }
            if self.entries().errors.remove(&job) {
                return Err("one request has failed".into());
            }
            self.entries().workers.insert(job, node);
        }
        Ok(())
    }
}

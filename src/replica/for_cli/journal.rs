//! [`Journal`]: stores in the register what the command runs and how each run ends, and shows what other replicas have stored.

use std::cell::RefCell;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::leadership::Token;
use crate::register_election::progress::Progress;
use crate::register_election::record::Rank;
use crate::register_election::{Election, Record, ReplicaId};
use crate::replica::Replica;

/// The node takes the results in the same task, right after each poll of the job.
const MAX_PENDING: usize = 4;

/// How long [`Journal::flush`] waits for the register.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A description of a replica's job. It omits the program's arguments, because they can hold passwords.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "the command builds it")]
pub struct JobDescription {
    /// `once`, `keep` or `cron`.
    pub mode: String,
    /// An absolute path, or a name from `PATH`.
    pub program: String,
    /// The cron pattern with its time zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
}

/// The field of the stored description with the start of its process, in milliseconds since 1970.
const STARTED_AT: &str = "started_at";

/// How a run of the program has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunResult {
    /// In seconds since 1970.
    pub at: i64,
    /// The id of the replica.
    pub machine: String,
    /// As a shell shows it.
    pub exit_code: u8,
    /// The failed runs in a row, on all machines. 0: this run has succeeded, or the program has recovered since.
    pub failures: u32,
    /// `at` in milliseconds, because one run can succeed and the next one fail within a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    at_millis: Option<u64>,
    /// The scheduled time of the run, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time: Option<u64>,
}

impl RunResult {
    /// Whether the run had ended before this time.
    #[must_use]
    pub fn has_ended_before(&self, time: SystemTime) -> bool {
        self.ended_at() < millis(time)
    }

    /// Whether the run belongs to an earlier time of the schedule than this one.
    #[must_use]
    pub fn is_scheduled_before(&self, time: SystemTime) -> bool {
        self.time.unwrap_or(self.ended_at()) < millis(time)
    }

    fn ended_at(&self) -> u64 {
        let second = u64::try_from(self.at).unwrap_or(0).saturating_mul(1_000);
        self.at_millis.unwrap_or(second.saturating_add(999))
    }

    /// Whether the schedule has stored the success of a later run. After an outage of the register, the next leader stores the progress
    /// that its predecessor has sent it, but it does not know the result.
    fn is_before_success(&self, progress: Progress) -> bool {
        let (ended_at, mark) = (self.ended_at(), progress.mark);
        let succeeded_at = progress.plan.and_then(|it| it.succeeded_at).unwrap_or(0);
        let time = self.time.unwrap_or(ended_at);
        match self.failures {
            // The schedule notes this run's own success a moment after the result.
            0 => {
                let is_much_later = succeeded_at > ended_at.saturating_add(1_000);
                time < mark && mark <= succeeded_at && (ended_at < mark || is_much_later)
            }
            _ => time <= mark && ended_at < succeeded_at,
        }
    }
}

fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The job's description and result in the newest record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobState {
    /// The leader, unless that is this replica.
    pub other_leader: Option<String>,
    /// `None`: the leader is a service that uses the library.
    pub job: Option<JobDescription>,
    /// When the process that has described the job was started.
    pub started_at: Option<SystemTime>,
    /// The last stored result.
    pub result: Option<RunResult>,
    /// A scheduled run has succeeded since that result, and its own result was lost.
    pub has_later_success: bool,
    token: u64,
}

impl JobState {
    pub(super) fn new(record: &Record<ReplicaId>, me: Option<&ReplicaId>) -> Self {
        let (job, result) = record.job_fields();
        let other_leader = record.leader.as_ref().filter(|it| Some(*it) != me);
        let result: Option<RunResult> = result.and_then(|it| serde_json::from_str(it).ok());
        let fields = job.and_then(|it| serde_json::from_str::<serde_json::Value>(it).ok());
        let started_at = fields.and_then(|it| it.get(STARTED_AT)?.as_u64());
        let mut schedules = record.watermarks().filter(|it| !it.is_unknown_to_leader);
        Self {
            started_at: started_at.and_then(|it| UNIX_EPOCH.checked_add(Duration::from_millis(it))),
            has_later_success: (result.as_ref())
                .is_some_and(|result| schedules.any(|it| result.is_before_success(it.progress))),
            other_leader: other_leader.map(|it| it.id.to_string()),
            job: job.and_then(|it| serde_json::from_str(it).ok()),
            result,
            token: record.token,
        }
    }
}

/// The command's side. With a static peer list, there is no register, and nothing is stored.
#[derive(Debug)]
pub struct Journal {
    results: mpsc::Sender<(RunResult, bool)>,
    state: watch::Receiver<JobState>,
    /// The last result of this process, which the register may still lack, and the token of its run.
    own: RefCell<Option<(RunResult, u64)>>,
}

impl Journal {
    /// Makes this replica describe its job whenever it leads, and names the job in the log. Call it before the replica runs.
    pub fn new(replica: &mut Replica, job: &JobDescription) -> Self {
        let (sender, results) = mpsc::channel(MAX_PENDING);
        let (published, state) = watch::channel(JobState::default());
        replica.0.leadership = replica.0.leadership.named("program");
        let mut job = serde_json::json!(job);
        if let Some(fields) = job.as_object_mut() {
            fields.insert(STARTED_AT.to_owned(), millis(SystemTime::now()).into());
        }
        if let Some(backend) = replica.0.backend.as_register() {
            backend.node.get_mut().journal = Some(JournalLink {
                job: job.to_string(),
                results,
                published,
                rank: None,
            });
        }
        Self {
            results: sender,
            state,
            own: RefCell::new(None),
        }
    }

    /// Follows the record.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<JobState> {
        self.state.clone()
    }

    /// Stores the result of a run. `time` is that of a scheduled run. A success waits for the leader's next write.
    pub fn record(&self, token: Token, time: Option<SystemTime>, exit_code: u8) {
        let before = self.last().map_or(0, |it| it.failures);
        let now = millis(SystemTime::now());
        let result = RunResult {
            at: (now / 1_000).cast_signed(),
            at_millis: Some(now),
            time: time.map(millis),
            machine: String::new(), // only the node knows its final id
            exit_code,
            failures: match exit_code {
                0 => 0,
                _ => before.saturating_add(1),
            },
        };
        self.store(token, result, exit_code != 0);
    }

    /// Ends the series of failures, because the program keeps running. The last result remains visible.
    pub fn record_recovery(&self, token: Token) {
        if let Some(mut result) = self.last().filter(|it| it.failures > 0) {
            result.failures = 0;
            self.store(token, result, true);
        }
    }

    /// Waits briefly until the register has the last failure. A handover that follows would otherwise lose it.
    pub async fn flush(&self) {
        let Some((own, _)) = self.own.borrow().clone() else {
            return;
        };
        let is_own = |it: &RunResult| (it.at, it.failures) == (own.at, own.failures);
        let mut state = self.subscribe();
        let stored = state.wait_for(|it| it.result.as_ref().is_some_and(is_own));
        let _ = timeout(FLUSH_TIMEOUT, stored).await;
    }

    fn last(&self) -> Option<RunResult> {
        let state = self.state.borrow();
        let own = self.own.borrow().clone();
        let own = own.filter(|(_, token)| *token >= state.token);
        let stored = state.result.clone().filter(|_| !state.has_later_success);
        own.map(|(result, _)| result).or(stored)
    }

    fn store(&self, token: Token, result: RunResult, is_urgent: bool) {
        self.own.replace(Some((result.clone(), token.get())));
        let _ = self.results.try_send((result, is_urgent));
    }
}

/// The node's side.
pub(in crate::replica) struct JournalLink {
    job: String,
    results: mpsc::Receiver<(RunResult, bool)>,
    published: watch::Sender<JobState>,
    /// The rank of the record that was published last.
    rank: Option<Rank>,
}

impl JournalLink {
    /// Passes the job and its results to the election. Returns whether there was a result.
    pub(in crate::replica) fn feed(
        &mut self,
        election: &mut Election<ReplicaId>,
        me: &ReplicaId,
        cx: &mut Context<'_>,
    ) -> bool {
        // Each time, because a provisional election is replaced.
        election.describe_job(&self.job);
        let mut has_result = false;
        while let Poll::Ready(Some((mut result, is_urgent))) = self.results.poll_recv(cx) {
            if result.machine.is_empty() {
                result.machine = me.id.to_string();
            }
            let result = serde_json::to_string(&result).unwrap_or_default();
            election.set_job_result(result, is_urgent);
            has_result = true;
        }
        has_result
    }

    pub(in crate::replica) fn publish(&mut self, election: &Election<ReplicaId>, me: &ReplicaId) {
        if let Some(record) = election.followed_record()
            && self.rank.replace(record.rank()) != Some(record.rank())
        {
            self.published.send_replace(JobState::new(record, Some(me)));
        }
    }
}

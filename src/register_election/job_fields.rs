//! [`JobFields`]: what the leader runs, and how its last run ended. Only operators rely on these fields, and no rule of the election.
//!
//! ```text
//! "job": {..}, "result": {..}, "job_token": <the token of the record in which both were written>
//! ```
//!
//! A leader of an earlier release keeps all three fields while it runs something else, or runs the job with other results. It has a new
//! token, so the fields count only while `job_token` is the record's token.

use super::record::Record;
use crate::types::id::Id;

const JOB: &str = "job";
const RESULT: &str = "result";
const TOKEN: &str = "job_token";

/// The fields that this replica writes as the leader, each as JSON.
#[derive(Clone, Debug, Default)]
pub(super) struct JobFields {
    /// `None`: this replica does not describe its job, and leaves the fields alone.
    job: Option<String>,
    /// The last result of this leadership.
    result: Option<String>,
    is_urgent: bool,
}

impl JobFields {
    #[cfg(feature = "cli")]
    pub(super) fn describe(&mut self, job: &str) {
        self.job.get_or_insert_with(|| job.to_owned());
    }

    #[cfg(feature = "cli")]
    pub(super) fn set_result(&mut self, result: String, is_urgent: bool) {
        self.result = Some(result);
        self.is_urgent |= is_urgent;
    }

    /// Whether the result is worth a write of its own. Otherwise the next write takes it along.
    pub(super) fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// Adds the fields to `next`, which replaces `known`.
    pub(super) fn write<I: Id>(&mut self, known: &Record<I>, next: &mut Record<I>, leads: bool) {
        self.is_urgent = false;
        // Other leaders may have stored newer results since this replica last led.
        self.result.take_if(|_| !leads);
        let Some(job) = &self.job else {
            return;
        };
        match self.result.as_deref().or(known.job_fields().1) {
            Some(result) => next.more.insert(RESULT.to_owned(), result.to_owned()),
            None => next.more.remove(RESULT),
        };
        next.more.insert(JOB.to_owned(), job.clone());
        next.more.insert(TOKEN.to_owned(), next.token.to_string());
    }
}

impl<I: Id> Record<I> {
    /// The job and its last result, unless they are left over from an earlier leader.
    pub(crate) fn job_fields(&self) -> (Option<&str>, Option<&str>) {
        let is_current = self.more.get(TOKEN).and_then(|it| it.parse().ok()) == Some(self.token);
        let field = |name| self.more.get(name).filter(|_| is_current).map(|it| &**it);
        (field(JOB), field(RESULT))
    }
}

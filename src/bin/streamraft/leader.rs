//! Tells the operator what the leader runs under this job's name, because only the leader's program runs.

use std::cell::Cell;
use std::convert::Infallible;
use std::path::Path;

use streamraft::__cli::{JobDescription, JobState, Journal};

use crate::calendar::words;
use crate::plan::Plan;
use crate::settings::Settings;

/// Each heartbeat carries the description, so only the last characters of a longer text are stored.
const MAX_CHARS: usize = 200;

const ONCE: &str = "once";

/// The job of this replica, as the other replicas and `status` see it.
pub(crate) fn describe(plan: &Plan, settings: &Settings) -> JobDescription {
    let shorten = |text: &str| {
        let excess = text.chars().count().saturating_sub(MAX_CHARS);
        text.chars().skip(excess).collect()
    };
    // Links are not resolved, because /srv/current often leads to another release on each machine.
    let program = Path::new(plan.program());
    let is_path = plan.program().as_encoded_bytes().contains(&b'/');
    let absolute = std::path::absolute(program).ok().filter(|_| is_path);
    let pattern = plan.calendar.as_ref().map(|(calendar, _)| {
        let line = settings.raw("cron").unwrap_or_default().to_lowercase();
        let mut words = words(&line);
        words.retain(|it| !it.contains('='));
        shorten(&format!(
            "CRON_TZ={} {}",
            crate::zone::name(calendar),
            words.join(" ")
        ))
    });
    let mode = match (&pattern, plan.keeps) {
        (Some(_), _) => "cron",
        (None, true) => "keep",
        (None, false) => ONCE,
    };
    JobDescription {
        mode: mode.to_owned(),
        program: shorten(&absolute.as_deref().unwrap_or(program).to_string_lossy()),
        pattern,
    }
}

/// Logs once for each leader if it runs another job, and what a one-shot job waits for. `differs` says whether the last known leader's
/// job is another one.
pub(crate) async fn watch(
    journal: &Journal,
    own: &JobDescription,
    differs: &Cell<bool>,
) -> Infallible {
    let (mut states, mut last) = (journal.subscribe(), None);
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update();
        if let (Some(_), Some(job)) = (&state.other_leader, &state.job) {
            differs.set(job != own);
        }
        if let Some(leader) = &state.other_leader
            && last.replace(leader.clone()).as_ref() != Some(leader)
        {
            log(&state, own);
        }
    }
    std::future::pending().await
}

fn log(state: &JobState, own: &JobDescription) {
    let (obstacle, ours) = (obstacle(state), show(own));
    let limit = "The option --max-wait limits the wait";
    match (&state.job, own.mode == ONCE) {
        (Some(job), true) if job == own => {
            tracing::info!("{obstacle}: waiting for its exit code. {limit}");
        }
        (Some(job), true) if job.mode == ONCE => tracing::warn!(
            "{obstacle} under this name, so {ours} will not run: if these are two jobs, give each its own --name"
        ),
        (Some(_), true) => tracing::warn!(
            "{obstacle} under this name, and leads until it is stopped. This command waits until then, and may run its program as \
             late as the next deployment. {limit}. To run it now, stop that service on all machines, or use another --name if the \
             two may overlap"
        ),
        (None, true) => tracing::warn!(
            "{obstacle}: waiting until it completes a job or is stopped, which can take forever if it uses --keep or --cron. {limit}"
        ),
        (Some(job), false) if job != own => tracing::warn!(
            "{obstacle} under this name, so {ours} does not run while it leads: unless you are updating the job, give each job its \
             own --name"
        ),
        _ => {}
    }
}

/// Why this replica does not lead.
pub(crate) fn obstacle(state: &JobState) -> String {
    match (&state.other_leader, &state.job) {
        (Some(leader), Some(job)) => format!("the leader {leader:?} runs {}", show(job)),
        (Some(leader), None) => format!("the leader {leader:?} does not say what it runs"),
        (None, _) => {
            "no leader was elected in time, and `streamraft status` explains why".to_owned()
        }
    }
}

/// Says that an exit code is another machine's.
pub(crate) fn explain_exit_code(state: &JobState, code: u8) -> String {
    let result = state.result.as_ref().filter(|it| it.exit_code == code);
    let machine = result.map_or(String::new(), |it| format!(", {:?}", it.machine));
    format!(
        "exit code {code} is that of another machine{machine}, which has completed a job of this name"
    )
}

fn show(job: &JobDescription) -> String {
    let program = &job.program;
    match (&job.pattern, &*job.mode) {
        (Some(pattern), _) => format!("{program:?} with --cron {pattern:?}"),
        (None, "keep") => format!("{program:?} with --keep"),
        (None, _) => format!("{program:?}"),
    }
}

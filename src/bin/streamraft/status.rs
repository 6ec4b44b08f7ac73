//! `streamraft status`: reads the register, asks the replicas that it names, and explains the result.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use serde_json::json;
use streamraft::__cli::{self, Answers, Inspector, RunResult, ScheduleState, Snapshot, Value};
use streamraft::register_election::ReplicaId;
use tokio::time::timeout;

use crate::check::{REGISTER_WAIT, inspect};
use crate::health::{self, DEFAULT_OVERDUE_AFTER, Problem};
use crate::settings::{Settings, invalid};
use crate::{Failure, print};

const REPLICA_WAIT: Duration = Duration::from_secs(2);

/// How often the replicas are asked if the leader keeps changing meanwhile.
const ATTEMPTS: usize = 3;

/// The exit code of `--check-job` for a job that is failing, overdue or unknown.
const JOB_UNHEALTHY: u8 = 4;

enum State {
    Leading,
    StandbySilent,
    LeaderSilent(Duration),
    LeaderCannotWrite,
    CopiedRegister(Duration),
    ForeignHolder(String, Duration),
    Free,
    /// Free, after a one-shot job.
    Completed,
    NoValue(Duration),
    UnknownLeader(Duration),
    RegisterError(String),
    RegisterSilent(Duration),
}

impl State {
    /// The name for scripts, the exit code, and the explanation.
    #[rustfmt::skip]
    fn describe(&self) -> (&'static str, u8, String) {
        match self {
            Self::Leading => ("leading", 0, "The leader answers.".to_owned()),
            Self::StandbySilent => ("standby_silent", 1,
                "A standby does not answer. The leader needs answers from its standbys, and replaces a silent one by itself. If this \
                 lasts, check the network and the CPU load, and that the standby's port is reachable from here.".to_owned()),
            Self::LeaderSilent(lifetime) => ("leader_silent", 1, format!(
                "The leader does not answer, and may lead for {lifetime:?} after its last write. If it has died, a standby takes over \
                 at once, and any other replica after that time. If it runs, it is unreachable from here: open its port, set its \
                 --address, or give this command the replicas' --tls-dir.")),
            Self::LeaderCannotWrite => ("leader_cannot_write", 1,
                "The leader runs, but cannot write to the register, so its job stops when its lease ends. Its log names the cause, and \
                 so does `streamraft check` with its settings.".to_owned()),
            Self::CopiedRegister(lifetime) => ("copied_register", 1, format!(
                "The leader answers, but this register lacks its writes, so it is a copy of the leader's register. Replicas that use \
                 the copy elect their own leader after {lifetime:?}. If they should join this leader, correct their --register.")),
            Self::ForeignHolder(holder, duration) => ("foreign_holder", 1, format!(
                "{holder} holds the Lease, and is not a replica. Replicas wait until it releases the Lease or is silent for \
                 {duration:?}. Finish the migration, or choose another name for the Lease.")),
            Self::Free => ("free", 1,
                "Nobody leads, and any replica may lead at once. Start one. If replicas are running, at least one must have \
                 --can-lead true and be able to write to the register: see their logs.".to_owned()),
            Self::Completed => ("free", 1,
                "Nobody leads. The service's last one-shot job has completed, and a replica that starts now runs its job again.".to_owned()),
            Self::NoValue(lifetime) => ("no_value", 1, format!(
                "The register has no value for this service: it has never run, the name is wrong, or the value was deleted. A replica \
                 that finds no value waits for {lifetime:?}, because somebody may still lead.")),
            Self::UnknownLeader(lifetime) => ("unknown_leader", 1, format!(
                "The register was empty or was edited by hand, so somebody may still lead. Replicas wait for {lifetime:?} in all, which \
                 is normal at the first start. Deleting the value does not shorten the wait.")),
            Self::RegisterError(error) => ("register_error", 3, format!("The register cannot be read: {error}")),
            Self::RegisterSilent(wait) => ("register_silent", 3, format!(
                "The register has not answered within {wait:?}. Check its address, its load and the network to it.")),
        }
    }
}

struct Report {
    state: State,
    found: Option<(Box<Snapshot>, Answers)>,
}

pub(crate) async fn status(settings: &Settings) -> Result<u8, Failure> {
    let (wait, is_json) = (
        settings.get("wait", __cli::duration)?,
        settings.is_on("json")?,
    );
    let checks_job = settings.is_on("check-job")?;
    let overdue_after = settings.get("overdue-after", __cli::duration)?;
    let (inspector, name) = inspect(settings, wait.unwrap_or(REGISTER_WAIT)).await?;
    let report = examine(&inspector, wait).await?;
    if name.is_none() && matches!(report.state, State::NoValue(_)) {
        let problem =
            "it is not set: name the service, which by default is the file name of its program";
        return Err(invalid("name", problem).into());
    }
    let overdue_after = overdue_after.unwrap_or(DEFAULT_OVERDUE_AFTER);
    let problem = report.found.as_ref().and_then(|(snapshot, answers)| {
        let unknown = || health::unknown(snapshot).filter(|_| checks_job);
        health::problem(snapshot, answers, overdue_after).or_else(unknown)
    });
    let object = report.to_json(name.as_deref(), problem.as_ref());
    match is_json {
        true => print(format_args!("{object:#}")),
        false => print_table(&object),
    }
    Ok(match report.state {
        _ if checks_job && problem.is_some() => JOB_UNHEALTHY,
        State::Completed if checks_job => 0,
        state => state.describe().1,
    })
}

async fn examine(inspector: &Inspector, wait: Option<Duration>) -> Result<Report, Failure> {
    let read = async || {
        let wait = wait.unwrap_or(REGISTER_WAIT);
        Err(match timeout(wait, inspector.read()).await {
            Ok(Ok(Value::Record(snapshot))) => return Ok(snapshot),
            Ok(Ok(Value::Missing)) => State::NoValue(inspector.lifetime()),
            Ok(Ok(Value::Empty)) => State::Free,
            Ok(Ok(Value::Edited)) => State::UnknownLeader(inspector.lifetime()),
            Ok(Ok(Value::Held(holder, duration))) => State::ForeignHolder(holder, duration),
            Ok(Err(error)) => State::RegisterError(error.to_string()),
            Err(_) => State::RegisterSilent(wait),
        })
    };
    let (mut current, mut answers) = (read().await, Answers::default());
    for _ in 0..ATTEMPTS {
        let asked = current.as_ref().ok().map(|it| it.record.clone());
        let Some(asked) = asked.filter(|it| it.leader.is_some()) else {
            break;
        };
        answers = inspector.ask(&asked, wait.unwrap_or(REPLICA_WAIT)).await?;
        // A leader announces only records that it has written. So a read after its heartbeat is older only in a copy of its register.
        current = read().await;
        let replicas = current
            .iter()
            .map(|it| (&it.record.leader, &it.record.members));
        if replicas.eq([(&asked.leader, &asked.members)]) {
            break;
        }
    }
    let (state, found) = match current {
        Ok(snapshot) => (judge(&snapshot, &answers), Some((snapshot, answers))),
        Err(state) => (state, None),
    };
    Ok(Report { state, found })
}

fn judge(snapshot: &Snapshot, answers: &Answers) -> State {
    let record = &snapshot.record;
    let is_complete = snapshot.current_completion().is_some();
    let is_silent = |id| !answers.connected.contains(id);
    match (&record.leader, answers.heartbeat) {
        (None, _) if record.is_free && is_complete => State::Completed,
        (None, _) if record.is_free => State::Free,
        (None, _) => State::UnknownLeader(record.lifetime),
        (_, None) => State::LeaderSilent(record.lifetime),
        (_, Some(rank)) if rank > (record.token, record.number) => {
            State::CopiedRegister(record.lifetime)
        }
        _ if answers.cannot_write => State::LeaderCannotWrite,
        _ if record.members.iter().any(is_silent) => State::StandbySilent,
        _ => State::Leading,
    }
}

impl Report {
    /// Each key is always present, so that scripts need no special cases.
    fn to_json(&self, service: Option<&str>, problem: Option<&Problem>) -> serde_json::Value {
        let (state, _, mut explanation) = self.state.describe();
        if let Some((_, problem)) = problem {
            explanation = format!("{problem} {explanation}");
        }
        let mut object = json!({
            "service": service, "state": state, "explanation": explanation,
            "leader": null, "standbys": [], "token": null, "lifetime_seconds": null, "schedules": [], "completed": null,
            "workers": [], "job": null, "last_result": null, "older_result": null,
            "job_problem": problem.map(|(kind, explanation)| json!({ "kind": kind, "explanation": explanation })),
        });
        let Some((snapshot, answers)) = &self.found else {
            return object;
        };
        let record = &snapshot.record;
        let replica = |it: &ReplicaId, answers: bool| json!({ "id": it.id.as_str(), "address": &*it.address, "answers": answers });
        let leader = record.leader.as_ref();
        object["leader"] = leader
            .map(|it| replica(it, answers.heartbeat.is_some()))
            .into();
        let standbys = record.members.iter();
        object["standbys"] = standbys
            .map(|it| replica(it, answers.connected.contains(it)))
            .collect();
        let workers = answers.overview.iter().flat_map(|it| &it.workers);
        object["workers"] = workers
            .map(|(it, shares, fit)| json!({ "id": it.id.as_str(), "shares": shares, "fit": fit }))
            .collect();
        // As in STREAMRAFT_TOKEN. JavaScript would round a number of this size.
        object["token"] = format!("{:020}", record.token).into();
        object["lifetime_seconds"] = record.lifetime.as_secs().into();
        object["schedules"] = snapshot.schedules.iter().map(schedule_to_json).collect();
        let completed = snapshot.completed;
        object["completed"] = completed
            .map(|(at, code)| json!({ "at": text(at), "exit_code": code }))
            .into();
        object["job"] = (snapshot.job.job.as_ref())
            .map(|it| json!({ "mode": it.mode, "program": it.program, "pattern": it.pattern }))
            .into();
        let key = health::last_result(snapshot).map_or("older_result", |_| "last_result");
        object[key] = snapshot.job.result.as_ref().map(result_to_json).into();
        object
    }
}

fn result_to_json(it: &RunResult) -> serde_json::Value {
    let at = Timestamp::from_second(it.at).ok().map(|at| at.to_string());
    json!({ "at": at, "machine": it.machine, "exit_code": it.exit_code, "failures_in_a_row": it.failures })
}

fn schedule_to_json(it: &ScheduleState) -> serde_json::Value {
    let overdue_since = it.next_due.filter(|due| *due < SystemTime::now());
    json!({
        "name": it.name, "last_success": it.last_success.and_then(text), "watermark": text(it.watermark),
        "next_due": it.next_due.and_then(text), "overdue_since": overdue_since.and_then(text), "unfinished_attempts": it.attempts,
        "succeeded_since_watermark": it.last_success >= Some(it.watermark), "unknown_to_leader": it.is_unknown_to_leader,
    })
}

/// Points out problems that an operator could overlook in a schedule's times.
#[rustfmt::skip]
fn schedule_notes(it: &serde_json::Value, has_failed: bool) -> impl Iterator<Item = &'static str> {
    let is_overdue = it["overdue_since"].is_string();
    let is_retrying = has_failed && it["unfinished_attempts"] != 0;
    let has_succeeded = it["last_success"].is_string();
    let notes = [
        (it["unknown_to_leader"] == true, "The leader does not have this schedule, so nothing runs it."),
        (is_overdue && is_retrying, "The schedule stays overdue until a run succeeds, or a time has used up its attempts."),
        (is_overdue && !is_retrying, "The overdue run is still going, hangs, waits for a retry, or has no leader."),
        (!has_succeeded, "No run has succeeded yet: the schedule is new, or its runs have failed or were skipped."),
        (has_succeeded && it["succeeded_since_watermark"] == false,
            "The last handled time is later than the last success: its run has failed, was skipped, or is an at-most-once run whose \
             result is not stored yet."),
    ];
    notes.into_iter().filter_map(|(applies, note)| applies.then_some(note))
}

fn text(time: SystemTime) -> Option<String> {
    let time = Timestamp::try_from(time).ok()?;
    Some(time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
}

fn print_table(object: &serde_json::Value) {
    // Whoever can write the register chooses these texts, and must not control the terminal.
    let plain = |value: &serde_json::Value| match value.as_str() {
        Some(text) => text.replace(char::is_control, "?"),
        None => value.to_string(),
    };
    let rows = |label: &str, key: &str, show: &dyn Fn(&serde_json::Value) -> String| {
        let value = &object[key];
        let items = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        for item in items.iter().filter(|it| !it.is_null()) {
            print(format_args!("{label:<11}{}", show(item)));
        }
    };
    let replica = |it: &serde_json::Value| {
        let verdict = if it["answers"] == true {
            "answers"
        } else {
            "does not answer"
        };
        format!(
            "{} at {}, {verdict}",
            plain(&it["id"]),
            plain(&it["address"])
        )
    };
    rows("service", "service", &plain);
    rows("state", "state", &plain);
    rows("leader", "leader", &replica);
    rows("standby", "standbys", &replica);
    rows("worker", "workers", &|it| {
        let fit = if it["fit"] == true { "fit" } else { "unfit" };
        format!("{}, {fit}, shares: {}", plain(&it["id"]), it["shares"])
    });
    rows("token", "token", &plain);
    rows("lifetime", "lifetime_seconds", &|it| format!("{it}s"));
    rows("job", "job", &|it| match it["pattern"].is_string() {
        true => format!("{}, cron {}", plain(&it["program"]), plain(&it["pattern"])),
        false => format!("{}, {}", plain(&it["program"]), plain(&it["mode"])),
    });
    let result = |it: &serde_json::Value| {
        let [at, machine, code, failures] =
            ["at", "machine", "exit_code", "failures_in_a_row"].map(|key| plain(&it[key]));
        let sequel = match it["exit_code"] != 0 && it["failures_in_a_row"] == 0 {
            true => "and the program has recovered since".to_owned(),
            false => format!("failures in a row: {failures}"),
        };
        format!("ended {at} on {machine} with exit code {code}, {sequel}")
    };
    rows("last run", "last_result", &result);
    rows("older run", "older_result", &result);
    rows("schedule", "schedules", &|it| {
        let labels = [
            ("last_success", "last success ended"),
            ("watermark", "handled up to"),
            match it["overdue_since"].is_string() {
                true => ("overdue_since", "overdue since"),
                false => ("next_due", "next run"),
            },
            ("unfinished_attempts", "unfinished attempts"),
        ];
        let parts = labels.map(|(key, label)| match &it[key] {
            serde_json::Value::Null => format!("\n{:11}{label:<21}none", ""),
            value => format!("\n{:11}{label:<21}{}", "", plain(value)),
        });
        let has_failed = object["last_result"]["failures_in_a_row"].as_u64() > Some(0);
        let notes =
            Vec::from_iter(schedule_notes(it, has_failed).map(|note| format!("\n{:11}{note}", "")));
        plain(&it["name"]) + &parts.concat() + &notes.concat()
    });
    rows("completed", "completed", &|it| {
        format!("{} with exit code {}", plain(&it["at"]), it["exit_code"])
    });
    rows("problem", "job_problem", &|it| plain(&it["explanation"]));
    print(format_args!("\n{}", plain(&object["explanation"])));
}

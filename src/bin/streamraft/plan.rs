//! [`Plan`]: the settings of `run`, validated. `check` reads them in the same way, so that it refuses what `run` would refuse.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use streamraft::{__cli, Replica, ReplicaConfig, ReplicaError, Schedule};

use crate::calendar::Calendar;
use crate::settings::{SCHEDULE, Settings, invalid, redacted};
use crate::{executable, job, options};

const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Without a limit, a nightly job that always fails would be retried all day.
const DEFAULT_ATTEMPTS: u32 = 3;
const DEFAULT_BACKOFF: Duration = Duration::from_secs(10);
const DEFAULT_MAX_BACKOFF: Duration = Duration::from_secs(600);

pub(crate) struct Plan {
    /// The program and its arguments. Only `check` allows none.
    pub(crate) command: Vec<OsString>,
    /// With its next times.
    pub(crate) calendar: Option<(Calendar, String)>,
    pub(crate) keeps: bool,
    pub(crate) grace: Duration,
    pub(crate) signal: Option<i32>,
    pub(crate) forwards_hup: bool,
    pub(crate) allows_leftovers: bool,
    pub(crate) stops_before_expiry: bool,
    pub(crate) timeout: Option<Duration>,
    pub(crate) max_wait: Option<Duration>,
    pub(crate) max_attempts: Option<u32>,
    is_at_most_once: bool,
    backoff: Option<Duration>,
    max_backoff: Option<Duration>,
    move_after_failures: Option<u32>,
    skip_missed: Option<Duration>,
}

impl Plan {
    /// Reads each setting. [`check_mode`](Self::check_mode) tests whether they fit together.
    pub(crate) fn new(settings: &Settings) -> Result<Self, ReplicaError> {
        let command = settings.arguments.get_many::<OsString>("program");
        let command: Vec<OsString> = command.into_iter().flatten().cloned().collect();
        check_separator(&command)?;
        Ok(Self {
            command,
            calendar: settings.calendar()?,
            keeps: settings.is_on("keep")?,
            grace: (settings.get("grace", __cli::duration)?).unwrap_or(DEFAULT_GRACE),
            signal: settings.get("signal", job::parse_signal)?,
            forwards_hup: settings.is_on("forward-hup")?,
            allows_leftovers: settings.is_on("allow-leftovers")?,
            stops_before_expiry: settings.is_on("stop-before-expiry")?,
            timeout: settings.get("timeout", positive_duration)?,
            max_wait: settings.get("max-wait", wait_limit)?,
            max_attempts: settings.get("max-attempts", positive_number)?,
            is_at_most_once: settings.is_on("at-most-once")?,
            backoff: settings.get("backoff", __cli::duration)?,
            max_backoff: settings.get("max-backoff", __cli::duration)?,
            move_after_failures: settings.get("move-after-failures", positive_number)?,
            skip_missed: settings.get("skip-missed", __cli::duration)?,
        })
    }

    /// Refuses settings that contradict each other, or that this mode would ignore.
    pub(crate) fn check_mode(&self, settings: &Settings) -> Result<(), ReplicaError> {
        let has_calendar = self.calendar.is_some();
        if has_calendar && self.keeps {
            return Err(invalid("keep", "--cron is set, too: choose one of the two"));
        }
        if self.max_wait.is_some() && (has_calendar || self.keeps) {
            let problem = "with --keep or --cron, a replica waits as a standby for as long as it runs: remove this";
            return Err(invalid("max-wait", problem));
        }
        let for_cron = options::RUNS.iter().map(|&(name, value, _)| (name, value));
        for (name, value) in for_cron.chain([("zone", "ZONE")]).filter(|_| !has_calendar) {
            let is_set = match value {
                "" => settings.is_on(name)?,
                _ => settings.get(name, |_| Ok(()))?.is_some(),
            };
            if is_set {
                return Err(invalid(name, "it needs --cron: add that, or remove this"));
            }
        }
        if self.is_at_most_once && self.max_attempts > Some(1) {
            let problem = "--at-most-once allows only one attempt: remove one of the two";
            return Err(invalid("max-attempts", problem));
        }
        Ok(())
    }

    pub(crate) fn program(&self) -> &OsStr {
        self.command.first().map_or(OsStr::new(""), |it| it)
    }

    /// Fails if the program cannot be started, with the exit code of a shell and the reason.
    pub(crate) fn find_program(&self) -> Result<(), (u8, String)> {
        executable::find(self.program()).map_err(|(code, problem)| {
            let program = self.program().to_string_lossy();
            let (shown, problem) = match (code, &*program) {
                (127, it) if it.contains("://") => {
                    (redacted(it), "write --register before an address")
                }
                (127, it) if it.contains('=') => (redacted(it), "write `env` before a variable"),
                (127, it) => (redacted(it), problem),
                (_, it) => (it.to_owned(), problem),
            };
            (code, format!("cannot start {shown:?}: {problem}"))
        })
    }

    pub(crate) fn service_name(&self, settings: &Settings) -> Result<String, ReplicaError> {
        let (program, has_arguments) = (self.program(), self.command.len() > 1);
        if let Some(name) = settings.name()? {
            return Ok(name);
        }
        // A word that is no program may be a misplaced secret, and the name appears in the log.
        let shown = OsString::from(redacted(&program.to_string_lossy()));
        let program = self.find_program().map_or(&*shown, |()| program);
        // `dump.sh db1` and `dump.sh db2` are two jobs. Under one name, only one would run, and both would report its success.
        let Some(name) =
            job::file_name(program).filter(|name| !has_arguments && !job::is_launcher(name))
        else {
            let problem = format!(
                "it is not set, and all jobs that start with {program:?} would share one leader: name this job"
            );
            return Err(invalid("name", problem));
        };
        tracing::info!(
            "the service is named {name:?}: if another job runs this program, set --name"
        );
        Ok(name)
    }

    /// The settings of a replica of this service. A default name is that of a file, so it is no slip, whatever its characters are.
    pub(crate) fn config(settings: &Settings, name: &str) -> Result<ReplicaConfig, ReplicaError> {
        let config = settings.config(name)?;
        Ok(match settings.name()? {
            Some(_) => config,
            None => __cli::trust_name(config),
        })
    }

    pub(crate) fn schedule(
        &self,
        replica: &mut Replica,
        calendar: Calendar,
    ) -> Result<Schedule, ReplicaError> {
        let mut schedule = replica.schedule(SCHEDULE, move |after| calendar.next(after))?;
        if self.is_at_most_once {
            schedule = schedule.at_most_once();
        }
        let first = self.backoff.unwrap_or(DEFAULT_BACKOFF);
        let max = self.max_backoff.unwrap_or(DEFAULT_MAX_BACKOFF.max(first));
        schedule = schedule.max_attempts(self.max_attempts.unwrap_or(DEFAULT_ATTEMPTS));
        schedule = schedule.backoff(first.min(max), max);
        if let Some(failures) = self.move_after_failures {
            schedule = schedule.move_after_failures(failures);
        }
        if let Some(delay) = self.skip_missed {
            schedule = schedule.skip_missed(delay);
        }
        Ok(schedule)
    }
}

/// Refuses a command line in which a word for `streamraft` has become part of the program's command.
fn check_separator(command: &[OsString]) -> Result<(), ReplicaError> {
    // The command is always the end of the line, so this is the word before it.
    let before = std::env::args_os().nth_back(command.len());
    let before = before.unwrap_or_default().to_string_lossy().into_owned();
    let words = Vec::from_iter(command.iter().map(|it| it.to_string_lossy()));
    let Some((first, rest)) = words.split_first().filter(|_| before != "--") else {
        return Ok(());
    };
    let first = &redacted(first);
    let problem = if options::is_switch(&before) && __cli::flag(first).is_ok() {
        format!("{first:?} would be the program: write {before} alone, or {before}={first}")
    } else if rest.iter().any(|it| it == "--") {
        format!("{first:?} stands before `--`, but is no option")
    } else if let Some(option) = rest.iter().find(|it| options::is_option_of_run(it)) {
        let option = redacted(option);
        format!("{option:?} stands after the program, so it would go to {first:?}")
    } else {
        return Ok(());
    };
    Err(ReplicaError::Setting {
        name: "the command line".to_owned(),
        problem: format!("{problem}. The form is `streamraft run OPTIONS -- PROGRAM ARGUMENTS`"),
    })
}

fn positive_number(text: &str) -> Result<u32, String> {
    let number = text.parse().ok().filter(|it| *it > 0);
    number.ok_or_else(|| format!("{text:?}: it must be a whole number, at least 1"))
}

/// In other tools, 0 means "no limit". Here it would stop every run at once.
fn positive_duration(text: &str) -> Result<Duration, String> {
    let duration = Some(__cli::duration(text)?).filter(|it| !it.is_zero());
    duration.ok_or_else(|| format!("{text}: it must be above 0: remove the setting for no limit"))
}

/// `flock -w 0` tries once. An election always takes a moment, so here the program would never run.
fn wait_limit(text: &str) -> Result<Duration, String> {
    let duration = Some(__cli::duration(text)?).filter(|it| !it.is_zero());
    duration.ok_or_else(|| format!("{text}: it must leave time for an election: write 5s or more"))
}

//! [`Settings`]: the value of each setting, from its option or else from its `STREAMRAFT_*` environment variable.

use std::env;
use std::time::SystemTime;

use clap::ArgMatches;
use streamraft::{__cli, ReplicaConfig, ReplicaError};

use crate::calendar::{Calendar, parse_zone};
use crate::options;

pub(crate) const PREFIX: &str = "STREAMRAFT";

/// The library's variable for `--name`.
const CLUSTER: &str = "STREAMRAFT_CLUSTER";

/// The name of the schedule of `--cron` in the register.
pub(crate) const SCHEDULE: &str = "cron";

pub(crate) struct Settings {
    pub(crate) arguments: ArgMatches,
}

impl Settings {
    pub(crate) const fn new(arguments: ArgMatches) -> Self {
        Self { arguments }
    }

    pub(crate) fn option(&self, name: &str) -> Option<String> {
        self.arguments.try_get_one(name).ok().flatten().cloned()
    }

    pub(crate) fn raw(&self, name: &str) -> Option<String> {
        self.option(name).or_else(|| read(&variable(name)))
    }

    /// The parsed value of a setting. An empty variable counts as unset.
    pub(crate) fn get<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ReplicaError> {
        let value = self.raw(name).filter(|it| !__cli::tidy(it).is_empty());
        let parsed = value.map(|value| parse(__cli::tidy(&value))).transpose();
        parsed.map_err(|problem| invalid(name, problem))
    }

    pub(crate) fn is_set(&self, name: &str) -> bool {
        (self.raw(name)).is_some_and(|it| !__cli::tidy(&it).is_empty())
    }

    pub(crate) fn is_on(&self, name: &str) -> Result<bool, ReplicaError> {
        Ok(self.get(name, __cli::flag)?.unwrap_or(false))
    }

    /// The name of the service. An empty one usually comes from an unset shell variable, and would make unrelated jobs share a leader.
    pub(crate) fn name(&self) -> Result<Option<String>, ReplicaError> {
        let tidy = |name: String| __cli::tidy(&name).to_owned();
        let cluster = read(CLUSTER).filter(|_| self.option("name").is_none());
        match (self.raw("name").map(tidy), cluster.map(tidy)) {
            (Some(name), Some(cluster)) if name != cluster => {
                let problem = format!("{name:?} differs from {CLUSTER}={cluster:?}: remove one");
                Err(invalid("name", problem))
            }
            (Some(name), _) if name.is_empty() => Err(invalid("name", "it is empty: name the job")),
            (None, Some(name)) if name.is_empty() => {
                Err(invalid("cluster", "it is empty: name the job"))
            }
            (name, cluster) => Ok(name.or(cluster)),
        }
    }

    /// The settings of a replica of this service.
    pub(crate) fn config(&self, service: &str) -> Result<ReplicaConfig, ReplicaError> {
        // In a directory or a bucket, the name becomes a path.
        let mut parts = __cli::tidy(service).split(['/', '\\']);
        if parts.any(|part| matches!(part, "" | "." | "..")) {
            let problem = format!(
                "{:?} could lead out of the register's directory: choose a plain name, such as backup-db1",
                redacted(service)
            );
            return Err(invalid("name", problem));
        }
        if !["register", "register-file", "peers"]
            .map(|name| self.is_set(name))
            .contains(&true)
        {
            let problem = "it is not set: give all machines the same address, such as postgres://user@host/database, \
                s3://bucket or, to try it out, file:/tmp";
            return Err(invalid("register", problem));
        }
        ReplicaConfig::from_variables(PREFIX, |variable| match option(variable) {
            _ if variable == CLUSTER => Some(service.to_owned()),
            Some(name) => self.raw(&name),
            None => read(variable),
        })
    }

    /// The calendar of `--cron` and `--zone`, and its next times.
    pub(crate) fn calendar(&self) -> Result<Option<(Calendar, String)>, ReplicaError> {
        // An empty pattern is an error, because the program would otherwise run at once.
        let Some(line) = self.raw("cron") else {
            return Ok(None);
        };
        let calendar = Calendar::parse(&line, self.get("zone", parse_zone)?);
        let calendar = calendar.map_err(|problem| invalid("cron", problem))?;
        let never = || invalid("cron", format!("{line:?}: no future date matches it"));
        let preview = calendar.preview(SystemTime::now()).ok_or_else(never)?;
        Ok(Some((calendar, preview)))
    }

    /// The name of a variable in an error, as the option if the user has typed that, and in both forms if neither is set.
    pub(crate) fn as_typed(&self, variable: &str) -> String {
        // The library knows the name only as its cluster.
        if variable == CLUSTER && self.raw("name").is_some() {
            return self.as_typed(&self::variable("name"));
        }
        match option(variable) {
            Some(name) if self.option(&name).is_some() => format!("--{name}"),
            Some(name) if read(variable).is_none() => format!("--{name} or {variable}"),
            _ => variable.to_owned(),
        }
    }
}

pub(crate) fn invalid(option: &str, problem: impl Into<String>) -> ReplicaError {
    let (name, problem) = (variable(option), problem.into());
    ReplicaError::Setting { name, problem }
}

pub(crate) fn variable(option: &str) -> String {
    format!("{PREFIX}_{}", option.to_uppercase().replace('-', "_"))
}

fn option(variable: &str) -> Option<String> {
    let field = variable.strip_prefix(PREFIX)?.strip_prefix('_')?;
    Some(field.to_lowercase().replace('_', "-"))
}

pub(crate) fn read(variable: &str) -> Option<String> {
    env::var_os(variable).map(|value| value.to_string_lossy().into_owned())
}

/// The variables that the program must not inherit. With `STREAMRAFT_CRON`, a nested `streamraft run` would never exit.
///
/// Those that describe the register remain, so that a nested command finds it.
#[cfg(target_os = "linux")]
pub(crate) fn job_variables() -> impl Iterator<Item = String> {
    let inherited = ["register", "register-file", "lifetime", "tls-dir"];
    let names = options::names().chain(["cluster"]);
    names
        .filter(move |it| !inherited.contains(it))
        .map(variable)
}

/// Refuses a variable that is no setting. With `STREAMRAFT_CORN` or `STREAMRAFT_SCHEDULE`, a nightly job would run at once.
pub(crate) fn check_environment() -> Result<(), ReplicaError> {
    let letters = |name: &str| name.to_uppercase().replace(['_', '-', ' '], "");
    // A program that runs under this command has the last two, and may call it again.
    let known = options::names().chain(["cluster", "token", "time"]);
    let known: Vec<String> = known.map(variable).collect();
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if known.iter().any(|it| *it == name) {
            continue;
        }
        let is_meant = |right: &&String| {
            let allowed = if right.len() < PREFIX.len() + 8 { 1 } else { 2 };
            strsim::osa_distance(&letters(&name), &letters(right)) <= allowed
        };
        let problem = match known.iter().find(is_meant) {
            Some(right) => format!("did you mean {right}?"),
            None if !name.starts_with(PREFIX) => continue,
            None if is_from_platform(&name) => {
                tracing::warn!("the environment variable {name:?} is ignored");
                continue;
            }
            None if name.contains("ZONE") || name.ends_with("_TZ") => {
                format!("did you mean {PREFIX}_ZONE?")
            }
            None if name.contains("SCHEDULE") || name.contains("CRON") => {
                format!("did you mean {PREFIX}_CRON?")
            }
            None => "remove it, or see `streamraft run --help`".to_owned(),
        };
        return Err(ReplicaError::Setting {
            name: name.into_owned(),
            problem: format!("there is no such setting: {problem}"),
        });
    }
    Ok(())
}

/// Kubernetes sets variables for each Service whose name begins with `streamraft`, and images often name the installed version.
fn is_from_platform(name: &str) -> bool {
    name.contains("_PORT") || name.ends_with("_SERVICE_HOST") || name.ends_with("_VERSION")
}

/// A misplaced word of the command line, for an error. An address, an assignment or a quoted command can hold a password, so only its
/// beginning is shown.
pub(crate) fn redacted(word: &str) -> String {
    let is_separator = |c: char| matches!(c, ':' | '=') || c.is_whitespace();
    match word.split_inclusive(is_separator).next() {
        Some(start) if start.len() < word.len() => format!("{start}..."),
        _ => word.to_owned(),
    }
}

//! `streamraft check` and `streamraft init`.

use std::time::Duration;

use streamraft::__cli::{Inspector, Value};
use streamraft::{Replica, ReplicaError};
use tokio::time::timeout;
use tracing::subscriber::{NoSubscriber, with_default};

use crate::settings::{Settings, invalid, variable};
use crate::{Failure, print};

const HAS_FAILED: u8 = 1;

/// Replicas cannot elect a leader through a register that is slower than this.
pub(crate) const REGISTER_WAIT: Duration = Duration::from_secs(8);

/// The name for a place that no service uses.
const NO_NAME: &str = "streamraft-check";

/// An inspector, and the name of its service. Without `--name`, the address may still lead to a record, which names its service.
pub(crate) async fn inspect(
    settings: &Settings,
    wait: Duration,
) -> Result<(Inspector, Option<String>), ReplicaError> {
    let open = |name: Option<&str>| Inspector::new(&settings.config(name.unwrap_or(NO_NAME))?);
    let name = match settings.name()? {
        Some(name) => Some(name),
        None => timeout(wait, open(None)?.stored_name())
            .await
            .unwrap_or(None),
    };
    Ok((open(name.as_deref())?, name))
}

fn report(verdict: &str, test: &str, text: &str) {
    print(format!("{verdict:<8}{test}: {text}"));
}

pub(crate) async fn check(settings: &Settings) -> Result<u8, Failure> {
    let calendar = settings.calendar()?;
    #[cfg(target_os = "linux")]
    let Some((inspector, name)) = check_run(settings).await? else {
        return Ok(HAS_FAILED);
    };
    #[cfg(not(target_os = "linux"))]
    let (inspector, name) = inspect(settings, REGISTER_WAIT).await?;
    check_replica(settings, name.as_deref())?;
    if let Some((calendar, preview)) = calendar {
        report("ok", "schedule", &preview);
        for warning in crate::zone::warnings(&calendar) {
            report("warning", "time zone", &warning);
        }
    }
    let servers = inspector.servers();
    let servers = servers.as_deref().unwrap_or("this machine");
    report("ok", "address", &format!("valid, and points to {servers}"));
    // The register may refuse a new service, although it works for an existing one.
    let advice = match name {
        None => ". Add --name to test an existing service",
        Some(_) => "",
    };
    let found = match inspector.read().await {
        Ok(Value::Missing) if name.is_none() => {
            "allowed; add --name to test one service".to_owned()
        }
        Ok(Value::Missing) => format!(
            "there is no value yet, so the first start can take {:?}; `streamraft init` or --new-cluster avoids that",
            inspector.lifetime()
        ),
        Ok(Value::Empty) => "the value is empty, so the first replica leads at once".to_owned(),
        Ok(_) => "the service has a value, which `streamraft status` explains".to_owned(),
        Err(error) => {
            report("FAILED", "read", &format!("{error}{advice}"));
            return Ok(HAS_FAILED);
        }
    };
    report("ok", "read", &found);
    if name.is_some() {
        inspector.check_doubt().await?;
    }
    match inspector.test_writes().await {
        Ok((method, latency, warning)) => {
            report("ok", "conditional writes", &format!("tested {method}"));
            warning.inspect(|warning| report("warning", "rights", warning));
            let (verdict, text) = judge_latency(&inspector, latency);
            report(verdict, "latency", &text);
            for (test, finding) in inspector.survey().await {
                match finding {
                    Ok(text) => report("ok", test, &text),
                    Err(text) => report("warning", test, &text),
                }
            }
            Ok(0)
        }
        Err(error) => {
            report("FAILED", "conditional writes", &format!("{error}{advice}"));
            Ok(HAS_FAILED)
        }
    }
}

/// Tests the settings of `run`, and its program if there is one. Returns what [`inspect`] does, or `None` if a test has failed.
#[cfg(target_os = "linux")]
async fn check_run(settings: &Settings) -> Result<Option<(Inspector, Option<String>)>, Failure> {
    let plan = crate::plan::Plan::new(settings)?;
    let mode = plan.check_mode(settings);
    if plan.command.is_empty() {
        // This is not the whole command line of `run`, which may add the missing option.
        warn_of_refusal(settings, mode);
        return Ok(Some(inspect(settings, REGISTER_WAIT).await?));
    }
    mode?;
    let (name, program) = (plan.service_name(settings)?, plan.program());
    let inspector = Inspector::new(&crate::plan::Plan::config(settings, &name)?)?;
    let found = plan.find_program().map_err(|(_, problem)| problem);
    if let Err(problem) =
        found.and_then(|()| streamraft::Program::check().map_err(|it| it.to_string()))
    {
        report("FAILED", "program", &problem);
        return Ok(None);
    }
    report("ok", "program", &format!("this user can start {program:?}"));
    Ok(Some((inspector, Some(name))))
}

/// Builds a replica as `run` does. It is never polled, so it neither uses the register nor joins the election.
fn check_replica(settings: &Settings, name: Option<&str>) -> Result<(), ReplicaError> {
    let config = settings.config(name.unwrap_or(NO_NAME))?;
    // The warnings about the register's address have been logged already.
    let build = |config| with_default(NoSubscriber::new(), || Replica::new(config).map(drop));
    match build(config.clone().listen("127.0.0.1:0")) {
        // The files of the certificate may be named after the service.
        Err(ReplicaError::Setting { name: setting, .. })
            if name.is_none() && setting == variable("tls-dir") =>
        {
            report(
                "warning",
                "settings",
                "the certificates were not tested: add --name",
            );
            return Ok(());
        }
        built => built?,
    }
    // The port may belong to a replica on this machine, and the host to another machine.
    if settings.raw("listen").is_some() {
        warn_of_refusal(settings, build(config));
    }
    Ok(())
}

/// For an error that may not apply where and how `run` is started.
fn warn_of_refusal(settings: &Settings, result: Result<(), ReplicaError>) {
    if let Err(ReplicaError::Setting { name, problem }) = result {
        let name = settings.as_typed(&name);
        report(
            "warning",
            "settings",
            &format!("`run` would refuse {name}: {problem}"),
        );
    }
}

fn judge_latency(inspector: &Inspector, latency: Duration) -> (&'static str, String) {
    let took = format!("a write took {}ms", latency.as_millis().max(1));
    let current = inspector.promise();
    let remedy = match inspector.promise_for(latency) {
        Some(promise) if promise <= current => {
            return (
                "ok",
                format!("{took}, which suits a promise of {promise:?}"),
            );
        }
        Some(promise) => format!(
            "set the promise to {promise:?}, with `run --promise` or a variable such as ORDERS_PROMISE"
        ),
        None => "use a faster register".to_owned(),
    };
    let risk = format!("with a promise of {current:?}, the crash of a standby can restart the job");
    ("warning", format!("{took}, so {risk}: {remedy}"))
}

pub(crate) async fn init(settings: &Settings) -> Result<u8, Failure> {
    let name = settings.name()?;
    let name = name.ok_or_else(|| invalid("name", "it is not set: name the new service"))?;
    let inspector = Inspector::new(&settings.config(&name)?)?;
    if !settings.arguments.get_flag("confirm-stopped") {
        let problem = format!(
            "it is missing: an empty value lets a replica lead at once, even beside a leader whose value was deleted, so confirm \
             with this option that no replica of {name:?} is running"
        );
        let name = "--confirm-stopped".to_owned();
        return Err(ReplicaError::Setting { name, problem }.into());
    }
    inspector.check_doubt().await?;
    let problem = match inspector.init().await {
        Ok((is_new, Value::Empty)) => {
            let outcome = if is_new { "now has" } else { "already has" };
            print(format!(
                "{name:?} {outcome} an empty value, so its first replica leads at once"
            ));
            return Ok(0);
        }
        Ok((_, Value::Missing)) => {
            "the register has not stored the value: run `streamraft check`".into()
        }
        Ok((true, _)) => {
            format!("{name:?} got an empty value, which a running replica has replaced")
        }
        Ok(_) => format!(
            "{name:?} already has a value, which was left unchanged: see `streamraft status`"
        ),
        Err(error) => error.to_string(),
    };
    eprintln!("streamraft: {problem}");
    Ok(HAS_FAILED)
}

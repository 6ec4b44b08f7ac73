//! The `streamraft` command: runs a program on one of many machines, inspects the register that elects that machine, and operates a
//! replicated state.

mod calendar;
mod check;
mod cluster;
#[cfg(target_os = "linux")]
mod executable;
mod health;
#[cfg(target_os = "linux")]
mod job;
#[cfg(target_os = "linux")]
mod leader;
mod log;
mod members;
mod operate;
mod options;
#[cfg(target_os = "linux")]
mod plan;
#[cfg(target_os = "linux")]
mod run;
mod settings;
#[cfg(target_os = "linux")]
mod signals;
mod status;
mod zone;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::OnceLock;

use settings::Settings;
use streamraft::ReplicaError;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The exit codes of the command itself.
const WRONG_SETTING: u8 = 2;
const FAILED: u8 = 125;

#[tokio::main(flavor = "current_thread")]
async fn execute(command: &str, settings: &Settings) -> Result<u8, Failure> {
    settings::check_environment()?;
    match command {
        "status" if cluster::is_meant(settings) => members::status(settings).await,
        "backup" => operate::backup(settings).await,
        "add" | "remove" => operate::change_members(command, settings).await,
        "transfer" => operate::transfer(settings).await,
        "status" => status::status(settings).await,
        "check" => check::check(settings).await,
        "init" => check::init(settings).await,
        #[cfg(target_os = "linux")]
        _ => run::run(settings).await,
        #[cfg(not(target_os = "linux"))]
        _ => Err("guarding a program needs Linux".into()),
    }
}

/// Why standard output lacks a line, if it does.
static LOST_OUTPUT: OnceLock<io::Error> = OnceLock::new();

/// Prints a line. Unlike `println!`, this does not panic if the reader has gone, as in `streamraft status | head -n 1`.
fn print(line: impl std::fmt::Display) {
    if let Err(error) = writeln!(io::stdout(), "{line}") {
        LOST_OUTPUT.get_or_init(|| error);
    }
}

/// A script must not take partial output for a success. Like other programs, this one is silent about a reader that has gone.
fn check_output(code: u8) -> Result<u8, Failure> {
    match LOST_OUTPUT.get().filter(|_| code == 0) {
        Some(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(FAILED),
        Some(error) => Err(format!("cannot write to standard output: {error}").into()),
        None => Ok(code),
    }
}

/// Exits as `clap` does, unless its error quotes a word that can hold a password.
fn report_usage(error: &clap::Error) {
    let original = error.to_string();
    let words = std::env::args_os().map(|it| it.to_string_lossy().into_owned());
    let text = words.fold(original.clone(), |text, word| {
        text.replace(&word, &settings::redacted(&word))
    });
    if text == original || !error.use_stderr() {
        error.exit();
    }
    let _ = write!(io::stderr(), "{text}");
}

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    job::init();
    let matches = options::command().try_get_matches();
    let matches = matches.inspect_err(report_usage);
    let Some((command, mut arguments)) = matches.ok().and_then(|mut it| it.remove_subcommand())
    else {
        return ExitCode::from(WRONG_SETTING);
    };
    // `members` only groups its own commands.
    let (command, arguments) = arguments
        .remove_subcommand()
        .unwrap_or((command, arguments));
    let settings = Settings::new(arguments);
    let flush = log::init(if command == "run" { "info" } else { "warn" });
    let result = execute(&command, &settings).and_then(check_output);
    drop(flush);
    ExitCode::from(result.unwrap_or_else(|error| {
        let (code, text) = match error.downcast_ref() {
            Some(ReplicaError::Setting { name, problem }) => {
                let name = settings.as_typed(name);
                (WRONG_SETTING, format!("{name}: {problem}"))
            }
            _ => (FAILED, error.to_string()),
        };
        let _ = writeln!(io::stderr(), "streamraft: {text}");
        code
    }))
}

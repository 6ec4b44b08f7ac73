//! Any value of the [family](crate::formats::values) reads back equal, as a command, an answer and a state, or is refused with an error.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use serde::{Deserialize, Serialize};
use streamraft::raft::{LogLimits, MemoryLog, Raft};
use streamraft::replicated::{Replicated, ReplicatedHandle, RequestError, StateMachine};
use streamraft::{Config, ReplicaConfig};
use support::seeds::seeds;

use crate::formats::values::Any;

/// A state can hold values that no command could carry, so `apply` generates them from their seed and position.
type Origin = (u64, usize);

fn value((seed, position): Origin) -> Any {
    Any::one(seed, position).1
}

#[derive(Default, Serialize, Deserialize)]
struct Holder(Option<(Origin, Any)>);

#[derive(Serialize, Deserialize)]
enum Command {
    Compare(Origin, Box<Any>),
    Answer(Origin),
    Hold(Origin),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Answer {
    IsEqual(bool),
    Value(Box<Any>),
}

impl StateMachine for Holder {
    type Command = Command;
    type Answer = Answer;

    fn apply(&mut self, command: Command, _: u32) -> Answer {
        match command {
            Command::Compare(origin, sent) => return Answer::IsEqual(*sent == value(origin)),
            Command::Answer(origin) => return Answer::Value(value(origin).into()),
            Command::Hold(origin) => self.0 = Some((origin, value(origin))),
        }
        Answer::IsEqual(true)
    }
}

/// Loads the backup of a [`Holder`], and fails if the value has changed.
#[derive(Default, Serialize, Deserialize)]
#[serde(try_from = "Holder")]
struct Verified(Option<(Origin, Any)>);

impl TryFrom<Holder> for Verified {
    type Error = &'static str;

    fn try_from(Holder(held): Holder) -> Result<Self, Self::Error> {
        match &held {
            Some((origin, held)) if *held != value(*origin) => Err("the value has changed"),
            _ => Ok(Self(held)),
        }
    }
}

impl StateMachine for Verified {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {}
}

fn start<T: StateMachine>() -> ReplicatedHandle<T> {
    let config = Config::new("a", ["a"]).unwrap();
    let mut raft = Raft::new(config, LogLimits::default(), MemoryLog::new()).unwrap();
    let (handle, applying) = raft.replicate::<T>();
    tokio::spawn(applying);
    tokio::spawn(raft.for_each(async |_| {}));
    handle.with_timeout(Duration::from_secs(3_600))
}

/// Whether the value was accepted, or the fault.
type Verdict = Result<bool, String>;

async fn as_command(origin: Origin) -> Verdict {
    let command = Command::Compare(origin, value(origin).into());
    match start::<Holder>().write(command).await {
        Ok(Answer::IsEqual(true)) => Ok(true),
        Ok(_) => Err("it changes silently".to_owned()),
        Err(RequestError::Invalid(_)) => Ok(false),
        Err(error) => Err(format!("the node fails: {error}")),
    }
}

async fn as_answer(origin: Origin) -> Verdict {
    match start::<Holder>().write(Command::Answer(origin)).await {
        Ok(answer) if answer == Answer::Value(value(origin).into()) => Ok(true),
        Ok(_) => Err("it changes silently".to_owned()),
        Err(RequestError::UnreadableAnswer(_)) => Ok(false),
        Err(error) => Err(format!("the node fails: {error}")),
    }
}

async fn as_state(origin: Origin, directory: &Path) -> Verdict {
    let (holder, file) = (start::<Holder>(), directory.join("backup"));
    let failed = |error| format!("the node fails: {error}");
    holder.write(Command::Hold(origin)).await.map_err(failed)?;
    // Virtual time would race ahead while another thread writes the file.
    tokio::time::resume();
    let backup = holder.backup(&file).await;
    holder.write(Command::Hold(origin)).await.map_err(failed)?;
    match backup.map_err(|error| error.to_string()) {
        Ok(()) => {}
        Err(error) if error.contains("the value at `") => return Ok(false),
        Err(error) => return Err(format!("the error has no path: {error}")),
    }
    let data = directory.join("data");
    std::fs::create_dir(&data).unwrap();
    let config = ReplicaConfig::new("c", ["a=127.0.0.1:0"], &data)
        .new_cluster("always")
        .id("a");
    let restored = Replicated::<Verified>::restore(config, &file).await;
    std::fs::remove_file(file).unwrap();
    std::fs::remove_dir_all(data).unwrap();
    restored.map_err(|error| format!("the backup is not restored: {error}"))?;
    Ok(true)
}

/// Checks a value of each type for each seed, and reports one fault of each kind.
fn for_all_values(few: u64, check: impl AsyncFn(Origin) -> Verdict) {
    let (mut faults, mut accepted, mut all) = (BTreeMap::new(), 0, 0);
    for seed in seeds(few) {
        for position in 0..Any::TYPES {
            // A runtime for each value ends its node, and contains its panic.
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().start_paused(true).build().unwrap();
            let run = AssertUnwindSafe(|| runtime.block_on(check((seed, position))));
            all += 1;
            match catch_unwind(run).unwrap_or_else(|_| Err("the caller panics".to_owned())) {
                Ok(is_accepted) => accepted += usize::from(is_accepted),
                Err(fault) => {
                    let kind = fault.split(':').next().unwrap().to_owned();
                    let name = Any::one(seed, position).0;
                    faults.entry((name, kind)).or_insert((seed, fault));
                }
            }
        }
    }
    let lines = faults
        .iter()
        .map(|((name, _), (seed, fault))| format!("STREAMRAFT_SEED={seed}, {name}: {fault}\n"));
    assert!(faults.is_empty(), "\n{}", lines.collect::<String>());
    assert!(accepted * 2 > all, "only {accepted} of {all} are accepted");
}

#[test]
fn a_command_is_applied_unchanged_or_refused() {
    for_all_values(8, as_command);
}

#[test]
fn an_answer_arrives_unchanged_or_is_unreadable() {
    for_all_values(8, as_answer);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_backup_restores_an_equal_state_or_fails_with_the_path_to_the_value() {
    let directory = support::folder::Folder::new();
    for_all_values(8, async |origin| as_state(origin, &directory).await);
}

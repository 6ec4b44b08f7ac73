//! [`Replicated::check`]: tests a user's state machine by applying the same commands to several copies.

use std::any::Any;
use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::stored::Stored;
use super::{Replicated, StateMachine, answer, document};
use crate::encoding::digest::digest;
use crate::encoding::document::difference::{self, Path, reordered};
use crate::runtime::blocking;
use crate::types::error::debug_as_display;

/// Two hash maps with two entries have the same order half of the time, so one comparison proves little.
const MAX_ROUNDS: usize = 40;

/// No further round begins after this many keys and values have been compared, so that a large test takes only one.
const MAX_VALUES: usize = 400_000;

/// A sequence that keeps its order through this many reloads is a list, and not a hash set.
const RELOADS: usize = 64;

const NOT_DETERMINISTIC: &str = "`apply` must not read the clock, a random number or a global variable, nor depend on the order of a \
                                 hash map or hash set";
const NOT_STORED: &str = "one of them was stored and reloaded, as in a restart, so look for a field that is lost on the way, such as an \
                          index under `#[serde(skip)]`";
const READS_CLOCK: &str = "one of them ran a second later, so `apply` must not read the clock: put the time into the command";
const BAD_COPY: &str = "an earlier `cheap_copy` differs from the state that it was taken from: it must copy all fields, and share no \
                        mutable data with the state";

impl<T: StateMachine> Replicated<T> {
    /// Tests that all nodes would apply `commands` alike, also after a restart, and returns the answers. It needs no runtime, disk or
    /// environment.
    ///
    /// ```
    /// # use streamraft::replicated::{Replicated, StateMachine};
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Counter(u64);
    /// # impl StateMachine for Counter {
    /// #     type Command = u64;
    /// #     type Answer = u64;
    /// #     fn apply(&mut self, amount: u64, _: u32) -> u64 { self.0 += amount; self.0 }
    /// # }
    /// assert_eq!(Replicated::<Counter>::check([4, 3]).unwrap(), [4, 7]);
    /// ```
    ///
    /// It applies the commands under the newest [rules](StateMachine::RULES) to two copies of the `Default` state, and stores and reloads
    /// one copy after each command. It also repeats the commands with other hash orders, and in the next second of the wall clock, and
    /// checks a [cheap copy](StateMachine::cheap_copy). So a call takes up to a second, plus time that grows with the number of commands
    /// multiplied by the size of the state.
    ///
    /// It finds only what the commands bring out. A lost index shows when a later command uses it, and a clock shows only if one second
    /// changes the result. Neither shows if it changes only the order of a list, because serde does not tell a list from a set.
    ///
    /// # Errors
    /// Names the first command that is refused or panics, whose answer cannot be delivered, or after which the copies differ or cannot be
    /// stored.
    pub fn check<C: IntoIterator<Item = T::Command>>(
        commands: C,
    ) -> Result<Vec<T::Answer>, impl Error + Send + Sync + 'static + use<T, C>> {
        Self::check_with_rules(T::RULES.max(1), commands)
    }

    /// Like [`check`](Self::check), but under an older version of the rules.
    ///
    /// # Errors
    /// Also fails if `rules` is not between 1 and [`StateMachine::RULES`].
    pub fn check_with_rules<C: IntoIterator<Item = T::Command>>(
        rules: u32,
        commands: C,
    ) -> Result<Vec<T::Answer>, impl Error + Send + Sync + 'static + use<T, C>> {
        let newest = T::RULES.max(1);
        if !(1..=newest).contains(&rules) {
            return Err(CheckError(format!(
                "rules {rules} do not exist: pass a version between 1 and `StateMachine::RULES`, which is {newest}"
            )));
        }
        let mut script = Script {
            rules,
            commands: Vec::new(),
            failure: None,
        };
        script.encode::<T>(commands);
        let answers = script.run::<T>();
        script.failure.map_or(Ok(answers), Err)
    }
}

struct CheckError(String);

impl fmt::Display for CheckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for CheckError {}

debug_as_display!(CheckError);

/// The commands before the earliest failure that is known. Each failure shortens the script, so later runs can only find earlier ones.
struct Script {
    rules: u32,
    commands: Vec<Vec<u8>>,
    failure: Option<CheckError>,
}

impl Script {
    fn encode<T: StateMachine>(&mut self, commands: impl IntoIterator<Item = T::Command>) {
        for (index, command) in commands.into_iter().enumerate() {
            match document::encode(&command) {
                Ok(command) => self.commands.push(command),
                Err(reason) => {
                    let message = format!("commands[{index}] cannot be stored: {reason}");
                    self.failure = Some(CheckError(message));
                    return;
                }
            }
        }
    }

    fn run<T: StateMachine>(&mut self) -> Vec<T::Answer> {
        if let Err(reason) = document::caught(check_default::<T>) {
            self.failure = Some(CheckError(format!("before the first command, {reason}")));
            return Vec::new();
        }

        let (mut state, mut digests, mut answers) = (T::default(), Vec::new(), Vec::new());
        self.for_each(|command, rules| {
            let answer = apply(&mut state, command, rules)?;
            digests.push((digest(&state), digest(&answer)));
            answers.push(answer);
            Ok(())
        });
        let first_run_ended = SystemTime::now();

        // Reloading also changes hash orders, so this comes first. Otherwise the error would blame a lost field.
        let mut comparison = Comparison::default();
        for _ in 0..MAX_ROUNDS {
            if comparison.values < MAX_VALUES {
                self.compare_twins::<T>(&mut comparison);
            }
        }

        wait_for_next_second(first_run_ended);
        let (mut late, mut digests) = (T::default(), digests.into_iter());
        self.for_each(|command, rules| {
            let answer = apply(&mut late, command, rules)?;
            if digests.next() != Some((digest(&late), digest(&answer))) {
                return Err(format!("two copies differ: {READS_CLOCK}"));
            }
            Ok(())
        });

        self.compare_with_reloaded::<T>();
        self.compare_with_cheap_copy::<T>();
        answers
    }

    /// Compares two copies with the same history.
    fn compare_twins<T: StateMachine>(&mut self, comparison: &mut Comparison) {
        let (mut left, mut right) = (T::default(), T::default());
        self.for_each(|command, rules| {
            let answers = (
                apply(&mut left, command, rules)?,
                apply(&mut right, command, rules)?,
            );
            let difference = match comparison.find(&left, &right, "state")? {
                None => comparison.find(&answers.0, &answers.1, "answer")?,
                found => found,
            };
            difference.map_or(Ok(()), |path| Err(differ(&path, NOT_DETERMINISTIC)))
        });
    }

    fn compare_with_reloaded<T: StateMachine>(&mut self) {
        let (mut running, mut restarted) = (T::default(), T::default());
        self.for_each(|command, rules| {
            let answers = (
                apply(&mut running, command, rules)?,
                apply(&mut restarted, command, rules)?,
            );
            restarted = reload(std::mem::take(&mut restarted))?;
            // A reload can reorder a set even if its hasher is not random, so the order of sequences does not count here.
            let difference = match find_difference(&running, &restarted, "state")? {
                None => find_difference(&answers.0, &answers.1, "answer")?,
                found => found,
            };
            difference.map_or(Ok(()), |path| Err(differ(&path, NOT_STORED)))
        });
    }

    /// A snapshot is encoded from a cheap copy while later commands run, so they must not reach that copy.
    fn compare_with_cheap_copy<T: StateMachine>(&mut self) {
        let mut state = T::default();
        self.for_each(|command, rules| {
            let copy = state.cheap_copy().map(|copy| (copy, digest(&state)));
            apply(&mut state, command, rules)?;
            match copy {
                Some((copy, before)) if digest(&copy) != before => Err(BAD_COPY.to_owned()),
                _ => Ok(()),
            }
        });
    }

    /// Calls `step` with each command, until it fails.
    fn for_each(&mut self, mut step: impl FnMut(&[u8], u32) -> Result<(), String>) {
        let mut commands = self.commands.iter().enumerate();
        let failure = commands.find_map(|(index, command)| {
            let reason = document::caught(|| step(command, self.rules)).err()?;
            let name = document::variant(command);
            let name = name.map(|name| format!(" ({name})")).unwrap_or_default();
            Some((index, format!("after commands[{index}]{name}, {reason}")))
        });
        if let Some((index, message)) = failure {
            self.commands.truncate(index);
            self.failure = Some(CheckError(message));
        }
    }
}

/// Compares values including the order of their lists, which a running cluster ignores.
#[derive(Default)]
struct Comparison {
    /// The hashes of the paths that are known to lead to hash sets.
    sets: BTreeSet<u64>,
    values: usize,
}

impl Comparison {
    fn find<V: Serialize + DeserializeOwned>(
        &mut self,
        left: &V,
        right: &V,
        name: &str,
    ) -> Result<Option<Path>, String> {
        if let Some(path) = find_difference(left, right, name)? {
            return Ok(Some(path));
        }
        let (left, right) = (stored_form(left, name)?, stored_form(right, name)?);
        self.values += document::count(&left);
        // Serde does not tell a list from a hash set, but only a list keeps its order when it is reloaded.
        for _ in 0..RELOADS {
            if reordered(&left, &right, name, &self.sets).is_empty() {
                return Ok(None);
            }
            let reloaded = document::from_bytes::<V>(&left);
            let reloaded = reloaded.map_err(|reason| unstorable(name, &reason))?;
            let sets = reordered(&left, &stored_form(&reloaded, name)?, name, &self.sets);
            self.sets.extend(sets.into_keys());
        }
        let lists = reordered(&left, &right, name, &self.sets);
        Ok(lists.into_values().next())
    }
}

fn check_default<T: StateMachine>() -> Result<(), String> {
    let state = reload(T::default())?;
    find_difference(&state, &T::default(), "state")?.map_or(Ok(()), |path| {
        Err(differ(&path, "`Default` must always return the same state"))
    })
}

/// Applies a command as a node does, and returns the answer as the caller receives it.
fn apply<T: StateMachine>(state: &mut T, command: &[u8], rules: u32) -> Result<T::Answer, String> {
    let command = document::decode(command).map_err(|reason| {
        format!("every node would stop, because the command cannot be decoded: {reason}")
    })?;
    let answer = catch_unwind(AssertUnwindSafe(|| state.apply(command, rules)))
        .map_err(|_| "every node would stop, because `apply` panicked")?;
    answer::decode(&answer::encode(&answer))
        .map_err(|reason| format!("the answer is unreadable: {reason}"))
}

/// Takes a snapshot and restores it, as a node does that restarts.
fn reload<T: StateMachine>(state: T) -> Result<T, String> {
    let stored = Stored::new(Box::new(state));
    let restored = Stored::decode(
        stored.state.state_type(),
        &stored.encode()?,
        stored.position,
    )?;
    let restored = <Box<dyn Any>>::downcast(restored.state);
    Ok(*restored.map_err(|_| "the state has come back as another type")?)
}

/// Returns where two values differ, regardless of the order of their sequences.
fn find_difference<V: Serialize>(left: &V, right: &V, name: &str) -> Result<Option<Path>, String> {
    if digest(left) == digest(right) {
        return Ok(None);
    }
    let (left, right) = (stored_form(left, name)?, stored_form(right, name)?);
    Ok(Some(difference::locate(&left, &right, name)))
}

fn stored_form<V: Serialize>(value: &V, name: &str) -> Result<Vec<u8>, String> {
    document::to_bytes(value).map_err(|reason| unstorable(name, &reason))
}

fn unstorable(name: &str, reason: &str) -> String {
    format!("the {name} cannot be stored: {reason}")
}

fn differ(path: &Path, hint: &str) -> String {
    format!("two copies differ at `{path}`: {hint}")
}

/// Most timestamps count whole seconds, so a repeat within the same second would not notice them.
fn wait_for_next_second(time: SystemTime) {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH);
    let fraction = since_epoch.unwrap_or_default().subsec_nanos();
    // The margin covers a sleep that is timed by another clock, and a coarse clock in the user's code.
    let wait = Duration::from_millis(1_020) - Duration::from_nanos(fraction.into());
    blocking::pause(wait.saturating_sub(time.elapsed().unwrap_or_default()));
}

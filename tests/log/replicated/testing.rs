//! The tools with which users test their own state machines and request handlers.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use streamraft::replicated::{Replicated, ReplicatedHandle, RequestError, StateMachine};

/// Correct, except for the commands that say otherwise.
#[derive(Default, Serialize, Deserialize)]
struct Directory {
    users: HashMap<String, HashSet<String>>,
    by_position: BTreeMap<(u8, u8), Vec<HashSet<u8>>>,
    #[serde(skip)]
    emails: HashSet<String>,
    registered: Vec<String>,
    changed_at: u64,
    queue: Vec<String>,
    note: Option<Value>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Grant(String, String),
    Roles(String),
    RegisterWithLostIndex(String),
    StampSeconds,
    StampNanoseconds,
    EvictAny,
    QueueInHashOrder,
    ListInHashOrder,
    StoreNull,
    AnswerNull,
    Note(Option<Value>),
    Rules,
    Panic,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Answer {
    Done,
    Roles(HashSet<String>),
    Users(Vec<String>),
    Note(Option<Value>),
    Rules(u32),
}

impl StateMachine for Directory {
    type Command = Command;
    type Answer = Answer;
    const RULES: u32 = 3;

    fn apply(&mut self, command: Command, rules: u32) -> Answer {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        match command {
            Command::Grant(user, role) => {
                self.users.entry(user).or_default().insert(role);
                let sets = self.by_position.entry((1, 2)).or_default();
                sets.push(HashSet::from([1, 2]));
            }
            Command::Roles(user) => return Answer::Roles(self.users[&user].clone()),
            Command::RegisterWithLostIndex(email) => {
                if self.emails.insert(email.clone()) {
                    self.registered.push(email);
                }
            }
            Command::StampSeconds => self.changed_at = now.as_secs(),
            Command::StampNanoseconds => self.changed_at = now.as_nanos() as u64,
            Command::EvictAny => {
                let user = self.users.keys().next().cloned().unwrap();
                self.users.remove(&user);
            }
            Command::QueueInHashOrder => self.queue = self.users.keys().cloned().collect(),
            Command::ListInHashOrder => return Answer::Users(self.users.keys().cloned().collect()),
            Command::StoreNull => self.note = Some(Value::Null),
            Command::AnswerNull => return Answer::Note(Some(Value::Null)),
            Command::Note(note) => self.note = note,
            Command::Rules => return Answer::Rules(rules),
            Command::Panic => panic!("on purpose"),
        }
        Answer::Done
    }
}

fn grant(user: &str, role: &str) -> Command {
    Command::Grant(user.into(), role.into())
}

/// Returns the error for commands that follow three correct ones, which leave two users.
fn failure(commands: impl IntoIterator<Item = Command>) -> String {
    let correct = [
        grant("ann", "read"),
        grant("ann", "write"),
        grant("bob", "read"),
    ];
    let commands = correct.into_iter().chain(commands);
    Replicated::<Directory>::check(commands)
        .unwrap_err()
        .to_string()
}

#[track_caller]
fn assert_says(error: &str, parts: &[&str]) {
    for part in parts {
        assert!(error.contains(part), "no {part:?} in: {error}");
    }
}

#[test]
fn hash_maps_and_hash_sets_alone_raise_no_false_alarm() {
    let grants = (0..12).map(|n| grant(&format!("user {}", n % 4), &format!("role {n}")));
    let commands = grants.chain([Command::Roles("user 1".into())]);
    let answers = Replicated::<Directory>::check(commands).unwrap();
    let roles = ["role 1", "role 5", "role 9"].map(String::from);
    assert_eq!(answers.len(), 13);
    assert_eq!(answers[12], Answer::Roles(roles.into()));
}

#[test]
fn a_skipped_index_is_found_at_the_command_that_misses_it() {
    let register = |email: &str| Command::RegisterWithLostIndex(email.into());
    let error = failure(["a", "b", "a", "b"].map(register));
    let command = "commands[5] (RegisterWithLostIndex)";
    assert_says(&error, &[command, "`state.registered`", "serde(skip)"]);
}

#[test]
fn a_clock_is_found_even_if_it_counts_whole_seconds() {
    for stamp in [Command::StampSeconds, Command::StampNanoseconds] {
        assert_says(&failure([stamp]), &["commands[3] (Stamp", "clock"]);
    }
}

#[test]
fn a_choice_between_two_entries_of_a_hash_map_is_found() {
    let error = failure([Command::EvictAny]);
    assert_says(&error, &["commands[3]", "`state.users.", "hash map"]);
}

#[test]
fn a_list_in_hash_order_is_found_beside_hash_sets() {
    let error = failure([Command::QueueInHashOrder]);
    assert_says(&error, &["commands[3]", "`state.queue`", "hash map"]);
    let error = failure([Command::ListInHashOrder]);
    assert_says(&error, &["commands[3]", "`answer.Users`", "hash map"]);
}

#[test]
fn a_state_that_cannot_be_stored_is_named() {
    let error = failure([Command::StoreNull, Command::Note(None)]);
    assert_says(&error, &["commands[3]", "the state cannot be stored"]);
}

#[test]
fn a_panic_of_serialize_is_named() {
    #[derive(Default, Serialize, Deserialize)]
    struct Stock(#[serde(serialize_with = "unsigned")] i64);

    fn unsigned<S: serde::Serializer>(count: &i64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(u64::try_from(*count).unwrap())
    }

    impl StateMachine for Stock {
        type Command = i64;
        type Answer = ();

        fn apply(&mut self, change: i64, _: u32) {
            self.0 += change;
        }
    }

    let error = Replicated::<Stock>::check([1, -2]).unwrap_err();
    assert_says(&error.to_string(), &["commands[1]", "panicked"]);
}

#[test]
fn a_command_that_cannot_be_stored_is_named() {
    let error = failure([Command::Note(Some(Value::Null))]);
    assert_says(&error, &["commands[3] cannot be stored"]);
}

#[test]
fn an_unreadable_answer_is_named() {
    let error = failure([Command::AnswerNull]);
    assert_says(&error, &["commands[3]", "the answer is unreadable"]);
}

#[test]
fn the_first_of_several_faults_is_named() {
    assert_says(&failure([Command::Panic]), &["commands[3]", "panicked"]);
    let register = || Command::RegisterWithLostIndex("a".into());
    let error = failure([register(), register(), Command::EvictAny, Command::Panic]);
    assert_says(&error, &["commands[4]"]);
}

#[test]
fn commands_run_under_the_newest_or_the_given_rules() {
    let answers = Replicated::<Directory>::check([Command::Rules]).unwrap();
    assert_eq!(answers, [Answer::Rules(3)]);
    let check = |rules| Replicated::<Directory>::check_with_rules(rules, [Command::Rules]);
    assert_eq!(check(2).unwrap(), [Answer::Rules(2)]);
    for rules in [0, 4] {
        assert_says(&check(rules).unwrap_err().to_string(), &["between 1 and"]);
    }
}

#[test]
fn a_cheap_copy_that_shares_data_with_the_state_is_found() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Shared(Arc<Mutex<u64>>);

    impl StateMachine for Shared {
        type Command = u64;
        type Answer = ();

        fn apply(&mut self, amount: u64, _: u32) {
            *self.0.lock().unwrap() += amount;
        }

        fn cheap_copy(&self) -> Option<Self> {
            Some(self.clone())
        }
    }

    let error = Replicated::<Shared>::check([0, 5]).unwrap_err();
    assert_says(&error.to_string(), &["commands[1]", "`cheap_copy`"]);
}

/// Its default differs each time, and cannot be stored if `STORABLE` is false.
#[derive(Serialize, Deserialize)]
struct BadDefault<const STORABLE: bool> {
    id: u64,
    note: Option<Value>,
}

impl<const STORABLE: bool> Default for BadDefault<STORABLE> {
    fn default() -> Self {
        Self {
            id: rand::random(),
            note: (!STORABLE).then_some(Value::Null),
        }
    }
}

impl<const STORABLE: bool> StateMachine for BadDefault<STORABLE> {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {}
}

#[tokio::test]
async fn a_bad_default_is_not_blamed_on_a_command() {
    let error = Replicated::<BadDefault<true>>::check([()]).unwrap_err();
    assert_says(&error.to_string(), &["before the first", "`state.id`"]);
    let error = ReplicatedHandle::<BadDefault<false>>::in_memory().await;
    assert!(matches!(error, Err(RequestError::Invalid(it)) if it.contains("cannot be stored")));
}

#[tokio::test(start_paused = true)]
async fn a_handle_in_memory_is_ready_at_once_and_works_like_a_real_one() {
    let started = tokio::time::Instant::now();
    let directory = ReplicatedHandle::<Directory>::in_memory().await.unwrap();
    assert!(started.elapsed() < Duration::from_millis(100));
    assert!(directory.is_caught_up());
    assert_eq!(directory.write(Command::Rules).await, Ok(Answer::Rules(3)));

    let mut users = directory.changes(|directory| directory.users.len());
    assert_eq!(users.next().await, Some(0));
    tokio::time::sleep(Duration::from_secs(60)).await;
    directory.write(grant("ann", "read")).await.unwrap();
    assert_eq!(users.next().await, Some(1));
    let refused = directory.write(Command::Note(Some(Value::Null))).await;
    assert!(matches!(refused, Err(RequestError::Invalid(_))));

    let other = ReplicatedHandle::<Directory>::in_memory().await.unwrap();
    assert_eq!(other.read(|other| other.users.len()).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn a_node_in_memory_ends_with_its_last_handle() {
    let handle = ReplicatedHandle::<Directory>::in_memory().await.unwrap();
    let ended = handle.ended();
    drop(handle);
    let limit = Duration::from_secs(5);
    tokio::time::timeout(limit, ended).await.unwrap();
}

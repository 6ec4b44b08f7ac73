//! The rows of the guide's "Change the types" that say what an edit does to stored commands.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamraft::raft::{LogStore, SavedCommit};
use streamraft::replicated::StateMachine;

use super::{crash, stop};
use crate::ms;
use crate::replicated::{restart, short_log, start, three};

/// Records how a release has understood the second and all later commands. The first one goes into a snapshot.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Seen<C> {
    commands: Option<Vec<String>>,
    #[serde(skip)]
    command: PhantomData<fn(C)>,
}

impl<C> Default for Seen<C> {
    fn default() -> Self {
        let (commands, command) = (None, PhantomData);
        Self { commands, command }
    }
}

trait Command: Serialize + DeserializeOwned + Clone + Debug + Send + 'static {}

impl<C: Serialize + DeserializeOwned + Clone + Debug + Send + 'static> Command for C {}

impl<C: Command> StateMachine for Seen<C> {
    type Command = C;
    type Answer = ();

    fn apply(&mut self, command: C, _: u32) {
        match &mut self.commands {
            Some(commands) => commands.push(format!("{command:?}")),
            None => self.commands = Some(Vec::new()),
        }
    }
}

/// How the release with the commands `R` replays a command of `W`, if nothing checks that replay.
async fn replay<W: Command, R: Command>(first: W, command: W) -> Result<String, String> {
    let (mut group, [_, id, _], [handle, ..]) = three::<Seen<W>>(short_log()).await;
    for command in [first, command] {
        group.until(handle.write(command)).await.unwrap();
        group.run(ms(300)).await;
    }
    let mut store = crash(&mut group, id);
    store.save_commit(SavedCommit::default());
    let new = restart::<Seen<R>>(&mut group, id, store);
    let seen = group
        .until(new.read(|it| it.commands.clone().unwrap().concat()))
        .await;
    seen.map_err(|_| group.failures[0].1.to_string())
}

async fn read_as<W: Command, R: Command>(command: W) -> Result<String, String> {
    replay::<W, R>(command.clone(), command).await
}

async fn assert_stops<W: Command, R: Command>(command: W) {
    let error = read_as::<W, R>(command).await.unwrap_err();
    assert!(
        error.contains("start the release that wrote the command"),
        "{error}"
    );
    assert!(!error.contains("upgrade"), "{error}");
}

/// Defines one release's command, in a module of its own, so that all have the same names.
macro_rules! releases {
    ($($name:ident: { $($item:tt)* })*) => {
        $(mod $name {
            #[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
            $($item)*
        })*
    };
}

releases! {
    old: { pub(super) enum C { Reset, Add(u32), Set { a: u32, b: u32 } } }
    reordered: { pub(super) enum C { Set { b: u32, a: u32 }, Add(u32), Reset } }
    optional: { pub(super) enum C { Set { a: u32, b: u32, #[serde(skip_serializing_if = "Option::is_none")] c: Option<u32> } } }
    defaulted: { pub(super) enum C { Set { a: u32, b: u32, #[serde(default)] c: u32 } } }
    other_default: { pub(super) enum C { Set { a: u32, b: u32, #[serde(default = "super::seven")] c: u32 } } }
    clocked: { pub(super) enum C { Set { a: u32, b: u32, #[serde(default = "super::clock")] c: u64 } } }
    required: { pub(super) enum C { Set { a: u32, b: u32, c: u32 } } }
    retired: { pub(super) enum C { Set { a: u32 } } }
    renamed: { pub(super) enum C { #[serde(rename = "Set")] Put { #[serde(rename = "a")] x: u32, b: u32 } } }
    wider: { pub(super) enum C { Add(u64) } }
    extended: { pub(super) enum C { Reset { #[serde(default)] all: bool }, Add(u32, #[serde(default)] u32) } }
    integer_first: { #[serde(untagged)] pub(super) enum C { Integer(u32), Float(f64) } }
    float_first: { #[serde(untagged)] pub(super) enum C { Float(f64), Integer(u32) } }
    double: { pub(super) struct C(pub(super) f64); }
    single: { pub(super) struct C(f32); }
}

const SET: old::C = old::C::Set { a: 1, b: 2 };

fn seven() -> u32 {
    7
}

fn clock() -> u64 {
    static NOW: AtomicU64 = AtomicU64::new(1);
    NOW.fetch_add(1, Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn safe_edits_keep_the_meaning_of_stored_commands_in_both_directions() {
    let (set, seen) = (Ok(format!("{SET:?}")), |text: &str| Ok(text.to_owned()));
    assert_eq!(
        read_as::<_, reordered::C>(SET).await,
        seen("Set { b: 2, a: 1 }")
    );
    assert_eq!(
        read_as::<_, optional::C>(SET).await,
        seen("Set { a: 1, b: 2, c: None }")
    );
    assert_eq!(
        read_as::<_, old::C>(optional::C::Set {
            a: 1,
            b: 2,
            c: None
        })
        .await,
        set
    );
    assert_eq!(
        read_as::<_, defaulted::C>(SET).await,
        seen("Set { a: 1, b: 2, c: 0 }")
    );
    assert_eq!(
        read_as::<_, old::C>(defaulted::C::Set { a: 1, b: 2, c: 0 }).await,
        set
    );
    assert_eq!(
        read_as::<_, old::C>(renamed::C::Put { x: 1, b: 2 }).await,
        set
    );
    assert_eq!(read_as::<_, wider::C>(old::C::Add(3)).await, seen("Add(3)"));
    assert_eq!(read_as::<_, old::C>(wider::C::Add(3)).await, seen("Add(3)"));
}

#[tokio::test(start_paused = true)]
async fn a_release_that_cannot_read_a_command_stops_and_names_the_release_that_can() {
    // A removed variant, a new required field, and a removed field.
    assert_stops::<_, wider::C>(SET).await;
    assert_stops::<_, required::C>(SET).await;
    assert_stops::<_, retired::C>(SET).await;
    // A field in a unit variant stops the new release, and one in a tuple variant the old one.
    assert_stops::<_, extended::C>(old::C::Reset).await;
    assert_stops::<_, old::C>(extended::C::Add(1, 0)).await;
    // A new field or a wider integer that is used too early.
    assert_stops::<_, old::C>(defaulted::C::Set { a: 1, b: 2, c: 3 }).await;
    assert_stops::<_, old::C>(wider::C::Add(1 << 40)).await;
}

#[tokio::test(start_paused = true)]
async fn some_edits_change_stored_commands_without_an_error_from_serde() {
    let seen = |text: &str| Ok(text.to_owned());
    assert_eq!(
        read_as::<_, other_default::C>(SET).await,
        seen("Set { a: 1, b: 2, c: 7 }")
    );
    assert_eq!(
        read_as::<_, float_first::C>(integer_first::C::Integer(1)).await,
        seen("Float(1.0)")
    );
    assert_eq!(
        read_as::<_, single::C>(double::C(0.123_456_789_012)).await,
        seen("C(0.12345679)")
    );
    assert_ne!(
        read_as::<_, clocked::C>(SET).await.unwrap(),
        read_as::<_, clocked::C>(SET).await.unwrap()
    );
}

#[tokio::test(start_paused = true)]
async fn such_an_edit_is_refused_after_a_clean_stop() {
    let (mut group, [id, ..], _) = three::<Seen<integer_first::C>>(short_log()).await;
    let handle = start::<Seen<integer_first::C>>(&mut group, id);
    for _ in 0..2 {
        group
            .until(handle.write(integer_first::C::Integer(1)))
            .await
            .unwrap();
    }
    let store = stop(&mut group, id).await;
    super::refuse::<Seen<float_first::C>>(&mut group, id, store).await;
}

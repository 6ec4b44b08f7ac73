//! The user's code has a tokio runtime, its tracing span and the usual stack, on whichever thread it runs.

use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::Mutex;

use futures::StreamExt;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize, Serializer};
use streamraft::replicated::{Queryable, RemoteClient, Replicated, StateMachine};
use support::folder::Folder;
use support::program::in_own_process;
use support::until_async;
use tokio::runtime::Handle;
use tracing::{Instrument, Level, Span, info_span};

use super::nodes::{CLIENT_SECRET, PATIENCE, alone};
use super::samples::during;

/// Each callback that has run, with the name of its span, and whether it had a runtime.
static SEEN: Mutex<BTreeSet<(&str, &str, bool)>> = Mutex::new(BTreeSet::new());

fn observe(callback: &'static str) {
    // Half of the stack of a thread of tokio or of the standard library.
    black_box(&mut [0_u8; 1 << 20]);
    let span = Span::current().metadata().map_or("", |it| it.name());
    let has_runtime = Handle::try_current().is_ok();
    SEEN.lock().unwrap().insert((callback, span, has_runtime));
}

/// Observes its serialization under this name, unless it is a decoded copy.
#[derive(Default, Deserialize)]
#[serde(from = "()")]
struct Probe(#[serde(skip)] Option<&'static str>);

impl From<()> for Probe {
    fn from((): ()) -> Self {
        Self(None)
    }
}

impl Serialize for Probe {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.into_iter().for_each(observe);
        to.serialize_unit()
    }
}

impl StateMachine for Probe {
    type Command = Self;
    type Answer = ();

    fn apply(&mut self, _: Self, _: u32) {
        observe("apply");
    }

    fn cheap_copy(&self) -> Option<Self> {
        observe("cheap_copy");
        Some(Self(Some("serialize state")))
    }
}

impl Queryable for Probe {
    type Query = ();
    type Reply = ();

    fn query(&self, (): ()) {
        observe("query");
        // A query may also block in ways that panic within a task.
        drop(tokio::sync::Mutex::new(()).blocking_lock());
    }
}

#[tokio::test]
async fn each_callback_has_a_runtime_its_span_and_the_usual_stack() {
    if !in_own_process(256) {
        return;
    }
    support::traces::listen_everywhere(Level::INFO);
    let folder = Folder::new();
    let node = Replicated::<Probe>::new(alone(&folder)).unwrap();
    let node = node.serve_clients("127.0.0.1:0", CLIENT_SECRET).unwrap();
    let address = node.client_addr().unwrap().to_string();
    let client = RemoteClient::<Probe>::new("bank", [address], CLIENT_SECRET).unwrap();
    let handle = node.handle().with_timeout(PATIENCE);
    let story = async {
        // In such a burst, the state machine's thread encodes some of the commands.
        let writes = (0..200).map(|_| handle.write(Probe(Some("serialize command"))));
        try_join_all(writes).await.unwrap();
        let has_snapshot = async || {
            SEEN.lock()
                .unwrap()
                .iter()
                .any(|it| it.0 == "serialize state")
        };
        until_async(PATIENCE, has_snapshot).await;
        handle.backup(folder.join("backup")).await.unwrap();
        handle.read(|_| observe("read")).await.unwrap();
        handle.read_stale(|_| observe("read_stale")).await.unwrap();
        handle.changes(|_| observe("changes")).next().await.unwrap();
        client.with_timeout(PATIENCE).read(()).await.unwrap();
    };
    during(
        [node.serve_queries()],
        story.instrument(info_span!("caller")),
    )
    .await;
    let expected = [
        ("apply", "replica"),
        ("changes", "caller"),
        ("cheap_copy", "caller"),
        ("cheap_copy", "replica"),
        ("query", "replica"),
        ("read", "caller"),
        ("read_stale", "caller"),
        ("serialize command", "caller"),
        ("serialize state", "caller"),
        ("serialize state", "replica"),
    ];
    let expected = expected.map(|(callback, span)| (callback, span, true));
    assert_eq!(*SEEN.lock().unwrap(), BTreeSet::from(expected));
}

//! A node works on one backup at a time, whatever its operators do.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use streamraft::replicated::{Replicated, StateMachine};
use support::{PATIENCE, until_async};

use super::{SECRET, Site, admin};
use crate::ms;

static IS_HELD: AtomicBool = AtomicBool::new(true);
static ENCODED: AtomicUsize = AtomicUsize::new(0);
static DECODED: AtomicUsize = AtomicUsize::new(0);

/// A backup encodes it only while the test allows that.
#[derive(Default)]
struct Slow;

fn is_backup() -> bool {
    thread::current()
        .name()
        .is_some_and(|it| it.contains("backup"))
}

impl Serialize for Slow {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        ENCODED.fetch_add(is_backup().into(), SeqCst);
        while is_backup() && IS_HELD.load(SeqCst) {
            thread::sleep(ms(5));
        }
        to.serialize_u8(0)
    }
}

impl<'de> Deserialize<'de> for Slow {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        DECODED.fetch_add(is_backup().into(), SeqCst);
        u8::deserialize(from).map(|_| Self)
    }
}

impl StateMachine for Slow {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {}

    fn cheap_copy(&self) -> Option<Self> {
        Some(Self)
    }
}

#[tokio::test]
async fn a_busy_node_says_so_and_checks_no_backup_whose_caller_has_left() {
    let site = Site::new(&["a"]);
    let (config, file) = (
        site.config("a").peers_secret(SECRET),
        site.folder.join("backup"),
    );
    let node = Replicated::<Slow>::new(config.clone()).unwrap();
    let (handle, admin) = (node.handle().with_timeout(PATIENCE), admin(config));
    tokio::spawn(node.run(std::future::pending::<()>(), std::future::pending::<()>()));
    handle.write(()).await.unwrap();
    tokio::select! {
        ended = handle.backup(&file) => panic!("{ended:?}"),
        () = until_async(PATIENCE, async || ENCODED.load(SeqCst) > 0) => {}
    }
    let is_busy = async || {
        let error = admin.with_timeout(ms(500)).backup(&file).await.unwrap_err();
        error.to_string().contains("busy with another backup")
    };
    until_async(PATIENCE, is_busy).await;
    assert_eq!(ENCODED.load(SeqCst), 1);

    IS_HELD.store(false, SeqCst);
    // This call gets its turn, and fails before it encodes anything.
    handle.backup(&*site.folder).await.unwrap_err();
    assert_eq!(DECODED.load(SeqCst), 0);
    admin.backup(&file).await.unwrap();
    assert!(DECODED.load(SeqCst) > 0);
}

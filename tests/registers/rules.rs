//! The rules of `streamraft::register`, for any real server. A start takes seconds, so one test per server runs them all.

use std::pin::pin;
use std::time::Duration;

use streamraft::Register;
use streamraft::register::{Opened, RegisterError, Versioned, check, open};
use support::folder::Folder;
use tokio::time::timeout;

use crate::connect;
use crate::servers::Server;

/// A new register with the value `first`, and the version of that value.
pub(crate) async fn create(server: &Server, name: &str) -> (Opened, Option<String>) {
    let register = open(&server.address(name), name).unwrap();
    let version = register.swap(None, b"first".into()).await.unwrap();
    assert!(version.is_some(), "{name} exists");
    (register, version)
}

pub(crate) async fn the_check_passes(server: &Server) {
    let registers = connect(&server.address("checked"));
    let delete = async || server.delete("checked");
    check(&registers[..3], delete).await.unwrap();
}

pub(crate) async fn an_old_version_writes_nothing_after_a_deletion(server: &Server) {
    let (register, version) = create(server, "deleted").await;
    server.delete("deleted");
    let unused = open(&server.address("deleted"), "deleted").unwrap();
    for register in [register, unused] {
        let swapped = register.swap(version.clone(), b"second".into()).await;
        assert_eq!(swapped.unwrap(), None);
        assert_eq!(register.read().await.unwrap(), None);
    }
}

pub(crate) async fn a_late_answer_is_no_conflict(server: &Server) {
    let (register, version) = create(server, "frozen").await;
    server.freeze();
    let mut swap = pin!(register.swap(version, b"second".into()));
    let early = timeout(Duration::from_millis(200), &mut swap).await;
    server.thaw();
    let swapped = match early {
        Ok(swapped) => swapped,
        Err(_) => swap.await,
    };
    assert!(!matches!(swapped, Ok(None)));
}

pub(crate) async fn a_confirmed_write_survives_a_crash(server: &mut Server) {
    let (register, first) = create(server, "crashed").await;
    let second = register.swap(first.clone(), b"second".into()).await;
    let second = second.unwrap().expect("the newest version");
    server.wait_until_saved(&second);
    server.crash();
    for before in [None, Some(second.clone())] {
        let swapped = register.swap(before, b"lost".into()).await;
        swapped.expect_err("an outage is no conflict");
    }
    register.read().await.expect_err("an outage is no deletion");
    server.restart();
    let found = register.read().await.unwrap().expect("a value");
    assert_eq!((found.version, found.value), (second, b"second".into()));
    assert_eq!(register.swap(first, b"third".into()).await.unwrap(), None);
}

/// Ignores the version if there is no value, unless the version is made up. The ready registers do not show this fault.
struct Careless(Opened);

impl Register for Careless {
    type Error = RegisterError;

    async fn read(&self) -> Result<Option<Versioned>, RegisterError> {
        self.0.read().await
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, RegisterError> {
        let exists = self.read().await?.is_some();
        let before = before.filter(|version| exists || version.len() < 32);
        self.0.swap(before, value).await
    }
}

#[tokio::test]
async fn the_check_tries_a_real_version_after_a_deletion() {
    let folder = Folder::new();
    let path = folder.join("orders");
    let register = Careless(open(path.to_str().unwrap(), "orders").unwrap());
    let checked = check(&[register], async || std::fs::remove_file(&path).unwrap()).await;
    let error = checked.unwrap_err().to_string();
    assert!(error.contains("if no value exists"), "{error}");
}

//! The replicas' register: a file in a dedicated directory. While that directory is missing, every operation fails,
//! regardless of the user's privileges.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use streamraft::Register;
use streamraft::register::{self, Opened};
use streamraft::register_election::{Record, ReplicaId};
use tokio::time::sleep;

use super::replica::number;
use super::{Failure, REPORT};

pub(crate) fn open(folder: &Path) -> Result<Opened, Failure> {
    let address = format!("file:{}/register/value", folder.display());
    Ok(register::open(&address, "dashboard")?)
}

/// Creates the register. Its empty value says that nobody leads yet, so the first replica need not wait. Only somebody who knows that
/// may write it.
pub(crate) async fn create(folder: &Path) -> Result<(), Failure> {
    fs::create_dir_all(folder.join("register"))?;
    open(folder)?.swap(None, Vec::new()).await?;
    Ok(())
}

/// Takes the register away, or brings it back as it was.
pub(crate) fn toggle(folder: &Path) -> io::Result<()> {
    let (here, away) = (folder.join("register"), folder.join("away"));
    if away.exists() {
        fs::rename(away, here)
    } else {
        fs::rename(here, away)
    }
}

/// Reports again and again what the register says.
pub(crate) async fn watch(register: Opened, report: impl Fn(&Value)) {
    let (mut version, mut written, mut record) = (None, Instant::now(), None);
    loop {
        let found = register.read().await;
        if let Ok(Some(found)) = &found
            && version.as_ref() != Some(&found.version)
        {
            (version, written) = (Some(found.version.clone()), Instant::now());
            record = Record::<ReplicaId>::decode(&found.value);
        }
        let seat = |seat: &ReplicaId| number(&seat.id);
        let record = record.as_ref();
        report(&json!({ "register": {
            "leader": record.and_then(|it| it.leader.as_ref()).and_then(seat),
            "token": record.map(|it| it.token),
            "next": record.map(|it| it.members.iter().filter_map(seat).collect::<Vec<_>>()),
            "lifetime": record.map(|it| it.lifetime.as_millis() as u64),
            "age": written.elapsed().as_millis() as u64,
            "away": found.is_err(),
        } }));
        sleep(REPORT).await;
    }
}

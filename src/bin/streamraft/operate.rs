//! `streamraft backup` and `streamraft transfer`.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use jiff::Timestamp;
use serde_json::json;
use streamraft::replicated::BackupInfo;

use crate::cluster::{self, plain};
use crate::settings::Settings;
use crate::{Failure, print};

/// The exit code of a backup or a transfer that has not succeeded.
const UNSUCCESSFUL: u8 = 1;

/// No percentage has been shown yet.
const NOTHING_SHOWN: u64 = u64::MAX;

fn fail(error: impl std::fmt::Display) -> u8 {
    let _ = writeln!(io::stderr(), "streamraft: {}", plain(error));
    UNSUCCESSFUL
}

pub(crate) async fn backup(settings: &Settings) -> Result<u8, Failure> {
    let (arguments, is_json) = (&settings.arguments, settings.is_on("json")?);
    let file = arguments.get_one::<PathBuf>("file").ok_or("no file")?;
    let result = match arguments.get_flag("inspect") {
        true => BackupInfo::read(file),
        false => fetch(settings, file).await?,
    };
    let info = match result {
        Ok(info) => info,
        Err(error) => return Ok(fail(error)),
    };
    let time = info.time.and_then(|it| Timestamp::try_from(it).ok());
    let time = time.map(|it| it.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
    if is_json {
        let object = json!({
            "file": file.to_string_lossy(), "service": info.service, "time": time, "index": info.index, "size": info.size,
        });
        print(format_args!("{object:#}"));
        return Ok(0);
    }
    let or_unknown = |it: Option<String>| it.unwrap_or_else(|| "not recorded".to_owned());
    for (label, value) in [
        ("file", file.display().to_string()),
        ("service", or_unknown(info.service)),
        ("date", or_unknown(time)),
        ("index", info.index.to_string()),
        ("size", format!("{} bytes", info.size)),
        ("checksum", "correct".to_owned()),
    ] {
        print(format_args!("{label:<10}{}", plain(value)));
    }
    Ok(0)
}

async fn fetch(settings: &Settings, file: &Path) -> Result<io::Result<BackupInfo>, Failure> {
    let (mut admin, shown) = (
        cluster::admin(settings)?,
        Arc::new(AtomicU64::new(NOTHING_SHOWN)),
    );
    if io::stderr().is_terminal() {
        let shown = Arc::clone(&shown);
        admin = admin.with_progress(move |received, len| {
            let percent = received.saturating_mul(100) / len.max(1);
            if shown.swap(percent, Relaxed) != percent {
                let megabytes = len as f64 / 1e6;
                let _ = write!(
                    io::stderr(),
                    "received {percent:>3}% of {megabytes:.1} MB\r"
                );
            }
        });
    }
    let result = match settings.arguments.get_flag("stale") {
        true => (admin.backup_stale(file, settings.option("node").as_deref())).await,
        false => admin.backup(file).await,
    };
    if shown.load(Relaxed) != NOTHING_SHOWN {
        let _ = writeln!(io::stderr());
    }
    Ok(result)
}

pub(crate) async fn transfer(settings: &Settings) -> Result<u8, Failure> {
    let (is_json, admin) = (settings.is_on("json")?, cluster::admin(settings)?);
    match admin
        .transfer(settings.option("successor").as_deref())
        .await
    {
        Ok(id) if is_json => print(format_args!(
            "{:#}",
            json!({ "leader": { "id": id.as_str() } })
        )),
        Ok(id) => print(format_args!("{} leads", plain(id))),
        Err(error) => return Ok(fail(error)),
    }
    Ok(0)
}

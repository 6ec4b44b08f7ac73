//! `streamraft backup`, `streamraft members` and `streamraft transfer`.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use jiff::Timestamp;
use serde_json::json;
use streamraft::replicated::BackupInfo;
use streamraft::{__cli, Replica, ReplicaError};

use crate::cluster::{self, plain};
use crate::settings::Settings;
use crate::{Failure, print};

/// The exit code of a backup, a change or a transfer that has not succeeded.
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
    let is_inspection = arguments.get_flag("inspect");
    let streams = !is_inspection && is_standard_output(file);
    if streams && io::stdout().is_terminal() {
        let problem =
            "standard output is a terminal: redirect it, as in `streamraft backup - > FILE`"
                .to_owned();
        let name = file.display().to_string();
        return Err(ReplicaError::Setting { name, problem }.into());
    }
    let result = match is_inspection {
        true => inspect(file),
        // Without a handler, a signal would leave the temporary file behind, and would not even end process 1 of a container.
        false => tokio::select! {
            biased;
            () = Replica::stop_signal() => Err(io::Error::other("the backup was interrupted")),
            result = fetch(settings, (!streams).then_some(file)) => result?,
        },
    };
    let show = |line: &dyn std::fmt::Display| match streams {
        true => drop(writeln!(io::stderr(), "{line}")),
        false => print(line),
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
            "stale": info.is_stale, "rules": info.rules,
        });
        show(&format_args!("{object:#}"));
        return Ok(0);
    }
    let or_unknown = |it: Option<String>| it.unwrap_or_else(|| "not recorded".to_owned());
    let stale = (info.is_stale).map(|it| if it { "yes" } else { "no" }.to_owned());
    for (label, value) in [
        ("file", file.display().to_string()),
        ("service", or_unknown(info.service)),
        ("date", or_unknown(time)),
        ("index", info.index.to_string()),
        ("size", format!("{} bytes", info.size)),
        ("stale", or_unknown(stale)),
        ("rules", info.rules.to_string()),
        ("checksum", "correct".to_owned()),
    ] {
        show(&format_args!("{label:<10}{}", plain(value)));
    }
    Ok(0)
}

/// Whether the backup shares its file with the summary. That is so for `-`, and on Unix for names such as `/dev/stdout`.
fn is_standard_output(file: &Path) -> bool {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;

        let id = |it: &Path| fs::metadata(it).ok().map(|it| (it.dev(), it.ino()));
        if id(file).is_some_and(|it| Some(it) == id("/dev/stdout".as_ref())) {
            return true;
        }
    }
    file == Path::new("-")
}

fn inspect(file: &Path) -> io::Result<BackupInfo> {
    let info = match fs::metadata(file) {
        _ if file == Path::new("-") => BackupInfo::from_reader(io::stdin()),
        Ok(it) if !it.is_file() && !it.is_dir() => {
            File::open(file).and_then(BackupInfo::from_reader)
        }
        _ => return BackupInfo::read(file),
    };
    info.map_err(|it| io::Error::other(format!("cannot read the backup {}: {it}", file.display())))
}

/// Without a `file`, the backup goes to standard output.
async fn fetch(
    settings: &Settings,
    file: Option<&Path>,
) -> Result<io::Result<BackupInfo>, Failure> {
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
    let node = settings.option("node");
    let result = match (settings.arguments.get_flag("stale"), file) {
        (true, Some(file)) => admin.backup_stale(file, node.as_deref()).await,
        (true, None) => admin.backup_stale_to(io::stdout(), node.as_deref()).await,
        (false, Some(file)) => admin.backup(file).await,
        (false, None) => admin.backup_to(io::stdout()).await,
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

/// `action` is `add` or `remove`.
pub(crate) async fn change_members(action: &str, settings: &Settings) -> Result<u8, Failure> {
    let (is_json, admin) = (settings.is_on("json")?, cluster::admin(settings)?);
    let member = settings.option("member").unwrap_or_default();
    let (changed, outcome) = match action {
        "add" => (admin.add_member(&member).await, "is a voter"),
        _ => (
            admin.remove_member(&member).await,
            "is removed, and can be stopped",
        ),
    };
    if let Err(error) = changed {
        return Ok(fail(error));
    }
    let peers = admin.status().await.ok().and_then(|it| it.peers);
    if is_json {
        print(format_args!("{:#}", json!({ "peers": peers })));
        return Ok(0);
    }
    print(format_args!("{} {outcome}", plain(__cli::tidy(&member))));
    if let Some(peers) = peers {
        print(format_args!("The peer list to deploy is {}", plain(peers)));
    }
    Ok(0)
}

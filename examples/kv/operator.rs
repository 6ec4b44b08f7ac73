//! The commands of an operator: members, a lost majority, backups.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use futures::{TryStreamExt, stream};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Failure;
use super::args::{self, Change, Members, Recover};
use super::client::{Answer, Ask, Cluster};
use super::command::done;
use super::machine::Machine;

/// How many keys of a backup are written at a time.
const AT_ONCE: usize = 64;

/// The pause between two checks of a membership change.
const PAUSE: Duration = Duration::from_millis(200);

/// Shows the members, or changes them and waits until a removed node may be stopped.
pub(crate) async fn members(members: Members) -> Result<(), Failure> {
    let end = Instant::now() + members.nodes.timeout;
    let mut cluster = members.nodes.cluster();
    let mut status = newest_status(&cluster, cluster.nodes(), &[]).await?;
    if let Some(change) = members.change {
        let target = changed(ids(&status["members"]["target"]), change)?;
        done(&cluster.ask(&Ask::members(&target)?).await?)?;
        status = wait_for_voters(&cluster, &target, end).await?;
    }
    println!(
        "voters {:?}, learners {:?}",
        ids(&status["members"]["voters"]),
        ids(&status["members"]["learners"])
    );
    Ok(())
}

/// Waits until a voter that stays has confirmed the change, and returns its status.
async fn wait_for_voters(
    cluster: &Cluster,
    target: &[u64],
    end: Instant,
) -> Result<Value, Failure> {
    loop {
        let mut status = newest_status(cluster, cluster.nodes(), target).await?;
        if !stays(&status, target) {
            // Only the removed node was named, or has answered.
            let peers: Vec<String> =
                serde_json::from_value(status["peers"].take()).unwrap_or_default();
            status = newest_status(cluster, &peers, target)
                .await
                .unwrap_or(status);
        }
        match progress(&status, target) {
            Progress::Confirmed => return Ok(status),
            Progress::Unverifiable => {
                eprintln!(
                    "kv: node {} cannot confirm the change, because it is leaving or runs an older release: keep a removed node \
                     running until a voter that stays logs `is no longer a voter`",
                    status["id"]
                );
                return Ok(status);
            }
            Progress::Pending if Instant::now() < end => sleep(PAUSE).await,
            Progress::Pending => {
                return Err(
                    format!("the change is not complete yet: {}", status["members"]).into(),
                );
            }
        }
    }
}

/// What one node's status says about a change of the voters.
#[derive(Debug, PartialEq)]
enum Progress {
    Pending,
    Confirmed,
    /// The node shows the new voters, but will never say whether they are saved.
    Unverifiable,
}

fn progress(status: &Value, target: &[u64]) -> Progress {
    let members = &status["members"];
    if ids(&members["voters"]) != target || !ids(&members["learners"]).is_empty() {
        return Progress::Pending;
    }
    match members["confirmed"]
        .as_bool()
        .filter(|_| stays(status, target))
    {
        Some(true) => Progress::Confirmed,
        Some(false) => Progress::Pending,
        None => Progress::Unverifiable,
    }
}

fn stays(status: &Value, target: &[u64]) -> bool {
    status["id"].as_u64().is_some_and(|id| target.contains(&id))
}

/// The status of the node with the newest term. The nodes in `preferred` come first.
async fn newest_status(
    cluster: &Cluster,
    nodes: &[String],
    preferred: &[u64],
) -> Result<Value, Failure> {
    let ask = Ask::status();
    let answers = join_all(nodes.iter().map(|node| cluster.ask_only(node, &ask))).await;
    let statuses = answers.iter().flatten().map(Answer::json);
    let newest = statuses
        .filter(|it| it["members"].is_object())
        .max_by_key(|it| {
            (
                stays(it, preferred),
                it["term"].as_u64(),
                it["role"] == "leader",
            )
        });
    Ok(newest.ok_or("no node has answered")?)
}

fn ids(list: &Value) -> Vec<u64> {
    let list = list.as_array().into_iter().flatten();
    list.filter_map(Value::as_u64).collect()
}

/// The list of voters after a change.
fn changed(mut nodes: Vec<u64>, change: Change) -> Result<Vec<u64>, Failure> {
    let (old, new) = match change {
        Change::Add { id } => (None, Some(id)),
        Change::Remove { id } => (Some(id), None),
        Change::Replace { old, new } => (Some(old), Some(new)),
    };
    if let Some(old) = old {
        let at = nodes.iter().position(|id| *id == old);
        nodes.remove(at.ok_or_else(|| format!("{old} is not one of the members {nodes:?}"))?);
    }
    if let Some(new) = new {
        if nodes.contains(&new) {
            return Err(format!("{new} is already a member: {nodes:?}").into());
        }
        nodes.push(new);
    }
    nodes.sort_unstable();
    Ok(nodes)
}

/// Makes a cluster of the survivors. Entries that only the lost nodes had are gone.
pub(crate) async fn recover(recover: Recover) -> Result<(), Failure> {
    let cluster = Cluster::new(vec![recover.at.clone()], Duration::from_secs(10));
    let answer = cluster
        .ask_only(&recover.at, &Ask::recover(&recover.survivors)?)
        .await?;
    done(&answer)?;
    println!("the members are now {:?}", recover.survivors);
    warn_of_old_ids(&cluster).await;
    Ok(())
}

/// Under rules 0, a cluster that has lost entries gives their ids again.
async fn warn_of_old_ids(cluster: &Cluster) {
    if let Some(node) = cluster.nodes().first()
        && let Ok(status) = cluster.ask_only(node, &Ask::status()).await
        && status.json()["rules"] == 0
    {
        eprintln!(
            "kv: without `serve --rules 1`, old ETags and sessions can match new ones: restart all clients"
        );
    }
}

/// The suffix is appended, because backups such as `db.1` and `db.2` would otherwise overwrite each other's data.
fn part_of(file: &Path) -> PathBuf {
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    part.into()
}

/// Writes the whole state into a file, which appears only when it is complete. An interrupted backup leaves `<file>.part` behind, and the
/// next backup to that file replaces it.
pub(crate) async fn backup(to: args::File) -> Result<(), Failure> {
    let part = part_of(&to.file);
    // After a refused upload, a bucket would still hold the old part, which would pass for ours.
    let _ = fs::remove_file(&part);
    let file = File::create(&part).map_err(|error| format!("{}: {error}", part.display()))?;
    let mut file = BufWriter::new(file);
    let mut written = 0;
    let refused = |error: io::Error| {
        io::Error::other(format!(
            "cannot write {}: {error}: the storage may have refused the data, so check its free \
             space, quota and permissions",
            to.file.display()
        ))
    };
    let (mut cluster, ask) = (to.nodes.cluster(), Ask::backup());
    let take = |bytes: &[u8]| {
        written += bytes.len();
        file.write_all(bytes).map_err(refused)
    };
    done(&cluster.download(&ask, take).await?)?;
    close(file, &part).map_err(refused)?;
    fs::rename(&part, &to.file)?;
    println!("{written} bytes in {}", to.file.display());
    Ok(())
}

/// Makes a file durable, and closes it. `rclone mount` uploads a file when it is closed, and Rust
/// discards the error of a close, so only opening the file again reveals a failed upload.
fn close(file: BufWriter<File>, path: &Path) -> io::Result<()> {
    file.into_inner()?.sync_all()?;
    match File::open(path) {
        // A shared directory may allow this process to write files, but not to read them.
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        _ => Ok(()),
    }
}

/// Writes every key of a backup. The cluster must be empty, or the keys of two states would mix.
pub(crate) async fn restore(from: args::File) -> Result<(), Failure> {
    let machine = Machine::restore(&fs::read(&from.file)?)
        .map_err(|error| format!("{}: {error}", from.file.display()))?;
    let cluster = from.nodes.cluster();
    if let Some(node) = cluster.nodes().first()
        && cluster.ask_only(node, &Ask::status()).await?.json()["keys"] != 0
    {
        return Err("the cluster is not empty: start one with empty folders".into());
    }
    let writes = machine.values.iter().map(|(key, value)| {
        let ask = Ask::put(key, value.bytes.clone()).repeatable();
        let mut cluster = cluster.clone();
        Ok(async move {
            let answer: Answer = cluster.ask(&ask).await?;
            done(&answer)
        })
    });
    stream::iter(writes)
        .try_buffer_unordered(AT_ONCE)
        .try_for_each(async |()| Ok::<_, Failure>(()))
        .await?;
    println!("{} keys written", machine.values.len());
    warn_of_old_ids(&cluster).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_voter_that_stays_can_confirm_a_removal() {
        for (id, voters, confirmed, expected) in [
            (1, vec![1, 2, 3], Some(true), Progress::Pending),
            (1, vec![1, 2], Some(false), Progress::Pending),
            (1, vec![1, 2], Some(true), Progress::Confirmed),
            (3, vec![1, 2], Some(false), Progress::Unverifiable),
            // Nodes of older releases lack the field.
            (1, vec![1, 2, 3], None, Progress::Pending),
            (1, vec![1, 2], None, Progress::Unverifiable),
        ] {
            let status =
                json!({ "id": id, "members": { "voters": voters, "confirmed": confirmed } });
            assert_eq!(progress(&status, &[1, 2]), expected, "{status}");
        }
    }

    #[test]
    fn a_change_gives_the_whole_list_or_says_what_is_wrong_with_it() {
        let after = |change| changed(vec![1, 2, 3], change).map_err(|error| error.to_string());
        assert_eq!(after(Change::Add { id: 4 }), Ok(vec![1, 2, 3, 4]));
        assert_eq!(after(Change::Remove { id: 2 }), Ok(vec![1, 3]));
        assert_eq!(after(Change::Replace { old: 3, new: 0 }), Ok(vec![0, 1, 2]));
        assert!(after(Change::Add { id: 3 }).is_err());
        assert!(after(Change::Remove { id: 9 }).is_err());
        assert!(after(Change::Replace { old: 3, new: 1 }).is_err());
    }
}

#[test]
fn backups_that_differ_only_in_their_extension_have_their_own_parts() {
    let parts = ["db.1", "db.2"].map(|file| part_of(Path::new(file)));
    assert_eq!(parts, ["db.1.part", "db.2.part"].map(PathBuf::from));
}

//! Recovery from a lost majority takes effect once, only where it is meant to, and ends with a full cluster.

use std::fs;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use streamraft::replicated::Replicated;
use streamraft::{Command, NodeId};
use support::folder::Folder;
use support::until_async;
use tokio::time::sleep;

use super::super::nodes::{PATIENCE, Running, alone};
use super::super::{Bank, pad};
use super::site::{OUTAGE, Site, skip};

const RECOVERED: &str = "recovered the cluster";

/// Lets restarted nodes hear their peers, and skips most of the remaining time for which they listen.
async fn listen() {
    sleep(Duration::from_secs(1)).await;
    skip(Duration::from_secs(4)).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn the_setting_recovers_once_although_it_stays_on_every_node_through_crashes() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    let token = site.nodes[&'a'].leadership.state().term();
    site.stop("a").await;
    site.lose("bc").await;
    site.start_all("abc").await;
    site.recover_from = format!(" \"{}\"\r\n", site.position('a').await.replace('=', " = "));
    assert!(!site.nodes[&'a'].bank.is_ready());
    site.logs("delete nothing").await;

    // The survivor crashes before it acts, and again when it has stored the new voters but no new entry.
    for wait_for_voters in [false, true] {
        site.crash("abc").await;
        site.start_all("abc").await;
        if wait_for_voters {
            listen().await;
        }
        // The term shows the recovery for good, whereas the cluster can grow between two looks at the voters.
        until_async(PATIENCE, async || {
            !wait_for_voters || site.nodes[&'a'].leadership.state().term() > token + 1_000_000
        })
        .await;
    }
    site.crash("a").await;
    site.start('a').await;
    site.assert_full().await;
    assert!(site.nodes[&'a'].leadership.state().term() > token);

    // The survivor restarts while it hears nobody, which looks exactly like the first time.
    site.crash("abc").await;
    site.start('a').await;
    skip(OUTAGE).await;
    site.logs("is used up").await;
    assert_eq!(site.voters('a'), "abc");
    site.start_all("bc").await;
    site.assert_full().await;

    site.log.take();
    site.roll("abc").await;
    site.logs("leads, so the majority is not lost").await;
    site.assert_full().await;
    assert_eq!(site.log.count(RECOVERED), 0);
    // A setting that is already without effect gives no node a reason to advance the log.
    sleep(Duration::from_millis(500)).await;
    assert_eq!(site.log.count("is ignored from now on"), 0);
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn several_survivors_keep_the_newest_log_and_must_be_named_exactly() {
    let Some(mut site) = Site::founded("abcde").await else {
        return;
    };
    site.crash("a").await;
    site.write('b').await;
    site.stop("b").await;
    site.lose("cde").await;
    site.start_all("abc").await;
    let (a, b) = (site.position('a').await, site.position('b').await);
    for (setting, reason) in [
        (
            format!("{a},{b},c"),
            "c has not answered as a voter with its disk",
        ),
        (format!("{b},x"), "x is not in the peer list"),
    ] {
        site.recover_from = setting;
        site.stop("b").await;
        site.start('b').await;
        listen().await;
        site.logs(reason).await;
    }
    assert_eq!(site.log.count(RECOVERED), 0);

    site.recover_from = format!("{a}, {b}");
    site.stop("abc").await;
    site.start_all("abcde").await;
    listen().await;
    site.assert_full().await;
    assert_eq!(site.log.count(RECOVERED), 1);
}

/// Both nodes ask their peers for their disks, and pose as new nodes to do so.
#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn two_survivors_that_each_name_only_themselves_both_refuse() {
    let Some(mut site) = Site::founded("abcd").await else {
        return;
    };
    site.lose("cd").await;
    let positions = [site.position('a').await, site.position('b').await];
    site.stop("ab").await;
    for (node, position) in "ab".chars().zip(positions) {
        site.recover_from = position;
        site.start(node).await;
        // Each node asks and decides every 250 ms, so b's question is the last message that a gets before it decides.
        sleep(Duration::from_millis(235)).await;
    }
    until_async(PATIENCE, async || {
        assert_eq!(site.log.count(RECOVERED), 0);
        site.log.count("has survived too") == 2
    })
    .await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_wrong_position_a_wrong_disk_and_a_living_majority_change_nothing() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.crash("bc").await;
    let right = site.position('a').await;
    site.stop("a").await;

    site.recover_from = right.replace('.', ".1");
    site.start('a').await;
    skip(OUTAGE).await;
    site.logs(&format!("if the majority is lost, use {right}"))
        .await;
    site.stop("a").await;

    site.recover_from = right.replace("a=", "b=");
    site.log.take();
    site.start('a').await;
    skip(OUTAGE).await;
    site.logs("recover_from is ignored").await;
    assert_eq!(site.log.count("only that node acts on it"), 1);
    site.stop("a").await;

    site.recover_from = right;
    let (disk, aside) = (site.directory('a'), site.folder.join("aside"));
    fs::rename(&disk, &aside).unwrap();
    site.start('a').await;
    skip(OUTAGE).await;
    site.logs("this node's log is empty").await;
    site.lose("a").await;
    fs::rename(&aside, &disk).unwrap();

    // The position is valid, but the majority is back.
    site.start_all("abc").await;
    site.logs("the majority is not lost").await;
    site.assert_full().await;
    site.crash("bc").await;
    skip(OUTAGE).await;
    site.start_all("bc").await;
    site.assert_full().await;
    assert_eq!(site.log.count(RECOVERED), 0);
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_setting_that_has_met_an_idle_cluster_is_used_up_and_a_later_loss_is_recovered() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    let mut nodes = site.nodes.iter();
    let (&node, _) = nodes.find(|(_, it)| !it.leadership.is_leader()).unwrap();
    let (name, others) = (node.to_string(), "abc".replace(node, ""));
    // The first restart closes the node's session, which advances the log.
    for _ in 0..2 {
        site.stop(&name).await;
        site.log.take();
        site.start(node).await;
        site.nodes[&node].bank.caught_up().await.unwrap();
    }
    let lines = site.log.take();
    let position = lines
        .iter()
        .find_map(|it| it.split_once("of this node is "));
    site.recover_from = position.unwrap().1.to_owned();
    site.stop(&name).await;
    site.start(node).await;
    site.logs("is ignored").await;

    site.crash("abc").await;
    site.start(node).await;
    skip(OUTAGE).await;
    until_async(PATIENCE, async || {
        assert_eq!(site.log.count(RECOVERED), 0);
        site.log.count("is used up, outdated") > 0
    })
    .await;

    site.lose(&others).await;
    site.recover_from = site.position(node).await;
    site.stop(&name).await;
    site.start_all("abc").await;
    listen().await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn an_old_member_with_writes_that_the_cluster_has_lost_exits_until_its_log_is_moved_aside() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.stop("a").await;
    // Node c stores writes that a lacks, but takes no snapshot. Node b's snapshot includes such writes.
    for _ in 0..30 {
        site.nodes[&'b'].bank.write(pad(1)).await.unwrap();
    }
    site.write('b').await;
    site.total -= 1;
    let kept = site.folder.join("kept");
    site.stop("c").await;
    fs::create_dir(&kept).unwrap();
    for file in fs::read_dir(site.directory('c').join("c.node"))
        .unwrap()
        .flatten()
    {
        fs::copy(file.path(), kept.join(file.file_name())).unwrap();
    }
    site.start('c').await;
    until_async(PATIENCE, async || {
        site.nodes[&'b'].bank.write(pad(100_000)).await.unwrap();
        let files = fs::read_dir(site.directory('b').join("b.node")).unwrap();
        let mut names = files
            .flatten()
            .filter_map(|file| file.file_name().into_string().ok());
        // The name is `snapshot-TERM-INDEX-CHECKSUM`.
        names.any(|name| {
            name.split('-')
                .nth(2)
                .is_some_and(|index| index.parse::<u64>().unwrap() > 30)
        })
    })
    .await;
    site.stop("b").await;
    site.lose("c").await;
    fs::rename(&kept, site.directory('c').join("c.node")).unwrap();

    site.start('a').await;
    site.recover_from = site.position('a').await;
    site.stop("a").await;
    // Nodes that never answer must be off the list.
    site.list = "a";
    site.start('a').await;
    skip(OUTAGE).await;
    site.write('a').await;
    site.list = "abc";
    site.roll("a").await;
    // The new log grows beyond b's snapshot.
    for _ in 0..60 {
        site.write('a').await;
    }
    skip(2 * OUTAGE).await;
    site.logs("this node is the only voter").await;
    for node in "bcbc".chars() {
        let mut returned = Running::new(site.open(node).await);
        let ended = tokio::time::timeout(PATIENCE, &mut returned.task).await;
        let error = ended.unwrap().unwrap().unwrap_err().to_string();
        assert!(error.contains("recovered without this node"), "{error}");
    }
    site.lose("bc").await;
    site.start_all("bc").await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn after_force_nodes_the_cluster_grows_only_at_the_next_start() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.lose("bc").await;
    site.start_all("bc").await;
    site.stop("a").await;
    let mut survivor = site.open('a').await;
    let force = Command::ForceNodes(vec![NodeId::new("a").unwrap()]);
    let refusal = survivor.send(force.clone()).await;
    assert_eq!(refusal, Err(streamraft::Error::JustStarted));
    tokio::select! {
        _ = survivor.by_ref().count() => panic!("nobody stops the node"),
        () = skip(OUTAGE) => {}
    }
    survivor.send(force).await.unwrap();
    site.nodes.insert('a', Running::new(survivor));
    site.write('a').await;
    skip(2 * OUTAGE).await;
    site.logs("restart it without that call").await;
    assert_eq!(site.voters('a'), "a");
    site.roll("a").await;
    site.assert_full().await;
}

#[test]
fn a_malformed_setting_is_an_error_that_names_the_fix() {
    let folder = Folder::new();
    for (setting, problem) in [
        ("true", "has no position"),
        ("a,b", "has no position"),
        ("a=7.3", "is not a survivor with its position"),
        ("a=7.3-0123abc", "is not a survivor with its position"),
        ("a=7.x-0123abcd", "is not a survivor with its position"),
        ("=7.3-0123abcd", "is not a survivor with its position"),
        ("7.3-0123abcd", "has no position"),
        ("a=7.3-0123abcd,a=7.4-0123abcd", "has two positions"),
    ] {
        let error = Replicated::<Bank>::new(alone(&folder).recover_from(setting));
        let error = error.unwrap_err().to_string();
        assert!(
            error.starts_with("recover_from:") && error.contains(problem),
            "{error}"
        );
    }
}

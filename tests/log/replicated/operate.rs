//! Each row of the guide's "Operate a cluster", step by step through `Replicated`. The modules cover recovery, an operator's
//! slips, and all procedures with random leaders and kills.

mod habits;
mod mishaps;
mod operator;
mod overlaps;
mod procedures;
mod races;
mod recovery;
mod site;
mod slips;

use std::fs;
use std::process;

use streamraft::replicated::Replicated;
use support::program::own_test;
use support::until_async;

use super::nodes::{PATIENCE, Running, alone};
use super::{Bank, pad};
use site::Site;

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_is_added_and_removed_by_editing_the_list() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.list = "abcd";
    site.start('d').await;
    site.roll("abc").await;
    site.assert_full().await;

    site.list = "bcd";
    site.roll("bcd").await;
    site.logs("a is no longer a voter").await;
    let removed = &site.nodes[&'a'].bank;
    until_async(PATIENCE, async || !removed.is_caught_up()).await;
    assert!(!removed.is_ready());
    site.stop("a").await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_dead_node_and_then_a_lost_disk_are_replaced() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.lose("c").await;
    site.list = "abd";
    site.start('d').await;
    site.roll("ab").await;
    site.assert_full().await;

    site.lose("a").await;
    site.start('a').await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_single_node_grows_into_a_cluster_and_shrinks_again() {
    let Some(mut site) = Site::new("lab") else {
        return;
    };
    site.nodes
        .insert('l', Running::start(&alone(&site.directory('l'))));
    site.write('l').await;
    site.stop("l").await;
    site.start_all("lab").await;
    site.assert_full().await;

    for list in ["ab", "a"] {
        site.list = list;
        site.roll("a").await;
        site.assert_full().await;
    }
    site.stop("lb").await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_backup_from_any_node_restores_the_cluster() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    let file = site.folder.join("backup");
    for node in site.nodes.values() {
        node.bank.backup(&file).await.unwrap();
    }
    site.write('a').await;
    site.lose("abc").await;
    for node in "abc".chars() {
        Replicated::<Bank>::restore(site.config(node), &file)
            .await
            .unwrap();
    }
    site.total -= 1;
    site.start_all("abc").await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_with_a_damaged_log_starts_with_an_empty_directory() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.stop("c").await;
    let log = site.directory('c').join("c.node/log");
    until_async(PATIENCE, async || {
        fs::write(&log, "damaged").unwrap();
        let error = Replicated::<Bank>::new(site.config('c'))
            .unwrap_err()
            .to_string();
        error.contains("damaged").then_some(()).ok_or(error)
    })
    .await;
    site.write('a').await;
    site.lose("c").await;
    site.start('c').await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_with_a_full_disk_continues_when_its_volume_is_enlarged() {
    const INSIDE: &str = "STREAMRAFT_TEST_MAY_MOUNT";
    if std::env::var_os(INSIDE).is_none() {
        if support::can_unshare("-rm true") {
            let test = own_test(
                module_path!(),
                "a_node_with_a_full_disk_continues_when_its_volume_is_enlarged",
            );
            let mut unshare = process::Command::new("unshare");
            unshare
                .arg("-rm")
                .arg(test.get_program())
                .args(test.get_args());
            let output = unshare.env(INSIDE, "1").output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        return;
    }
    let Some(mut site) = Site::new("abc") else {
        return;
    };
    let volume = site.directory('c');
    let run = |command: &str| {
        let mut words = command.split(' ');
        let status = process::Command::new(words.next().unwrap())
            .args(words)
            .arg(&volume)
            .status();
        assert!(status.unwrap().success(), "{command}");
    };
    run("mount -t tmpfs -o size=16m none");
    site.start_all("abc").await;
    site.assert_full().await;
    fs::write(volume.join("ballast"), vec![0; 16 << 20]).unwrap_err();
    until_async(PATIENCE, async || {
        site.nodes[&'a'].bank.write(pad(200_000)).await.unwrap();
        site.log.count("the log store has failed") > 0
    })
    .await;
    site.write('a').await;
    run("mount -o remount,size=200m");
    site.logs("the log store has recovered").await;
    site.assert_full().await;
    run("umount --lazy");
}

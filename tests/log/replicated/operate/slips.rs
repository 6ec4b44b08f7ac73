//! A forgotten peer list, a new name or a misspelled variable does no lasting harm, and a healthy rolling update logs no warning.

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use futures::future::select_all;
use streamraft::replicated::{Replicated, RequestError};
use support::folder::Folder;
use support::program::own_test;
use support::until_async;
use tokio::time::{sleep, timeout};

use super::super::nodes::{PATIENCE, Running};
use super::super::upgrades::NewBank;
use super::super::{Bank, deposit};
use super::site::Site;

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_forgotten_list_expels_nobody() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.list = "";
    site.roll("c").await;
    site.logs("peers is not set, but this node belongs to a cluster")
        .await;
    // A request for other voters shows here at once, but reaches the leader only with a later heartbeat.
    assert_eq!(site.nodes[&'c'].leadership.state().target().len(), 3);
    site.list = "abc";
    site.assert_full().await;
    site.roll("c").await;
    site.assert_full().await;
    assert_eq!(site.log.count("is no longer a voter"), 0);
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_that_has_founded_a_second_cluster_refuses_requests_once_its_list_is_back() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.lose("c").await;
    site.list = "c";
    // On this port, the other nodes cannot find it.
    let stray = Running::start(&site.config('c').listen("127.0.0.1:0").new_cluster("always"));
    assert_eq!(stray.bank.write(deposit(100)).await, Ok(100));
    stray.stop().await;

    site.list = "abc";
    let stray = site.open('c').await;
    let (bank, runs) = (stray.handle(), Cell::new(0));
    let job = stray.leadership().each(async |mut term| {
        runs.set(runs.get() + 1);
        term.ending().await;
        runs.set(runs.get() - 1);
    });
    let checks = async {
        site.logs("refuses all requests, because [").await;
        // It has had the time to elect itself.
        sleep(Duration::from_secs(3)).await;
        assert_eq!(bank.write(deposit(1)).await, Err(RequestError::Stopped));
        assert_eq!(bank.read(Bank::total).await, Err(RequestError::Stopped));
        assert!(!bank.is_ready() && !bank.is_caught_up() && runs.get() == 0);
    };
    stray.run(job, checks).await.unwrap();
    assert_eq!(site.log.count("refuses all requests"), 1);

    site.write('a').await;
    site.lose("c").await;
    site.start('c').await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn clusters_of_equal_size_in_one_list_all_refuse_requests() {
    let Some(mut site) = Site::founded("a").await else {
        return;
    };
    site.list = "b";
    site.new_cluster.set("always");
    site.start('b').await;
    site.until_full().await;
    site.stop("ab").await;
    site.list = "ab";
    site.start_all("ab").await;
    for node in site.nodes.values() {
        assert_eq!(
            node.bank.write(deposit(1)).await,
            Err(RequestError::Stopped)
        );
    }
    assert_eq!(site.log.count("refuses all requests"), 2);

    site.lose("b").await;
    site.stop("a").await;
    site.start_all("ab").await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn renamed_nodes_found_no_cluster_beside_an_old_log() {
    let Some(mut site) = Site::founded("ab").await else {
        return;
    };
    site.stop("ab").await;
    // Only d has an old disk. It refuses again at its next start, although it has a log of its own by then.
    fs::rename(site.directory('a'), site.folder.join("d")).unwrap();
    let old = site.directory('d').join("a.node");
    site.list = "cde";
    site.start_all("ce").await;
    for _ in 0..2 {
        site.start('d').await;
        let tasks = site.nodes.values_mut().map(|it| &mut it.task);
        let (ended, ..) = timeout(PATIENCE, select_all(tasks)).await.unwrap();
        let error = ended.unwrap().unwrap_err().to_string();
        for part in [old.to_str().unwrap(), "To keep the data", "To discard"] {
            assert!(error.contains(part), "{error}");
        }
        site.nodes.remove(&'d');
    }
    assert!(site.nodes.values().all(|it| !it.bank.is_ready()));

    // The old ids keep the data, at any address.
    site.stop("ce").await;
    site.list = "ab";
    site.readdress('a');
    fs::rename(site.directory('d'), site.folder.join("a")).unwrap();
    site.start_all("ab").await;
    site.assert_full().await;
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn services_and_nodes_share_a_directory_and_a_replacement_joins_there() {
    let Some(mut site) = Site::new("abc") else {
        return;
    };
    let shared = site.directory('a');
    for node in "bcd".chars() {
        std::os::unix::fs::symlink(&shared, site.folder.join(node.to_string())).unwrap();
    }
    let other = Running::start(
        &streamraft::ReplicaConfig::new("orders", [""; 0], &shared).new_cluster("always"),
    );
    other.bank.write(deposit(7)).await.unwrap();
    site.start_all("abc").await;
    site.assert_full().await;
    site.list = "abd";
    site.start('d').await;
    site.roll("ab").await;
    site.assert_full().await;
    assert_eq!(other.bank.write(deposit(1)).await, Ok(8));
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_single_node_with_a_longer_list_waits_for_its_peers_before_it_takes_a_write() {
    let Some(mut site) = Site::founded("a").await else {
        return;
    };
    site.stop("a").await;
    site.list = "abc";
    let started = tokio::time::Instant::now();
    site.start('a').await;
    let bank = site.nodes[&'a'].bank.clone();
    let read = tokio::spawn(async move { bank.read(|_| ()).await.map(|()| started.elapsed()) });
    site.write('a').await;
    assert!(started.elapsed() > Duration::from_millis(2_500));
    assert!(read.await.unwrap().unwrap() > Duration::from_millis(2_500));
    site.start_all("bc").await;
    site.assert_full().await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_healthy_rolling_update_to_new_rules_logs_no_warning() {
    let Some(mut site) = Site::founded("abc").await else {
        return;
    };
    site.log.take();
    let mut upgraded = Vec::new();
    for node in "abc".chars() {
        site.stop(&node.to_string()).await;
        let open = async || Replicated::<NewBank>::new(site.config(node)).ok();
        let new = until_async(PATIENCE, open).await;
        let (bank, never) = (new.handle(), std::future::pending::<()>);
        tokio::spawn(new.run(never(), never()));
        until_async(PATIENCE, async || bank.is_ready()).await;
        upgraded.push(bank);
        site.logs("rules 2 are waiting for the members").await;
    }
    until_async(PATIENCE, async || upgraded.iter().all(|it| it.rules() == 2)).await;
    assert_eq!((site.log.count("WARN"), site.log.count("ERROR")), (0, 0));
}

/// Runs a node with these variables in another process, and returns its output.
fn output_with(variables: &[(&str, &str)]) -> String {
    let mut child = own_test(module_path!(), "child_process_prints_its_rules");
    let output = child
        .env("IS_CHILD", "1")
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
#[ignore = "run by the tests of misspelled variables"]
async fn child_process_prints_its_rules() {
    if std::env::var_os("IS_CHILD").is_none() {
        return;
    }
    tracing_subscriber::fmt().init();
    let Ok(node) = Replicated::<NewBank>::from_env("BANK") else {
        return;
    };
    let bank = node.handle().with_timeout(PATIENCE);
    let write = async {
        bank.write(super::super::upgrades::with_fee(0))
            .await
            .unwrap();
        println!("active rules: {}", bank.rules());
    };
    timeout(PATIENCE, node.run(std::future::pending::<()>(), write))
        .await
        .unwrap()
        .unwrap();
}

/// The variables come from the documentation, and the node fails at its first setting.
#[test]
fn every_documented_variable_is_known_and_its_misspelling_gets_a_warning() {
    let pages = [
        ("src/replicated/node.rs", "`COUNTER_"),
        ("src/replica/config.md", "`ORDERS_"),
    ];
    let mut names = Vec::new();
    for (page, start) in pages {
        let page = fs::read_to_string(support::root().join(page)).unwrap();
        let fields = page
            .split(start)
            .skip(1)
            .filter_map(|it| it.split('`').next());
        names.extend(fields.map(|field| format!("BANK_{field}")));
    }
    assert!(names.contains(&"BANK_CLIENT_SECRET_FILE".to_owned()) && names.len() > 20);
    let typed: Vec<_> = names
        .iter()
        .map(|it| it.to_lowercase().replace('_', ""))
        .collect();
    let output = output_with(&typed.iter().map(|it| (&**it, "x")).collect::<Vec<_>>());
    for (typed, right) in typed.iter().zip(&names) {
        assert!(
            output.contains(&format!("{typed:?}: did you mean {right}?")),
            "{right}: {output}"
        );
    }
    // Kubernetes sets these for Services that are named `bank` and `bank-client`.
    let injected = "BANK_SERVICE_HOST BANK_PORT BANK_CLIENT_PORT BANK_CLIENT_SERVICE_HOST BANK_CLIENT_SERVICE_PORT";
    names.extend(injected.split(' ').map(str::to_owned));
    let output = output_with(&names.iter().map(|it| (&**it, "x")).collect::<Vec<_>>());
    assert!(!output.contains("WARN"), "{output}");
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_misspelled_limit_still_holds_new_rules_back() {
    for (name, value, rules, warns) in [
        ("BANK_ALLOW_RULE", "1", 1, true),
        ("BANK_ALLOW_RULES", "1", 1, false),
        ("BANK_ALLOW_ROLES", "admin", 2, true),
    ] {
        let folder = Folder::new();
        let data_dir = ("BANK_DATA_DIR", folder.to_str().unwrap());
        let output = output_with(&[data_dir, ("BANK_NEW_CLUSTER", "always"), (name, value)]);
        assert!(
            output.contains(&format!("active rules: {rules}")),
            "{output}"
        );
        assert_eq!(
            output.contains("did you mean BANK_ALLOW_RULES?"),
            warns,
            "{output}"
        );
    }
}

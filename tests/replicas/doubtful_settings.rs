//! A setting that is probably a slip may join a service that exists, but never creates one.

use std::future::pending;
use std::{env, fs};

use streamraft::replicated::{Replicated, StateMachine};
use streamraft::{Register, Replica, ReplicaConfig, ReplicaError, register};
use support::PATIENCE;
use support::folder::Folder;
use support::program::own_test;
use support::reserved_port::ReservedPort;
use tokio::time::timeout;

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Nothing;

impl StateMachine for Nothing {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {}
}

/// Not even the permission for a new service lets a doubtful setting create one.
pub(crate) fn try_settings(variables: &[(&str, &str)]) -> Result<ReplicaConfig, ReplicaError> {
    let usual = [("ID", "a"), ("NEW_CLUSTER", "always")];
    let get = |name: &str| {
        let mut all = variables.iter().chain(&usual);
        let found = all.find(|it| name.strip_prefix("ORDERS_") == Some(it.0));
        found.map(|it| it.1.to_owned())
    };
    ReplicaConfig::from_variables("ORDERS", get)
}

fn settings(variables: &[(&str, &str)]) -> ReplicaConfig {
    try_settings(variables).unwrap()
}

/// Runs a replica until it leads, and stops it.
pub(crate) async fn lead(config: ReplicaConfig) -> Result<(), ReplicaError> {
    let replica = Replica::new(config)?;
    let leadership = replica.leadership();
    let ran = replica.run(pending::<()>(), leadership.elected());
    timeout(PATIENCE, ran).await.expect("a leader or an error")
}

/// Runs a node until it has acknowledged a write, and stops it.
async fn write(node: Result<Replicated<Nothing>, ReplicaError>) -> Result<(), ReplicaError> {
    let node = node?;
    let handle = node.handle().with_timeout(PATIENCE);
    node.run(pending::<()>(), handle.write(())).await
}

#[track_caller]
fn assert_refused(result: Result<(), ReplicaError>, setting: &str) {
    let error = result.expect_err(setting).to_string();
    let is_named = error.contains(&format!("{setting}: ")) && error.contains("a second service");
    assert!(is_named && !error.contains("hunter2"), "{error}");
}

#[tokio::test]
async fn a_doubtful_name_or_register_only_joins() {
    for (cluster, name, file, culprit) in [
        ("prod # hunter2", "prod # hunter2", "", "ORDERS_CLUSTER"),
        ("prod-${hunter2}", "prod-${hunter2}", "", "ORDERS_CLUSTER"),
        ("prod-$(hunter2)", "prod-$(hunter2)", "", "ORDERS_CLUSTER"),
        ("my shop", "my shop", "", "ORDERS_CLUSTER"),
        ("shop--eu", "shop--eu", "", "ORDERS_CLUSTER"),
        ("_shop", "_shop", "", "ORDERS_CLUSTER"),
        ("", "orders", "", "ORDERS_CLUSTER"),
        ("''", "orders", "", "ORDERS_CLUSTER"),
        ("prod", "prod", "value # hunter2", "ORDERS_REGISTER"),
        ("prod", "prod", "value-$hunter2", "ORDERS_REGISTER"),
    ] {
        let folder = Folder::new();
        let address = format!("file:{}", folder.join(file).display());
        let doubtful = settings(&[("CLUSTER", cluster), ("REGISTER", &address)]);
        assert_refused(lead(doubtful.clone()).await, culprit);
        assert_eq!(folder.read_dir().unwrap().count(), 0, "{cluster}");

        // In code, the same text is meant as it stands.
        let in_code = ReplicaConfig::with_register(name, &address);
        lead(in_code.new_cluster("always")).await.unwrap();
        lead(doubtful).await.unwrap();
    }
}

#[tokio::test]
async fn ordinary_names_and_paths_create_a_service() {
    let names = "orders/prod team#1 c++ backup@db1.service eu:orders_2 7 заказы 订单 ऑर्डर्स คำสั่งซื้อ cafe\u{301} سفارش\u{200c}ها";
    let directories = [
        "Program Files (x86)",
        "Bob’s R&D – データ\u{3000}2",
        "stage=prod",
        "OneDrive - R&D, Inc",
        "O'Brien",
        "RUNNER~1",
        "feature%2Fx",
        "stage=prod/a",
        "_locks",
        ".c#",
    ];
    let rows = names.split(' ').zip(directories.iter().cycle());
    let run = async |(name, directory)| {
        let folder = Folder::new();
        let path = folder.join(directory);
        fs::create_dir_all(&path).unwrap();
        let (address, data_dir) = (path.join("value"), path.to_str().unwrap());
        let address = format!("file:{}", address.display());
        let list = [("PEERS", "a=127.0.0.1:0"), ("DATA_DIR", data_dir)];
        for place in [&[("REGISTER", &*address)][..], &list] {
            let config = settings(&[place, &[("CLUSTER", name)]].concat());
            lead(config).await.expect(name);
        }
    };
    futures::future::join_all(rows.map(run)).await;
}

#[tokio::test]
async fn a_quoted_name_may_lead_into_a_subdirectory() {
    let folder = Folder::new();
    fs::create_dir(folder.join("orders")).unwrap();
    let address = format!("file:{}", folder.display());
    let config = settings(&[("CLUSTER", "\"orders/prod\""), ("REGISTER", &address)]);
    lead(config).await.unwrap();
    assert!(folder.join("orders/prod").is_file());
}

#[tokio::test]
async fn the_default_name_is_never_doubtful() {
    let folder = Folder::new();
    let config = ReplicaConfig::from_variables("APP__ORDERS_", |name| match name {
        "APP__ORDERS__REGISTER" => Some(format!("file:{}", folder.display())),
        _ => None,
    });
    lead(config.unwrap().new_cluster("always")).await.unwrap();
}

#[tokio::test]
async fn files_obey_the_rules_of_variables() {
    let (folder, secrets) = (Folder::new(), Folder::new());
    let address = format!("file:{}", folder.display());
    let json = serde_json::json!({ "cluster": "orders-${STAGE}", "register": address });
    assert_refused(lead(serde_json::from_value(json).unwrap()).await, "cluster");

    let file = secrets.join("address");
    fs::write(&file, format!("{address}/orders-$(hunter2)\n")).unwrap();
    let config = settings(&[("REGISTER_FILE", file.to_str().unwrap())]);
    assert_refused(lead(config.clone()).await, "ORDERS_REGISTER_FILE");
    assert_eq!(folder.read_dir().unwrap().count(), 0);

    fs::write(&file, format!("\u{feff}'{address}/orders'\r\n")).unwrap();
    lead(config).await.unwrap();
}

/// A bare node reads the setting, but uses the register that it is given. So no server is needed.
#[test]
fn credentials_and_options_in_an_address_may_have_any_character() {
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let folder = Folder::new();
    for (address, is_doubtful) in [
        ("postgres://u:p$(x) #{?%@db/orders", false),
        ("postgres://u:p@$x@[::1]:5432,db/orders", false),
        ("postgres://db/orders?password=a@b/${c}", false),
        ("postgres://%2Frun%2Fpostgresql/orders", false),
        ("host=db password='a #$b' dbname=orders", false),
        ("s3://bucket/_locks/stage=prod/?secret_access_key=$a", false),
        ("abfss://locks@shop.dfs.core.windows.net/orders", false),
        ("kubernetes:", false),
        ("postgres://u:hunter2@db/orders # live", true),
        ("postgres://u:hunter2@${HOST}/orders", true),
        ("s3://bucket/$(STAGE)/orders?region=eu", true),
        ("s3://bucket/orders # ask ops@example.com", true),
        ("gs://bucket/orders-", true),
        ("kubernetes:orders-$STAGE", true),
    ] {
        let config = settings(&[("REGISTER", address), ("ADDRESS", "own")]);
        let register = register::open(&format!("file:{}", folder.display()), "orders").unwrap();
        drop(streamraft::RegisterNode::new(&config, register).unwrap());
        let lines = log.take().concat();
        let is_named = lines.contains("ORDERS_REGISTER seems to contain");
        assert_eq!(is_named, is_doubtful, "{address}: {lines}");
        assert!(!lines.contains("hunter2"), "{lines}");
    }
}

#[tokio::test]
async fn what_unset_variables_leave_of_a_peer_list_founds_nothing() {
    let folder = Folder::new();
    let data_dir = folder.to_str().unwrap();
    let listing = |list| settings(&[("ID", "c"), ("DATA_DIR", data_dir), ("PEERS", list)]);
    for list in [",,c=127.0.0.1:0", "c=127.0.0.1:0,"] {
        assert_refused(lead(listing(list)).await, "ORDERS_PEERS");
    }
    lead(listing("c=127.0.0.1:0")).await.unwrap();
    lead(listing("c=127.0.0.1:0,")).await.unwrap();
}

#[tokio::test]
async fn a_doubtful_id_founds_nothing_but_keeps_its_data() {
    let folder = Folder::new();
    let data_dir = folder.to_str().unwrap();
    let doubtful = settings(&[
        ("ID", "$(POD_NAME)"),
        ("DATA_DIR", data_dir),
        ("PEERS", ","),
    ]);
    assert_refused(write(Replicated::new(doubtful.clone())).await, "ORDERS_ID");
    let in_code = ReplicaConfig::new("orders", [""; 0], data_dir).id("$(POD_NAME)");
    let in_code = in_code.new_cluster("always");
    write(Replicated::new(in_code)).await.unwrap();
    write(Replicated::new(doubtful)).await.unwrap();

    // With a register, the id is only a label.
    let address = format!("file:{data_dir}");
    let label = settings(&[("ID", "$(POD_NAME)"), ("REGISTER", &address)]);
    lead(label).await.unwrap();
}

#[tokio::test]
async fn a_backup_is_restored_under_the_doubtful_name_that_it_has() {
    let (old, new) = (Folder::new(), Folder::new());
    let file = old.join("backup");
    let in_code = ReplicaConfig::new("my shop", [""; 0], &*old).new_cluster("always");
    let node = Replicated::<Nothing>::new(in_code).unwrap();
    let handle = node.handle().with_timeout(PATIENCE);
    let back_up = async {
        handle.write(()).await.unwrap();
        handle.backup(&file).await.unwrap();
    };
    node.run(pending::<()>(), back_up).await.unwrap();

    let data_dir = new.to_str().unwrap();
    let named = |name| settings(&[("CLUSTER", name), ("DATA_DIR", data_dir), ("PEERS", ",")]);
    let imported = Replicated::<Nothing>::import(named("shop-$STAGE"), "my shop", &file);
    assert_refused(imported.await, "ORDERS_CLUSTER");
    let restored = Replicated::<Nothing>::restore(named("my shop"), &file);
    restored.await.unwrap();
    write(Replicated::new(named("my shop"))).await.unwrap();
}

#[tokio::test]
async fn a_leftover_value_is_no_excuse_while_the_intended_service_has_a_leader() {
    let folder = Folder::new();
    let address = format!("file:{}", folder.display());
    let leftover = register::open(&address, "prod#1 # see #2").unwrap();
    leftover.swap(None, Vec::new()).await.unwrap().unwrap();
    let intended = settings(&[("CLUSTER", "prod#1"), ("REGISTER", &address)]);
    let intended = Replica::new(intended).unwrap();
    let leadership = intended.leadership();
    let beside = async {
        leadership.elected().await;
        let doubtful = settings(&[("CLUSTER", "prod#1 # see #2"), ("REGISTER", &address)]);
        let refused = lead(doubtful).await;
        let error = refused.as_ref().unwrap_err().to_string();
        assert!(
            error.contains("also names a leader for \"prod#1\""),
            "{error}"
        );
        assert_refused(refused, "ORDERS_CLUSTER");
    };
    intended.run(pending::<()>(), beside).await.unwrap();
}

#[tokio::test]
async fn a_single_node_takes_a_doubtful_directory_or_name_only_with_its_data() {
    for (directory, name, culprit) in [
        ("data # hunter2", "prod", "ORDERS_DATA_DIR"),
        ("data", "prod # hunter2", "ORDERS_CLUSTER"),
    ] {
        let (folder, list) = (Folder::new(), "a=127.0.0.1:0");
        let path = folder.join(directory);
        fs::create_dir(&path).unwrap();
        let data_dir = path.to_str().unwrap();
        let doubtful = settings(&[("CLUSTER", name), ("PEERS", list), ("DATA_DIR", data_dir)]);
        assert_refused(lead(doubtful.clone()).await, culprit);
        assert_refused(write(Replicated::new(doubtful.clone())).await, culprit);
        assert_eq!(path.read_dir().unwrap().count(), 0);

        let in_code = ReplicaConfig::new(name, [list], &path).id("a");
        let in_code = in_code.new_cluster("always");
        lead(in_code.clone()).await.unwrap();
        lead(doubtful.clone()).await.unwrap();
        write(Replicated::new(in_code)).await.unwrap();
        write(Replicated::new(doubtful)).await.unwrap();
    }
}

#[tokio::test]
async fn several_nodes_found_no_state_under_a_doubtful_name_or_list() {
    found_with_two_nodes("", "b", ["ORDERS_CLUSTER"; 2]).await;
    // A shell drops an entry that is commented out.
    found_with_two_nodes("prod", "#b", ["ORDERS_PEERS", "ORDERS_ID"]).await;
}

async fn found_with_two_nodes(name: &str, second: &str, culprits: [&str; 2]) {
    let (folder, ports) = (
        Folder::new(),
        [(); 2].map(|()| ReservedPort::new().unwrap()),
    );
    let list = format!("a={} {second}={}", ports[0].address(), ports[1].address());
    let data_dir = folder.to_str().unwrap();
    let [a, b] = ["a", second].map(|id| {
        let variables = [
            ("ID", id),
            ("CLUSTER", name),
            ("PEERS", &list),
            ("DATA_DIR", data_dir),
        ];
        write(Replicated::new(settings(&variables)))
    });
    tokio::select! {
        ended = a => assert_refused(ended, culprits[0]),
        ended = b => assert_refused(ended, culprits[1]),
    }
}

#[tokio::test]
async fn a_near_spelling_counts_only_in_place_of_the_setting() {
    if env::var_os("ORDERS_DATA_DIR").is_some() {
        let ended = match env::var_os("ORDERS_REGISTER") {
            Some(_) => lead(ReplicaConfig::from_env("ORDERS").unwrap()).await,
            None => write(Replicated::from_env("ORDERS")).await,
        };
        return println!("ended with {:?}", ended.map_err(|it| it.to_string()));
    }
    let folder = Folder::new();
    let register = ("ORDERS_REGISTER", folder.to_str().unwrap());
    let address = format!("file:{}", register.1);
    let register = (register.0, &*address);
    let (name, list) = (("ORDERS_CLUSTR", "prod"), ("ORDERS_PEER", "a:1,b:1"));
    for (variables, expected) in [
        (
            &[register, name][..],
            "ORDERS_CLUSTER: not set, but \\\"ORDERS_CLUSTR",
        ),
        (&[register, name, ("ORDERS_CLUSTER", "other")], "Ok"),
        (&[register, ("ORDERS_CLUSTR", "orders")], "Ok"),
        // The previous row has created the service with the default name.
        (&[register, name], "Ok"),
        (&[list], "ORDERS_PEERS: not set, but \\\"ORDERS_PEER"),
        (&[], "Ok"),
        (&[list], "Ok"),
    ] {
        let mut command = own_test(
            module_path!(),
            "a_near_spelling_counts_only_in_place_of_the_setting",
        );
        command
            .env("ORDERS_DATA_DIR", &*folder)
            .env("ORDERS_NEW_CLUSTER", "always");
        let output = command.envs(variables.iter().copied()).output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        let ended = output.split_once("ended with ").expect(&output).1;
        assert!(ended.contains(expected), "{variables:?}: {output}");
    }
}

/// An editor has saved the env file as Latin-1.
#[cfg(unix)]
#[test]
fn a_value_that_is_not_utf8_does_not_count_as_missing() {
    use std::os::unix::ffi::OsStrExt;

    for setting in ["ORDERS_CLUSTER", "ORDERS_PEERS"] {
        let folder = Folder::new();
        let mut command = own_test(
            module_path!(),
            "a_near_spelling_counts_only_in_place_of_the_setting",
        );
        command
            .env("ORDERS_DATA_DIR", &*folder)
            .env("ORDERS_NEW_CLUSTER", "always")
            .env(setting, std::ffi::OsStr::from_bytes(b"m\xfcnchen"));
        let output = command.output().unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        let expected = format!("{setting}: the value is not UTF-8");
        assert!(output.contains(&expected), "{output}");
    }
}

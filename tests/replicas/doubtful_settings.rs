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
struct Nothing;

impl StateMachine for Nothing {
    type Command = ();
    type Answer = ();

    fn apply(&mut self, (): (), _: u32) {}
}

/// Not even the permission for a new service lets a doubtful setting create one.
fn settings(variables: &[(&str, &str)]) -> ReplicaConfig {
    let usual = [("ID", "a"), ("NEW_CLUSTER", "always")];
    let get = |name: &str| {
        let mut all = variables.iter().chain(&usual);
        let found = all.find(|it| name.strip_prefix("ORDERS_") == Some(it.0));
        found.map(|it| it.1.to_owned())
    };
    ReplicaConfig::from_variables("ORDERS", get).unwrap()
}

/// Runs a replica until it leads, and stops it.
async fn lead(config: ReplicaConfig) -> Result<(), ReplicaError> {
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
        ("", "orders", "", "ORDERS_CLUSTER"),
        ("''", "orders", "", "ORDERS_CLUSTER"),
        ("prod", "prod", "value # hunter2", "ORDERS_REGISTER"),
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
async fn several_nodes_found_no_state_under_a_doubtful_name() {
    let (folder, ports) = (
        Folder::new(),
        [(); 2].map(|()| ReservedPort::new().unwrap()),
    );
    let list = format!("a={},b={}", ports[0].address(), ports[1].address());
    let data_dir = folder.to_str().unwrap();
    let [a, b] = ["a", "b"].map(|id| {
        let variables = [
            ("ID", id),
            ("CLUSTER", ""),
            ("PEERS", &list),
            ("DATA_DIR", data_dir),
        ];
        write(Replicated::new(settings(&variables)))
    });
    tokio::select! {
        ended = a => assert_refused(ended, "ORDERS_CLUSTER"),
        ended = b => assert_refused(ended, "ORDERS_CLUSTER"),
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

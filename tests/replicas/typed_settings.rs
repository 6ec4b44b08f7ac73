//! Settings with typical typing mistakes work like clean ones, or the error says what to write.

use std::collections::BTreeMap;
use std::fs;

use streamraft::store::{FileStore, VoteStore};
use streamraft::{HardState, Membership, NodeId, Replica, ReplicaConfig, ReplicaError};
use support::folder::Folder;

/// How a replica has understood its settings.
#[derive(Debug, PartialEq)]
struct Seen {
    id: String,
    cluster: String,
    peers: Vec<(String, String)>,
}

fn see(config: ReplicaConfig) -> Result<Seen, ReplicaError> {
    let mut id = String::new();
    let peers = config.peers();
    let replica = Replica::tuned(config, |election| {
        id = election.node_id().to_string();
        election
    })?;
    // A replica has no getter for the name that its mesh announces.
    let shown = format!("{replica:?}");
    let name = shown.split("cluster: \"").nth(1).expect(&shown);
    let peers = peers?.into_iter();
    Ok(Seen {
        id,
        cluster: name
            .split("\", ")
            .next()
            .unwrap()
            .replace("\\n", "\n")
            .replace("\\r", "\r"),
        peers: peers
            .map(|(id, address)| (id.to_string(), address.to_string()))
            .collect(),
    })
}

const CLEAN: [(&str, &str); 3] = [
    ("ORDERS_ID", "a"),
    ("ORDERS_PEERS", "a=10.0.0.1:7501,b=orders-1.orders:7502"),
    ("ORDERS_LISTEN", "127.0.0.1:0"),
];

/// Starts a replica with the clean variables, except for these changes.
fn with(folder: &Folder, changes: &[(&str, &str)]) -> Result<Seen, ReplicaError> {
    let mut all = BTreeMap::from(CLEAN);
    all.insert("ORDERS_DATA_DIR", folder.to_str().expect("a plain path"));
    all.extend(changes.iter().copied());
    let get = |name: &str| all.get(name).map(ToString::to_string);
    see(ReplicaConfig::from_variables("ORDERS", get)?)
}

#[test]
fn variables_are_read_as_they_are_typed() {
    let folder = Folder::new();
    let clean = with(&folder, &[]).expect("clean settings");
    let spaced = format!(" {} \n", folder.display());
    let quoted = format!("\"{}\"", folder.display());
    for change in [
        ("ORDERS_ID", " a\n"),
        ("ORDERS_ID", "A"),
        ("ORDERS_ID", "\u{feff}'a'"),
        (
            "ORDERS_PEERS",
            "a = 10.0.0.1:7501 , b = orders-1.orders:7502,",
        ),
        ("ORDERS_PEERS", "a=10.0.0.1:7501;b=orders-1.orders:7502"),
        (
            "ORDERS_PEERS",
            "\"a=10.0.0.1:7501\r\nb=orders-1.orders:7502\r\n\"",
        ),
        ("ORDERS_PEERS", "a=10.0.0.1:7501\tb=orders-1.orders:7502"),
        ("ORDERS_DATA_DIR", &spaced),
        ("ORDERS_DATA_DIR", &quoted),
        ("ORDERS_CLUSTER", "orders\n"),
        ("ORDERS_LISTEN", "\"127.0.0.1:0\" "),
        ("ORDERS_CAN_LEAD", "True"),
        ("ORDERS_NO_PROXIES", "off"),
        ("ORDERS_DRAIN_TIMEOUT", "20S"),
        ("ORDERS_DRAIN_TIMEOUT", "1m 30s"),
    ] {
        let seen = with(&folder, &[change]);
        assert_eq!(seen.expect(change.1), clean, "{change:?}");
    }
}

#[test]
fn values_without_one_meaning_are_refused_with_an_example() {
    let folder = Folder::new();
    for (name, value, part) in [
        ("ORDERS_DRAIN_TIMEOUT", "20", "20s"),
        ("ORDERS_DRAIN_TIMEOUT", "PT20S", "20s"),
        (
            "ORDERS_PEERS",
            "a=0.0.0.0:7501,b=0.0.0.0:7502",
            "use the address at which the other replicas reach this one",
        ),
        (
            "ORDERS_PEERS",
            "a=10.0.0.1:0,b=10.0.0.2:0",
            "between 1 and 65535",
        ),
        ("ORDERS_PEERS", "a=10.0.0.1:75010", "between 1 and 65535"),
        (
            "ORDERS_PEERS",
            "a=10.0.0.1:7501,b=10.0.0.1:7501",
            "the same address",
        ),
        ("ORDERS_LISTEN", "nowhere", "ORDERS_LISTEN"),
    ] {
        let error = with(&folder, &[(name, value)]).unwrap_err().to_string();
        assert!(error.contains(part), "{value:?}: {error}");
    }
    for (number, part) in [("20", "\"20s\""), ("\"20\"", "20s")] {
        let text = format!(r#"{{ "cluster": "orders", "drain_timeout": {number} }}"#);
        let error = serde_json::from_str::<ReplicaConfig>(&text).unwrap_err();
        assert!(error.to_string().contains(part), "{error}");
    }
}

#[test]
fn a_file_may_give_the_port_as_a_number() {
    let read = |listen: &str| {
        let text = format!(r#"{{ "cluster": "orders", "listen": {listen} }}"#);
        serde_json::from_str::<ReplicaConfig>(&text)
    };
    let unset = ReplicaConfig::named("orders");
    assert_eq!(read("null").unwrap(), unset);
    for listen in ["7000", "0", "65535", "\"7000\"", "\"127.0.0.1:7000\""] {
        let expected = unset.clone().listen(listen.trim_matches('"'));
        assert_eq!(read(listen).unwrap(), expected);
    }
    for listen in ["65536", "-1", "70.5", "true"] {
        let error = read(listen).unwrap_err().to_string();
        assert!(
            error.contains(listen) && error.contains("a port"),
            "{error}"
        );
    }
}

/// Until the second release, a cluster name was used exactly as typed.
#[test]
fn a_vote_of_a_cluster_with_a_line_end_in_its_name_still_opens() {
    let folder = Folder::new();
    let id = NodeId::new("a").expect("an id");
    let path = folder.join("a.vote");
    let state = HardState::new(7, None, Membership::initial([id.clone()]));
    let name = "orders\n";
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let opened = FileStore::open(&path, id, name);
        let (mut store, _) = opened.expect("a new file");
        let save = |cx: &mut std::task::Context<'_>| {
            VoteStore::poll_save(std::pin::Pin::new(&mut store), cx, &state)
        };
        std::future::poll_fn(save).await.expect("a disk");
    });
    assert!(fs::exists(&path).expect("a folder"));
    // The other replicas still use the old name too.
    let seen = with(&folder, &[("ORDERS_CLUSTER", name)]).expect("the old vote");
    assert_eq!(seen.cluster, name);
    let new = with(&Folder::new(), &[("ORDERS_CLUSTER", name)]).expect("a new replica");
    assert_eq!(new.cluster, "orders");
}

#[tokio::test]
async fn a_promise_sets_the_lease_or_is_refused_by_name() {
    use futures::TryStreamExt;

    let folder = Folder::new();
    let file = format!("file:{}", folder.join("orders").display());
    let config = |promise: &str, register: &str| {
        let peers = if register.is_empty() {
            "a=127.0.0.1:0"
        } else {
            ""
        };
        let all = BTreeMap::from([
            ("ORDERS_ID", "a"),
            ("ORDERS_LISTEN", "127.0.0.1:0"),
            ("ORDERS_PEERS", peers),
            ("ORDERS_DATA_DIR", folder.to_str().expect("a plain path")),
            ("ORDERS_REGISTER", register),
            ("ORDERS_PROMISE", promise),
        ]);
        ReplicaConfig::from_variables("ORDERS", |name| all.get(name).map(ToString::to_string))
    };
    let with_own = |promise| {
        Replica::with_register(
            &config(promise, &file)?,
            streamraft::register::open(&file, "orders").unwrap(),
        )
    };
    for (promise, millis) in [(" \"20 s\"\r", 20_000), ("100ms", 100)] {
        let (election, ..) = config(promise, "").unwrap().parts().unwrap();
        assert_eq!(election.get_lease_duration().as_millis(), millis);
        assert!(streamraft::TinyRaft::new(election).is_ok());
    }
    let mut replica = config("1s", &file).and_then(Replica::new).unwrap();
    while replica
        .try_next()
        .await
        .unwrap()
        .unwrap()
        .leader()
        .is_none()
    {}
    let register = streamraft::register::open(&file, "orders").unwrap();
    let value = streamraft::Register::read(&register)
        .await
        .unwrap()
        .unwrap()
        .value;
    assert!(String::from_utf8_lossy(&value).contains("\"promise\":1000,"));
    for (error, cure) in [
        (config("5", "").err(), "such as 5s"),
        (
            config("0s", "").and_then(Replica::new).err(),
            "100ms to 60s",
        ),
        (
            config("2s", &file).and_then(Replica::new).err(),
            "`file:` register, choose 100ms to 1s",
        ),
        (with_own("16s").err(), "100ms to 15s"),
        (
            with_own("2s").unwrap().shares(4).err(),
            "shares, choose 100ms to 1s",
        ),
    ] {
        let error = error.expect(cure).to_string();
        assert!(
            error.contains("ORDERS_PROMISE") && error.contains(cure),
            "{error}"
        );
    }
    let text = r#"{ "cluster": "orders", "promise": "5s" }"#;
    let read: ReplicaConfig = serde_json::from_str(text).unwrap();
    assert_eq!(serde_json::to_value(read).unwrap()["promise"], "5s");
}

#[test]
fn a_comment_or_a_variable_in_a_name_or_a_path_is_kept_with_one_warning() {
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let assert_warned = |name: &str, count| {
        let warnings = log.count(&format!("{name} seems to contain a comment"));
        assert_eq!(warnings, count, "{name}: {:?}", log.lines());
        log.take().concat()
    };
    for (value, count) in [
        ("a # hunter2", 1),
        ("a${hunter2}", 1),
        ("a$hunter2", 1),
        ("a#1", 0),
    ] {
        let folder = Folder::new();
        let seen = with(&folder, &[("ORDERS_CLUSTER", value)]).unwrap();
        assert_eq!(seen.cluster, value);
        assert_warned("ORDERS_CLUSTER", count);
        for field in ["ID", "SERVICE", "DATA_DIR", "TLS_DIR", "PEERS_SECRET_FILE"] {
            let name = format!("ORDERS_{field}");
            drop(with(&folder, &[(&name, value)]));
            assert!(!assert_warned(&name, count).contains("hunter2"));
        }
        let config = ReplicaConfig::new(value, ["a=127.0.0.1:0"], &*folder);
        drop(config.id("a").parts().unwrap());
        assert_warned("cluster", count);

        let address = format!("file:{}", folder.join(value).display());
        drop(Replica::new(ReplicaConfig::with_register("orders", address)).unwrap());
        assert!(!assert_warned("register", count).contains("hunter2"));
    }
}

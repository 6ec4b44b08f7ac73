//! The errors for the settings of a replica with a peer list.

use std::collections::BTreeMap;

use streamraft::{Replica, ReplicaConfig, ReplicaError};
use support::folder::Folder;

fn variables(changes: &[(&str, &str)]) -> Result<Replica, ReplicaError> {
    let mut all = BTreeMap::from([
        ("ORDERS_PEERS", "orders-0.orders:7000, orders-1.orders:7000"),
        ("ORDERS_DATA_DIR", "/"),
        ("POD_NAME", "orders-0"),
    ]);
    all.extend(changes.iter().copied());
    let get = |name: &str| all.get(name).map(ToString::to_string);
    Replica::new(ReplicaConfig::from_variables("ORDERS", get)?)
}

/// Changed variables, and what the error must contain.
type Mistake<'a> = (&'a [(&'a str, &'a str)], &'a [&'a str]);

#[test]
fn config_errors_name_the_variable_the_value_and_the_fix() {
    let folder = Folder::new();
    let data = folder.to_str().expect("a plain path");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = taken.local_addr().expect("an address").to_string();
    // Each system has its own words for this error.
    let in_use = std::net::TcpListener::bind(&taken).unwrap_err().to_string();
    let file = folder.join("file");
    std::fs::write(&file, "").expect("an empty file");
    let file = file.to_str().expect("a plain path");
    let cases: [Mistake; 15] = [
        (
            &[("ORDERS_PEERS", " ")],
            &["ORDERS_PEERS", "not set", "HOST:PORT"],
        ),
        (&[("ORDERS_PEERS", ",")], &["ORDERS_PEERS", "empty"]),
        (
            &[("ORDERS_PEERS", "orders-0")],
            &["ORDERS_PEERS", "\"orders-0\"", "HOST:PORT"],
        ),
        (
            &[("ORDERS_PEERS", "a:127.0.0.1:7000")],
            &["ORDERS_PEERS", "\"a:127.0.0.1\"", "ID=HOST:PORT"],
        ),
        (
            &[("ORDERS_PEERS", "a=http://10.0.0.1:7000")],
            &["ORDERS_PEERS", "\"http://10.0.0.1\"", "ID=HOST:PORT"],
        ),
        (
            &[("ORDERS_PEERS", "a:1,a:2")],
            &["ORDERS_PEERS", "the id a", "ID=HOST:PORT"],
        ),
        (
            &[("ORDERS_DATA_DIR", "")],
            &["ORDERS_DATA_DIR", "not set", "directory"],
        ),
        (
            &[("ORDERS_DATA_DIR", file)],
            &["ORDERS_DATA_DIR", file, "create it"],
        ),
        (
            &[("ORDERS_DATA_DIR", data), ("POD_NAME", "bills-7")],
            &["ORDERS_PEERS", "bills-7", "ORDERS_ID"],
        ),
        (
            &[("ORDERS_DATA_DIR", data), ("ORDERS_TLS_DIR", "/nowhere")],
            &[
                "ORDERS_TLS_DIR",
                "/nowhere",
                "the directory must contain ca.crt",
            ],
        ),
        (
            &[("ORDERS_ID", "a b")],
            &["ORDERS_ID", "\"a b\"", "no white space"],
        ),
        (
            &[("ORDERS_ID", "../a")],
            &["ORDERS_ID", "\"../a\"", "file name"],
        ),
        (
            &[("ORDERS_DRAIN_TIMEOUT", "soon")],
            &["ORDERS_DRAIN_TIMEOUT", "soon", "20s"],
        ),
        (
            &[("ORDERS_CAN_LEAD", "maybe")],
            &["ORDERS_CAN_LEAD", "maybe", "true or false"],
        ),
        (
            &[("ORDERS_DATA_DIR", data), ("ORDERS_LISTEN", &taken)],
            &[&taken, &in_use],
        ),
    ];
    for (changes, parts) in cases {
        let Err(error) = variables(changes) else {
            panic!("{changes:?} is accepted");
        };
        let text = error.to_string();
        assert_eq!(text, format!("{error:?}"), "what `main` prints");
        for part in parts {
            assert!(text.contains(part), "{text:?} lacks {part:?}");
        }
    }
}

#[cfg(unix)]
#[tokio::test]
async fn the_files_of_a_log_are_closed_to_other_users() {
    use std::os::unix::fs::PermissionsExt;

    use streamraft::raft::{DiskLog, LogStore, Snapshot, SnapshotPart};

    let folder = Folder::new();
    let mut log = DiskLog::open(&*folder, &1_u64, "orders").unwrap();
    let snapshot = Snapshot::new(streamraft::LogPosition::new(7, 1), 12, 0x52bd_e2d6);
    log.write_snapshot(&SnapshotPart::new(snapshot, 0, "confidential".into()));
    log.install_snapshot(&snapshot);
    std::future::poll_fn(|cx| log.poll_flush(cx)).await.unwrap();
    let files = folder.read_dir().unwrap().map(Result::unwrap);
    let files: Vec<_> = files.filter(|it| it.file_name() != "lock").collect();
    assert!(files.len() >= 4, "{files:?}");
    for file in files {
        let mode = file.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o007, 0, "{file:?}");
    }
}

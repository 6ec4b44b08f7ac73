//! A replica with a register: its settings, what it makes of the value that it finds, and its retries.

use std::cell::RefCell;
use std::future::pending;
use std::time::Duration;

use futures::TryStreamExt;
use serde_json::Value;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Replica, ReplicaConfig, ReplicaError};
use support::folder::Folder;
use support::row::Row;
use support::sample::sample;
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

/// Starts a replica with this value in the register. Returns what it writes within a minute, after which time, and its
/// warnings.
async fn lead_after(value: &[u8]) -> (Option<Vec<u8>>, Duration, Vec<String>) {
    let since = Instant::now();
    let (log, _listening) = support::traces::listen(Level::WARN);
    let row = Row::new(value.to_vec());
    let none: [&str; 0] = [];
    let settings = ReplicaConfig::new("orders", none, "").address("127.0.0.1");
    let mut replica = Replica::with_register(&settings, row.clone()).expect("good settings");
    let leads = async {
        while let Some(state) = replica.try_next().await.expect("no store that fails") {
            if state.lease().is_some() {
                break;
            }
        }
    };
    let _ = timeout(Duration::from_secs(60), leads).await;
    let written = row.0.lock().unwrap()[1..].last().cloned();
    (written, since.elapsed(), log.lines())
}

async fn written_after(value: &[u8]) -> (Option<Value>, Vec<String>) {
    let (written, _, log) = lead_after(value).await;
    let written = written.map(|value| serde_json::from_slice(&value).expect("JSON"));
    (written, log)
}

#[tokio::test(start_paused = true)]
async fn a_record_keeps_its_form_and_what_a_newer_release_has_added() {
    let sample = sample("store/record.json");
    let before: Value = serde_json::from_slice(&sample).unwrap();
    let (after, _) = written_after(&sample).await;
    let after = after.expect("the leader in the sample is gone");
    let names = |record: &Value| {
        record
            .as_object()
            .unwrap()
            .keys()
            .cloned()
            .collect::<Vec<_>>()
    };
    // The first releases wrote no checksum, no salt, no words and no place.
    let mut expected = names(&before);
    expected.extend(["check", "salt", "words"].map(String::from));
    expected.extend(cfg!(target_os = "linux").then(|| "place".to_owned()));
    expected.sort();
    assert_eq!(names(&after), expected);
    assert_eq!(after["added_later"], before["added_later"]);
    assert!(after["token"].as_u64() > before["token"].as_u64());
    assert_ne!(after["leader"]["id"], before["leader"]["id"]);

    // An operator who knows that there is no leader writes an empty value.
    let (after, _) = written_after(b"").await;
    expected.retain(|name| name != "added_later");
    assert_eq!(names(&after.unwrap()), expected);
}

#[tokio::test(start_paused = true)]
async fn an_id_keeps_the_name_of_a_pod_or_its_end() {
    let pod = "orders-7c9f8d6b54-x2x9z";
    let longest = format!("{pod:a>63}");
    for (name, kept) in [(pod, pod), (&longest, &longest[17..])] {
        let settings = ReplicaConfig::named("orders").address("127.0.0.1");
        let row = Row::new(Vec::new());
        let mut replica = Replica::with_register(&settings.id(name), row.clone()).unwrap();
        while replica.try_next().await.unwrap().unwrap().lease().is_none() {}
        let record = Record::<ReplicaId>::decode(row.0.lock().unwrap().last().unwrap());
        let id = record.unwrap().leader.unwrap().id;
        let (found, fingerprint) = id.as_str().split_once('.').unwrap();
        assert_eq!((found, fingerprint.len()), (kept, 16));
    }
}

/// A leader may be running while the value is edited. So the next leader waits as if the value was missing, and derives
/// its token from the date.
#[tokio::test(start_paused = true)]
async fn no_edit_by_hand_makes_a_second_leader() {
    let (record, took, _) = lead_after(b"").await;
    assert!(took < Duration::from_secs(1), "{took:?}");
    let record = String::from_utf8(record.unwrap()).unwrap();
    let token = |record: &str| {
        let record: Value = serde_json::from_str(record).unwrap();
        record["token"].as_u64().unwrap()
    };
    let (_, _, log) = lead_after(format!("{record}\n").as_bytes()).await;
    assert!(!log.iter().any(|it| it.contains("by hand")), "{log:?}");
    for (part, other) in [
        ("\"free\":false", "\"free\":true"),
        ("\"token\":", "\"token\":99"),
        ("\"lifetime\":30000", "\"lifetime\":1"),
        ("\"lifetime\":30000", "\"lifetime\":\"30s\""),
        (",\"members\"", ", \"members\""),
        ("\"check\":", "\"check\":1"),
    ] {
        let edited = record.replace(part, other);
        assert_ne!(edited, record);
        let (after, took, log) = lead_after(edited.as_bytes()).await;
        assert!(log.iter().any(|it| it.contains("by hand")), "{log:?}");
        assert!(took >= Duration::from_secs(30), "{other}: {took:?}");
        let after = token(std::str::from_utf8(&after.unwrap()).unwrap());
        assert!(
            after > token(&record) && after < 2 * token(&record),
            "{other}: {after}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_no_replica_has_written_is_left_alone_and_the_log_says_what_to_do() {
    let record = String::from_utf8(sample("store/record.json")).unwrap();
    for (value, part) in [
        ("hello".to_owned(), "which no replica has written"),
        (
            record.replace("\"form\":1", "\"form\":2"),
            "update this replica",
        ),
        (
            record.replace("\"orders\"", "\"bills\""),
            "give each service its own place",
        ),
    ] {
        let (written, log) = written_after(value.as_bytes()).await;
        assert_eq!(written, None, "{value}");
        assert!(
            log.iter().any(|line| line.contains(part)),
            "{part}: {log:?}"
        );
    }
}

/// All jobs of a replica share its token, so failed work waits for the others before its next try.
#[tokio::test(start_paused = true)]
async fn other_jobs_finish_before_failed_work_is_tried_again() {
    let none: [&str; 0] = [];
    let settings = ReplicaConfig::new("orders", none, "").address("127.0.0.1");
    let nobody_leads = Row::new(Vec::new());
    let replica = Replica::with_register(&settings, nobody_leads).expect("good settings");
    let (failed, finished) = (RefCell::new(Vec::new()), RefCell::new(Vec::new()));
    let leadership = replica.leadership();
    let fails = leadership.try_each(async |term| {
        failed.borrow_mut().push(term.token());
        Err("no connection".into())
    });
    let works = leadership.each(async |mut term| {
        term.ending().await;
        sleep(Duration::from_millis(100)).await; // the last round
        finished.borrow_mut().push(term.token());
    });
    let jobs = futures::future::join(fails, works);
    let ended = timeout(Duration::from_secs(6), replica.run(jobs, pending::<()>())).await;
    assert!(ended.is_err(), "{ended:?}");
    let (failed, finished) = (failed.borrow(), finished.borrow());
    assert!(failed.is_sorted_by(|a, b| a < b), "{failed:?}");
    // The tries come at once, after 1 s and after 3 s.
    assert_eq!((failed.len(), &failed[..2]), (3, &finished[..]));
}

fn settings(variables: &[(&str, &str)]) -> Result<ReplicaConfig, ReplicaError> {
    ReplicaConfig::from_variables("ORDERS", |name| {
        let found = variables.iter().find(|(variable, _)| *variable == name);
        found.map(|(_, value)| (*value).to_owned())
    })
}

#[test]
fn settings_with_a_register_are_taken_as_typed_or_refused_with_the_cure() {
    let folder = Folder::new();
    let register = format!("file:{}", folder.join("orders").display());
    let register = ("ORDERS_REGISTER", &*register);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = taken.local_addr().expect("an address").to_string();
    // Each system has its own words for this error.
    let in_use = std::net::TcpListener::bind(&taken).unwrap_err().to_string();
    for (variables, parts) in [
        (
            &[register, ("ORDERS_PEERS", "a=127.0.0.1:7001")][..],
            &["ORDERS_PEERS", "ORDERS_REGISTER", "cannot be combined"][..],
        ),
        (
            &[("ORDERS_REGISTER", "postgress://db/orders")],
            &["ORDERS_REGISTER", "file:/tmp/orders"],
        ),
        (
            &[register, ("ORDERS_LISTEN", &taken)],
            &["ORDERS_LISTEN", &taken, &in_use],
        ),
        (
            &[register, ("ORDERS_TLS_DIR", "/nowhere")],
            &[
                "ORDERS_TLS_DIR",
                "/nowhere",
                "the directory must contain ca.crt",
            ],
        ),
    ] {
        let error = settings(variables).and_then(Replica::new).unwrap_err();
        for part in parts {
            assert!(error.to_string().contains(part), "{error} lacks {part:?}");
        }
    }
    let error = Replica::tuned(settings(&[register]).unwrap(), |it| it).unwrap_err();
    assert!(error.to_string().contains("`Replica::new`"), "{error}");

    let typed = format!(" \"{}\" ", register.1);
    let typed = settings(&[("ORDERS_REGISTER", &typed), ("ORDERS_PEERS", " ")]).unwrap();
    drop(Replica::new(typed).expect("the same register"));
}

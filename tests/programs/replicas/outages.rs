//! The setting `lifetime`, and what the log and the metrics say about an outage, an unreachable leader and a copied register.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::{Register, Replica, ReplicaConfig, Versioned};
use support::row::Row;
use support::traces::listen;
use support::until_async;
use tokio::time::{Instant, sleep};
use tracing::Level;

const MINUTE: Duration = Duration::from_secs(60);

/// The limit of a wait, which must exceed the longest lifetime in these tests.
const LIMIT: Duration = Duration::from_secs(600);

/// A register that fails while its flag is set.
struct Flaky(Row, Arc<AtomicBool>);

impl Flaky {
    fn row(&self) -> io::Result<&Row> {
        match self.1.load(Relaxed) {
            true => Err(io::ErrorKind::ConnectionRefused.into()),
            false => Ok(&self.0),
        }
    }
}

impl Register for Flaky {
    type Error = io::Error;

    async fn read(&self) -> io::Result<Option<Versioned>> {
        Ok(self.row()?.read().await.unwrap())
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> io::Result<Option<String>> {
        Ok(self.row()?.swap(before, value).await.unwrap())
    }
}

fn config() -> ReplicaConfig {
    ReplicaConfig::named("orders").address("127.0.0.1")
}

fn spawn(config: &ReplicaConfig, register: impl Register) -> streamraft::Leadership {
    let replica = Replica::with_register(config, register).unwrap();
    let leadership = replica.leadership();
    tokio::spawn(replica.run(pending::<()>(), pending::<()>()));
    leadership
}

#[test]
fn a_lifetime_is_read_as_people_type_it_or_refused_by_name() {
    let start = |more: &[(&str, &str)]| {
        let get = |name: &str| {
            more.iter()
                .find(|it| name.strip_prefix("ORDERS_") == Some(it.0))
                .map(|it| it.1.to_owned())
        };
        let folder = support::folder::Folder::new();
        let register = format!("file:{}", folder.join("orders").display());
        let get = |name: &str| match name {
            "ORDERS_REGISTER" if get("ORDERS_PEERS").is_none() => Some(register.clone()),
            "ORDERS_DATA_DIR" if get("ORDERS_PEERS").is_some() => {
                Some(folder.display().to_string())
            }
            name => get(name),
        };
        let config = ReplicaConfig::from_variables("ORDERS", get);
        config
            .and_then(Replica::new)
            .map(drop)
            .map_err(|error| error.to_string())
    };
    for lifetime in ["5s", " \"5 min\"\r", "1h", ""] {
        assert_eq!(start(&[("LIFETIME", lifetime)]), Ok(()));
    }
    let listed = [("LIFETIME", "5m"), ("ID", "a"), ("PEERS", "a=127.0.0.1:0")];
    for settings in [
        &[("LIFETIME", "4s")][..],
        &[("LIFETIME", "61m")],
        &[("LIFETIME", "long")],
        &listed,
    ] {
        let error = start(settings).unwrap_err();
        assert!(error.starts_with("ORDERS_LIFETIME: "), "{error}");
    }
    let short = config()
        .lifetime(Duration::from_secs(5))
        .promise(Duration::from_secs(3));
    let error = Replica::with_register(&short, Row::new(Vec::new())).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("with this lifetime, choose 100ms to 2.5s"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_log_and_a_metric_say_when_an_outage_will_stop_the_job() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let remaining = || {
        let metrics = recorder.handle().render();
        let line = metrics
            .lines()
            .find(|it| it.starts_with("streamraft_outage_remaining_seconds"));
        line.unwrap()
            .rsplit(' ')
            .next()
            .unwrap()
            .parse::<f64>()
            .unwrap()
    };
    let (log, _listening) = listen(Level::WARN);
    let is_down = Arc::new(AtomicBool::new(false));
    let register = Flaky(Row::new(Vec::new()), Arc::clone(&is_down));
    let leadership = spawn(&config().lifetime(5 * MINUTE), register);
    until_async(LIMIT, async || leadership.is_leader()).await;
    assert_eq!(remaining(), 0.0);

    is_down.store(true, Relaxed);
    let began = Instant::now();
    sleep(Duration::from_secs(12)).await;
    assert_eq!(log.count("the job stops in 2"), 1, "{:#?}", log.lines());
    assert!((257.0..=260.0).contains(&remaining()), "{}", remaining());
    until_async(LIMIT, async || !leadership.is_leader()).await;
    assert!((269..=270).contains(&began.elapsed().as_secs()));
    is_down.store(false, Relaxed);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(log.count("the job has stopped on this replica"), 1);
    assert!(leadership.is_leader() && remaining() == 0.0);
}

#[tokio::test(start_paused = true)]
async fn a_first_start_on_an_edited_value_waits_for_the_lifetime_and_says_so() {
    for seconds in [5, 300] {
        let (log, _listening) = listen(Level::WARN);
        let (lifetime, began) = (Duration::from_secs(seconds), Instant::now());
        let edited = br#"{"form":1,"service":"orders"}"#.to_vec();
        let leadership = spawn(&config().lifetime(lifetime), Row::new(edited));
        until_async(LIMIT, async || leadership.is_leader()).await;
        assert_eq!(began.elapsed().as_secs(), seconds);
        assert!(
            log.count(&format!("full lifetime of {seconds}s")) > 0,
            "{:#?}",
            log.lines()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_keeps_writing_is_called_unreachable_once_and_missing_only_when_it_stops() {
    let (log, _listening) = listen(Level::WARN);
    // The leader publishes a port on which nothing answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let hidden = config()
        .address(silent.local_addr().unwrap().to_string())
        .listen("127.0.0.1:0");
    let (row, is_down) = (Row::new(Vec::new()), Arc::new(AtomicBool::new(false)));
    let leader = spawn(&hidden, Flaky(row.clone(), Arc::clone(&is_down)));
    until_async(LIMIT, async || leader.is_leader()).await;
    let follower = spawn(&config(), row);
    sleep(3 * MINUTE).await;
    assert_eq!(
        (log.count("is unreachable"), log.count("no leader")),
        (1, 0),
        "{:#?}",
        log.lines()
    );

    is_down.store(true, Relaxed);
    until_async(LIMIT, async || follower.is_leader()).await;
    assert!(
        log.count("is not responding, but its lease may last for 30s") > 0,
        "{:#?}",
        log.lines()
    );
}

#[tokio::test]
async fn a_replica_with_a_copy_of_the_register_says_so_and_leads_its_own() {
    let (log, _listening) = listen(Level::WARN);
    let (config, original) = (
        config().lifetime(Duration::from_secs(5)),
        Row::new(Vec::new()),
    );
    let production = spawn(&config, original.clone());
    until_async(LIMIT, async || production.is_leader()).await;
    // On a starved machine, the lifetime can pass before the two have connected.
    while log.count("do not appear in this register") == 0 {
        let copy = Row::new(original.0.lock().unwrap().last().unwrap().clone());
        let staging = spawn(&config, copy);
        until_async(LIMIT, async || {
            staging.is_leader() && production.is_leader()
        })
        .await;
        assert!(log.count("no leader") < 20, "{:#?}", log.lines());
    }
    let written = original.0.lock().unwrap().clone();
    assert!(
        written[1..]
            .iter()
            .all(|it| String::from_utf8_lossy(it).contains(r#""members":[]"#))
    );
}

//! Replicas whose jobs panic, hang, return or never start, and what their log and their metrics say.

use std::cell::RefCell;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::{FutureExt, future::join_all};
use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Replica, ReplicaConfig};
use support::row::Row;
use support::traces::listen;
use tokio::join;
use tokio::time::{sleep, timeout};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);

fn replica(service: &str, row: &Row) -> Replica {
    let settings = ReplicaConfig::named(service).address("127.0.0.1");
    Replica::with_register(&settings, row.clone()).expect("good settings")
}

#[tokio::test(start_paused = true)]
async fn a_replica_frees_the_register_before_it_passes_a_panic_on() {
    let row = Row::new(Vec::new());
    let replica = replica("orders", &row);
    let job = replica.leadership().each(async |_| panic!("a bad release"));
    let ran = AssertUnwindSafe(timeout(10 * SECOND, replica.run(job, pending::<()>())));
    let panic = ran.catch_unwind().await.unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"a bad release"));
    let record = Record::<ReplicaId>::decode(row.0.lock().unwrap().last().unwrap());
    assert_eq!(record.unwrap().leader, None);
}

#[tokio::test(start_paused = true)]
async fn work_that_hangs_or_panics_gets_its_chance_on_the_other_replica() {
    // For two shares and the leader's job, the replicas on which they have begun.
    let begun = RefCell::new([[false; 2]; 3]);
    let row = Row::new(Vec::new());
    let run = async |index: usize| {
        let mut replica = replica("orders", &row);
        let work = async |number: u32, mut term: streamraft::Term| {
            begun.borrow_mut()[number as usize][index] = true;
            assert_ne!(number, 0, "a bad message");
            term.set_round_timeout(5 * SECOND);
            pending::<()>().await;
        };
        let shares = replica.shares(2).unwrap().each(&work);
        let job = replica.leadership().each(|term| work(2, term));
        replica
            .run(async { join!(shares, job) }, pending::<()>())
            .await
    };
    let moved = async {
        while *begun.borrow() != [[true; 2]; 3] {
            sleep(SECOND).await;
        }
    };
    tokio::select! {
        ended = join_all([run(0), run(1)]) => panic!("{ended:?}"),
        moved = timeout(600 * SECOND, moved) => assert!(moved.is_ok(), "{begun:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_and_the_metrics_tell_two_services_and_their_mistakes_apart() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (log, _listening) = listen(Level::INFO);
    let [mut orders, mails] = ["orders", "mails"].map(|it| replica(it, &Row::new(Vec::new())));
    let shares = orders.shares(4).unwrap().try_each(async |share, mut term| {
        term.set_round_timeout(SECOND);
        match share {
            0 => Err("no connection".into()),
            1 => panic!("a bad message"),
            2 => pending().await,
            _ => Ok(()),
        }
    });
    let both = async {
        join!(
            orders.run(shares, pending::<()>()),
            mails.run(async {}, pending::<()>())
        )
    };
    let _ = timeout(20 * SECOND, both).await;

    let metrics = recorder.handle().render();
    let value = |name: &str| -> f64 {
        let value = metrics
            .lines()
            .find_map(|it| it.strip_prefix("streamraft_")?.strip_prefix(name));
        value.expect(&metrics).trim().parse().unwrap()
    };
    for service in ["orders", "mails"] {
        let label = format!("service={service:?}");
        assert_eq!(value(&format!("is_leader{{{label}}}")), 1.0);
        assert_eq!(value(&format!("jobs_returned{{{label}}}")), 1.0);
        for reason in ["error", "panic", "timeout"] {
            let count = value(&format!("job_failures_total{{{label},reason={reason:?}}}"));
            assert_eq!(count > 0.0, service == "orders", "{metrics}");
        }
    }
    let lines = log.lines();
    let values = metrics.lines().filter(|it| it.starts_with("streamraft_"));
    for line in values.chain(lines.iter().map(String::as_str)) {
        assert!(line.contains("service=\""), "{line}");
    }
    let is_named = |it: &String| it.contains("share=1") && it.contains("a bad message");
    assert!(lines.iter().any(is_named), "{lines:#?}");
    assert_eq!(log.count("is not being polled"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_job_says_once_that_nobody_runs_its_replica() {
    let (log, _listening) = listen(Level::INFO);
    let mut replica = replica("orders", &Row::new(Vec::new()));
    let job = replica.shares(3).unwrap().each(async |_, _| {});
    let _ = timeout(60 * SECOND, job).await;
    assert_eq!(
        (
            log.count("its replica is not being polled"),
            log.count("has started")
        ),
        (1, 0)
    );
}

//! The log tells the operator of a crashed leader or standby, a deleted value and a program that does no work.

use std::time::Duration;

use streamraft::__cli::Restarts;
use streamraft::Versioned;
use support::store::Fault;
use support::traces::listen;
use tokio::time::sleep;
use tracing::Level;

use crate::service::{Service, secs};

const TAKEOVER: &str = "has taken over from";
const DELETED: &str = "was deleted or emptied";

/// Returns after 5 s. The replica 0 leads, and the next three are its standbys.
async fn start(service: &Service, replicas: u64) {
    for number in 0..replicas {
        service.at(number * 700).await;
        service.start();
    }
    service.at(5_000).await;
    assert_eq!(service.leader(), 0);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_start_a_rolling_update_and_a_restart_of_all_replicas_cause_no_warning() {
    for replicas in [1, 2, 5] {
        Service::run(async |service| {
            start(service, replicas).await;
            let count = usize::try_from(replicas).unwrap();
            for old in 0..count {
                service.stop(old);
                sleep(Duration::from_millis(400)).await;
                service.start();
                sleep(Duration::from_millis(700)).await;
            }
            (count..2 * count).for_each(|number| service.stop(number));
            sleep(secs(1)).await;
            service.start();
            sleep(secs(2)).await;
            assert_eq!(service.leader(), 2 * count);
            service.assert_logged("WARN", 0);
        });
    }
}

#[test]
fn a_first_start_without_a_value_is_neither_a_failover_nor_a_deletion() {
    Service::run(async |service| {
        service.store.with(|it| it.value = None);
        service.config = service.config.clone().lifetime(secs(5));
        service.start();
        service.start();
        service.at(8_000).await;
        assert!(service.leader() < 2);
        service.assert_logged(TAKEOVER, 0);
        service.assert_logged(DELETED, 0);
    });
}

/// With one replica, the successor is a new process, which waits for the lifetime.
#[test]
fn the_successor_of_a_crashed_leader_names_it_once() {
    for replicas in [1, 3] {
        Service::run(async |service| {
            service.config = service.config.clone().lifetime(secs(5));
            start(service, replicas).await;
            service.crash(0);
            service.start();
            service.at(13_000).await;
            service.stop(service.leader());
            service.at(15_000).await;
            service.assert_logged(TAKEOVER, 1);
            service.assert_logged("has taken over from p0.", 1);
        });
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_standby_that_crashes_during_an_outage_is_named_and_no_wrong_deadline_is_announced() {
    // The leader notices the outage either when it tries to remove the standby, or earlier at a renewal.
    for (fault, crashes_at, deadlines) in [
        (Fault::Fails, 5_500, 0),
        (Fault::Hangs, 5_500, 0),
        (Fault::Fails, 17_000, 1),
        (Fault::Hangs, 17_000, 1),
    ] {
        Service::run(async |service| {
            service.config = service.config.clone().lifetime(secs(300));
            start(service, 3).await;
            service.set_fault(fault);
            // This standby has left cleanly, so it is not to blame.
            if deadlines > 0 {
                service.stop(1);
            }
            service.at(crashes_at).await;
            service.crash(2);
            service.at(crashes_at + 3_000).await;
            service.assert_logged("the job stops in", deadlines);
            service.assert_logged("the job has stopped", 1);
            service.assert_logged("because the standby p2.", 1);
        });
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_deleted_or_emptied_value_is_reported_once() {
    let empty = Versioned {
        version: "empty".to_owned(),
        value: Vec::new(),
    };
    // A newcomer that reads the loss first hides it behind a first record.
    for (value, has_newcomer) in [(None, false), (None, true), (Some(empty), false)] {
        Service::run(async |service| {
            start(service, 2).await;
            service.store.with(|it| it.value = value);
            if has_newcomer {
                service.start();
            }
            service.at(25_000).await;
            assert_eq!(service.leader(), 0);
            service.assert_logged(DELETED, 1);
        });
    }
}

#[test]
fn a_value_that_is_deleted_again_and_again_does_not_flood_the_log() {
    Service::run(async |service| {
        service.config = service.config.clone().lifetime(secs(5));
        start(service, 1).await;
        for _ in 0..30 {
            service.store.with(|it| it.value = None);
            sleep(secs(2)).await;
        }
        service.assert_logged(DELETED, 16);
    });
}

#[tokio::test(start_paused = true)]
async fn a_program_that_keeps_exiting_with_zero_at_once_is_reported_a_few_times_an_hour() {
    let ((log, _listening), mut restarts) = (listen(Level::WARN), Restarts::default());
    // The code and the seconds of each run.
    for (code, seconds) in [
        (0, 0),
        (0, 0),
        (0, 5),
        (0, 0),
        (0, 0),
        (1, 0),
        (0, 0),
        (0, 0),
    ] {
        restarts.on_exit(code, secs(seconds));
    }
    assert_eq!(log.count("WARN"), 0);
    restarts.on_exit(0, secs(0));
    assert_eq!(log.count("keeps exiting with 0"), 1);
    for _ in 0..3_600 {
        sleep(secs(1)).await;
        restarts.on_exit(0, secs(0));
    }
    assert!((2..10).contains(&log.count("WARN")), "{:#?}", log.lines());
}

#[test]
fn a_service_that_starts_unfit_has_time_to_warm_up_before_the_warning() {
    Service::run(async |service| {
        service.start_with(|mut replica, stop| {
            replica.handle().set_fit(false);
            let shares = replica.shares(2).unwrap();
            replica.run(shares.each(async |_, mut term| term.ending().await), stop)
        });
        service.at(10_000).await;
        service.assert_logged("WARN", 0);
        service.at(20_000).await;
        service.assert_logged("no replica is fit", 1);
    });
}

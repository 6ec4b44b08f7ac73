//! Stores that accept one write per second to an object. `tests/election/register/throttling.rs` checks the timing, on virtual time.

use std::time::Duration;

use streamraft::Register;
use streamraft::register::open;
use support::{PATIENCE, until_async};

use super::stand_ins;
use crate::leaders::{Running, WORKS, assert_one_leader_at_a_time, prepare, settled_leader};

#[tokio::test]
async fn a_throttled_write_is_retried_and_never_looks_like_a_conflict() {
    for (store, address) in stand_ins() {
        store.throttle(Duration::from_secs(1));
        let register = open(&address, "orders").unwrap();
        let first = register.swap(None, vec![b'1']).await.unwrap();
        let second = register.swap(first.clone(), vec![b'2']).await.unwrap();
        assert!(second.is_some());
        assert_eq!(register.swap(first, vec![b'3']).await.unwrap(), None);

        store.throttle(Duration::MAX);
        let error = register.swap(second, vec![b'4']).await.unwrap_err();
        assert!(error.to_string().contains("is throttling"), "{error}");
    }
}

/// A replica's test writes follow a write of the leader, so each of them is throttled.
#[tokio::test]
async fn replicas_lead_and_hand_over_without_a_failed_operation() {
    for (store, address) in stand_ins() {
        store.throttle(Duration::from_secs(1));
        prepare(&address).await;
        let register = open(&address, "orders").unwrap();
        let mut replicas = vec![Running::ticking(&address)];
        settled_leader(&register, &replicas, 0).await;
        replicas.push(Running::ticking(&address));
        let leader = settled_leader(&register, &replicas, 1).await;
        replicas[leader].process.signal("TERM");
        let successor = &replicas[1 - leader];
        until_async(PATIENCE, async || !successor.ticks().is_empty()).await;
        assert_one_leader_at_a_time(replicas.iter());
        for log in replicas.iter().map(Running::log) {
            assert!(!log.contains("429 Too Many"), "{log}");
        }
    }
}

/// After the takeover, the store would throttle the test writes, and the job would start a second later.
#[tokio::test]
async fn a_replica_tests_a_throttling_store_before_it_takes_over() {
    for (store, address) in stand_ins() {
        prepare(&address).await;
        (0..5).for_each(|_| store.fail(429, "TooManyRequests"));
        Running::start(&address).says(WORKS).await;
        let mut log = store.write_log().split_off(1);
        log.retain(|status| *status != 429);
        let takeover = log.iter().position(|status| *status == 201).unwrap();
        assert!(takeover > 0 && !log[takeover..].contains(&412), "{log:?}");
    }
}

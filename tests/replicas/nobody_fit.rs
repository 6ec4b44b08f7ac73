//! The leader warns that no replica is fit each time that this stops the shares, and at no other time.

use streamraft::ReplicaHandle;
use support::store::Fault;
use tokio::time::{sleep, timeout};

use crate::service::{Service, secs};

const WARNING: &str = "no replica is fit";

/// Starts a replica whose shares take 2 s to finish.
fn start(service: &Service) -> ReplicaHandle {
    let mut handle = None;
    service.start_with(|mut replica, stop| {
        handle = Some(replica.handle());
        let job = replica.shares(2).unwrap().each(async |_, mut term| {
            term.ending().await;
            sleep(secs(2)).await;
        });
        replica.run(job, stop)
    });
    handle.unwrap()
}

/// Returns after 3 s. The first replica leads, and each one owns a share.
async fn start_all<const N: usize>(service: &Service) -> [ReplicaHandle; N] {
    let handles = [(); N].map(|()| start(service));
    service.at(3_000).await;
    assert_eq!(service.leader(), 0);
    handles
}

#[test]
fn a_health_check_that_fails_during_a_shutdown_causes_no_warning() {
    Service::run(async |service| {
        let [leader] = start_all(service).await;
        service.stop(0);
        leader.set_fit(false);
        service.at(6_000).await;
        service.assert_logged(WARNING, 0);
    });
}

#[test]
fn a_fit_replica_prevents_the_warning_even_if_it_takes_no_shares() {
    Service::run(async |service| {
        let [leader] = start_all(service).await;
        service.start();
        service.at(4_000).await;
        leader.set_fit(false);
        service.at(5_000).await;
        service.assert_logged(WARNING, 0);
    });
}

#[test]
fn a_fit_replica_that_is_stopping_does_not_delay_the_warning() {
    Service::run(async |service| {
        let [leader, _] = start_all(service).await;
        service.stop(1);
        service.at(3_500).await;
        leader.set_fit(false);
        service.at(4_000).await;
        service.assert_logged(WARNING, 1);
    });
}

#[test]
fn a_new_leader_gives_fit_replicas_time_to_find_it() {
    Service::run(async |service| {
        let [_, standby] = start_all(service).await;
        standby.set_fit(false);
        service.at(3_500).await;
        service.crash(0);
        service.at(5_000).await;
        assert_eq!(service.leader(), 1);
        start(service);
        service.at(7_000).await;
        service.assert_logged(WARNING, 0);
    });
}

#[test]
fn a_leader_warns_again_if_it_was_fit_while_it_had_no_lease() {
    Service::run(async |service| {
        service.config = service.config.clone().lifetime(secs(5));
        let [leader] = start_all(service).await;
        leader.set_fit(false);
        service.at(3_500).await;
        service.set_fault(Fault::Fails);
        for (time, is_fit) in [(9_000, true), (9_500, false)] {
            service.at(time).await;
            leader.set_fit(is_fit);
        }
        service.set_fault(Fault::None);
        service.at(15_000).await;
        service.assert_logged(WARNING, 2);
    });
}

/// The first leader stalls, and its successor is unfit from the start.
#[test]
fn an_unfit_replica_warns_again_when_the_lead_returns_to_it() {
    Service::run(async |service| {
        service.start_with(async |mut replica, stop| {
            let (handle, shares) = (replica.handle(), replica.shares(2).unwrap());
            let job = shares.each(async |_, mut term| {
                handle.set_fit(false);
                term.ending().await;
            });
            let mut run = Box::pin(replica.run(job, stop));
            assert!(timeout(secs(3), &mut run).await.is_err());
            sleep(secs(1)).await;
            run.await
        });
        start(service).set_fit(false);
        service.at(6_000).await;
        assert_eq!((service.leader(), service.log.count(WARNING)), (1, 1));
        service.stop(1);
        service.at(10_000).await;
        service.assert_logged(WARNING, 2);
    });
}

//! While its lease is renewed in time, a state holds no request and is saved only periodically, whatever the settings and the network.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use streamraft::StateRoute;
use tokio::time::sleep;

use crate::service::{Service, secs};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Starts a replica with shares and with the leader's state. Returns a function that tells whether it serves a request at once.
fn start(service: &Service, saves: &Rc<Cell<u32>>) -> impl AsyncFn() -> bool + use<> {
    let (saves, mut handle) = (Rc::clone(saves), None);
    service.start_with(|mut replica, stop| {
        let share_job = replica.shares(2).unwrap();
        let share_job = share_job.each(async |_, mut term| term.ending().await);
        let (state, job) = replica.leadership().with_write_behind(
            Duration::MAX,
            async |_| Ok(()),
            |(), _| (),
            async move |(), _| {
                saves.set(saves.get() + 1);
                Ok(())
            },
        );
        handle = Some(state);
        replica.run(async { tokio::join!(job, share_job) }, stop)
    });
    let state = handle.unwrap();
    async move || matches!(state.route(Duration::ZERO).await, Ok(StateRoute::Here(_)))
}

/// With shares, the promise grows to at most 1 s, so a distant standby leaves less of each lease than the usual notice.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_whose_lease_keeps_being_renewed_serves_every_request() {
    for (replicas, promise, latency) in [(1, 100, 0), (2, 100, 5), (2, 500, 330), (2, 1_000, 300)] {
        Service::run(async |service| {
            let config = service.config.clone().promise(ms(promise));
            (service.config, service.latency) = (config.lifetime(secs(5)), ms(latency));
            let saves = Rc::default();
            let serves = start(service, &saves);
            sleep(secs(1)).await;
            for _ in 1..replicas {
                drop(start(service, &saves));
            }
            sleep(secs(12)).await;
            assert_eq!(service.store.record().unwrap().members.len(), replicas - 1);
            saves.set(0);
            let mut held = 0;
            for _ in 0..100 {
                held += u32::from(!serves().await);
                sleep(ms(23)).await;
            }
            assert_eq!((held, saves.get()), (0, 0), "{promise} {latency}");
        });
    }
}

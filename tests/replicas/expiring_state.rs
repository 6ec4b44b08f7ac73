//! When the lease of many shares runs out, the states that were used are saved first.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use streamraft::StateRoute;
use support::store::Fault;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use crate::service::{Service, secs};

const SHARES: usize = 300;
const USED: usize = 10;

/// What happens to the first save of each used state.
#[derive(Clone, Copy, Debug, PartialEq)]
enum FirstSave {
    Succeeds,
    Fails,
    WaitsForGuard,
    Hangs,
}

/// Lets the lease run out while five connections take 30 ms for each save. Returns how many used and unused states were saved.
async fn expire(service: &mut Service, first_save: FirstSave) -> (usize, usize) {
    service.config = service.config.clone().lifetime(secs(5));
    let (saved, mut handle) = (Rc::new(RefCell::new([false; SHARES])), None);
    let (database, pool) = (Rc::clone(&saved), Semaphore::new(5));
    service.start_with(|mut replica, stop| {
        let shares = replica.shares(SHARES.try_into().unwrap()).unwrap();
        let (states, job) = shares.with_write_behind(
            Duration::MAX,
            async |_, _| Ok(Cell::new(FirstSave::Succeeds)),
            |_, next_save, _| next_save.replace(FirstSave::Succeeds),
            async move |share, save, _| {
                match save {
                    FirstSave::Fails => return Err("refused".into()),
                    FirstSave::Hangs => pending().await,
                    FirstSave::Succeeds | FirstSave::WaitsForGuard => {}
                }
                let _connection = pool.acquire().await?;
                sleep(Duration::from_millis(30)).await;
                database.borrow_mut()[share as usize] = true;
                Ok(())
            },
        );
        handle = Some(states);
        replica.run(job, stop)
    });
    let (states, mut guards) = (handle.unwrap(), Vec::new());
    let used = (0..SHARES).step_by(SHARES / USED);
    for share in used.clone() {
        let state = states.get(share.try_into().unwrap()).unwrap();
        let Ok(StateRoute::Here(guard)) = state.route(secs(15)).await else {
            panic!("share {share} has no owner");
        };
        guard.state().set(first_save);
        guards.extend((first_save == FirstSave::WaitsForGuard).then_some(guard));
    }
    service.set_fault(Fault::Fails);
    sleep(secs(8)).await;
    let saved = saved.borrow();
    let used = used.filter(|it| saved[*it]).count();
    (used, saved.iter().filter(|it| **it).count() - used)
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn used_states_are_saved_first_and_one_line_reports_the_others() {
    for (first_save, saves, losses) in [
        (FirstSave::Succeeds, USED, 0),
        (FirstSave::Fails, USED, 0),
        (FirstSave::WaitsForGuard, USED, USED),
        (FirstSave::Hangs, 0, USED),
    ] {
        Service::run(async |service| {
            let (used, unused) = expire(service, first_save).await;
            assert_eq!(used, saves, "{first_save:?}");
            assert!(unused >= 50, "{first_save:?}: {unused}");
            service.assert_logged("the state was dropped", losses + 1);
            service.assert_logged("no request or job had used it", 1);
        });
    }
}

/// An event that interrupts the wait before the saves of an expiring lease.
#[derive(Clone, Copy)]
enum Interruption {
    Stop,
    /// The lease is renewed, and later runs out again.
    Renewal,
}

/// Lets the lease of two shares run out while a request holds the first one. Returns when each share began its last save, which hangs.
fn last_saves(interruption: Option<(Duration, Interruption)>) -> [Duration; 2] {
    let saves = Rc::new(RefCell::new([Duration::MAX; 2]));
    Service::run(async |service| {
        service.config = service.config.clone().lifetime(secs(5));
        let (start, hangs, mut handle) = (Instant::now(), Rc::new(Cell::new(true)), None);
        service.start_with(|mut replica, stop| {
            let (saves, hangs) = (Rc::clone(&saves), Rc::clone(&hangs));
            let (states, job) = replica.shares(2).unwrap().with_write_behind(
                Duration::MAX,
                async |_, _| Ok(()),
                |_, (), _| (),
                async move |share, (), _| {
                    saves.borrow_mut()[share as usize] = start.elapsed();
                    if hangs.get() { pending().await } else { Ok(()) }
                },
            );
            handle = Some(states);
            replica.run(job, stop)
        });
        let states = handle.unwrap();
        let _guard = states.get(0).unwrap().route(secs(15)).await.unwrap();
        service.set_fault(Fault::Fails);
        sleep_until(start + interruption.map_or(secs(0), |it| it.0)).await;
        match interruption.map(|it| it.1) {
            Some(Interruption::Stop) => service.stop(0),
            Some(Interruption::Renewal) => {
                hangs.set(false);
                service.set_fault(Fault::None);
                sleep(secs(2)).await;
                hangs.set(true);
                service.set_fault(Fault::Fails);
            }
            None => {}
        }
        sleep(secs(8)).await;
    });
    saves.take()
}

#[test]
fn neither_a_stop_nor_an_earlier_expiry_moves_the_saves_of_a_lease_that_is_running_out() {
    let [used, unused] = last_saves(None);
    assert!(used < unused && unused < Duration::MAX);
    let waiting = used - Duration::from_millis(230);
    assert_eq!(
        last_saves(Some((waiting, Interruption::Stop))),
        [used, unused]
    );
    let later = last_saves(Some((waiting, Interruption::Renewal)));
    assert_eq!(later[1] - later[0], unused - used);
}

/// The register is down from the start, so the lease ends after 30 s at the latest. The periodic save after 10 s hangs.
#[test]
fn a_lease_that_runs_low_cancels_a_periodic_save_and_holds_no_request_for_a_cache() {
    Service::run(async |service| {
        let (stored, mut handles) = (Rc::new(Cell::new(0)), None);
        service.start_with(|replica, stop| {
            let stored = Rc::clone(&stored);
            let (counter, job) = replica.leadership().with_write_behind(
                secs(10),
                async |_| Ok(Cell::new(0)),
                |counter, _| counter.get(),
                async move |value, call| {
                    if call.number() == 1 {
                        pending::<()>().await;
                    }
                    stored.set(value);
                    Ok(())
                },
            );
            let (cache, cache_job) = replica.leadership().with_cache(async |_| Ok(()));
            handles = Some((counter, cache));
            replica.run(async { tokio::join!(job, cache_job) }, stop)
        });
        let ((counter, cache), mut served) = (handles.unwrap(), 0);
        drop(counter.route(secs(15)).await.unwrap());
        service.set_fault(Fault::Fails);
        while counter.leadership().is_leader() {
            assert!(cache.route(Duration::ZERO).await.is_ok());
            if let Ok(StateRoute::Here(guard)) = counter.route(Duration::ZERO).await {
                served += 1;
                guard.state().set(served);
            }
            sleep(Duration::from_millis(100)).await;
        }
        assert!(served > 100 && stored.get() == served, "{served}");
    });
}

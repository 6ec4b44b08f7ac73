//! When the lease of many shares runs out, the states that were used are saved first.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use streamraft::StateRoute;
use support::store::Fault;
use tokio::sync::Semaphore;
use tokio::time::sleep;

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
        let (states, job) = shares.with_state(
            async |_, _| Ok(Cell::new(FirstSave::Succeeds)),
            async move |share, _, next_save| {
                match next_save.replace(FirstSave::Succeeds) {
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
fn used_states_are_saved_first_and_one_line_counts_the_others() {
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
            service.assert_logged(&format!("states={}", SHARES - USED - unused), 1);
        });
    }
}

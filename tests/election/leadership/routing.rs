//! A request is served here with a guard, is sent to the owner, or waits for one.

use std::time::Duration;

use futures::FutureExt;
use streamraft::{Leadership, ManualLeadership, Route, RouteGuard};
use tokio::time::{Instant, sleep};

const NEVER: Duration = Duration::MAX;
const SECOND: Duration = Duration::from_secs(1);

fn here(view: &Leadership) -> Option<RouteGuard> {
    match view.route(Duration::ZERO).now_or_never().expect("no wait") {
        Ok(Route::Here(guard)) => Some(guard),
        _ => None,
    }
}

/// The values are those of Python's `zlib.crc32`. A change would give a key two owners during a rolling update.
#[test]
fn the_share_of_a_key_never_changes() {
    let vectors: [(&[u8], u32); 5] = [
        (b"", 0),
        (b"123456789", 0xCBF4_3926),
        (b"alice", 0x278E_BC47),
        ("Zoë".as_bytes(), 0x67AC_422A),
        (&[0xFF; 1_000], 0xE053_3230),
    ];
    for count in [1, 7, 1_000, 10_000] {
        let (shares, _) = ManualLeadership::shares(count);
        for (key, crc) in vectors {
            assert_eq!(shares.share_of(key), crc % count);
        }
    }
}

#[test]
fn similar_keys_are_spread_over_all_shares() {
    for count in [12, 64, 100] {
        let (shares, _) = ManualLeadership::shares(count);
        let mut loads = vec![0; count as usize];
        for key in 0..count * 500 {
            loads[shares.share_of(format!("customer-{key}")) as usize] += 1;
        }
        assert!(loads.iter().all(|it| (400..600).contains(it)), "{loads:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_an_owner_until_its_timeout() {
    let (shares, manual) = ManualLeadership::shares(20);
    let (number, began) = (shares.share_of("alice"), Instant::now());
    let error = shares.route("alice", SECOND).await.unwrap_err().to_string();
    assert!(
        error.contains(&format!("share {number} within 1s")),
        "{error}"
    );
    assert_eq!(began.elapsed(), SECOND);

    let view = shares.get(number).unwrap().clone();
    let waiting = tokio::spawn(async move { shares.route("alice", NEVER).await });
    sleep(SECOND).await;
    let token = manual[number as usize].grant();
    assert!(matches!(waiting.await.unwrap(), Ok(Route::Here(it)) if it.token() == token));

    manual[number as usize].grant_to("http://b");
    assert_eq!(&*view.owner_address(SECOND).await.unwrap(), "http://b");
    manual[number as usize].revoke();
    assert!(view.route(SECOND).await.is_err());

    let (none, _) = ManualLeadership::shares(0);
    assert!(none.route("alice", SECOND).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_handover_admits_no_request_and_waits_for_every_guard() {
    let manual = ManualLeadership::new();
    let (view, began) = (manual.leadership(), Instant::now());
    manual.grant();
    let guard = here(&view).unwrap();
    let running = async {
        guard.ending().await;
        assert!(here(&view).is_none());
        let clone = guard.clone();
        drop(guard);
        sleep(SECOND * 5).await;
        assert!(!clone.is_lost());
    };
    let handover = async {
        assert!(manual.hand_over(SECOND * 20).await);
        manual.grant_to("http://b");
    };
    let ((), (), next) = tokio::join!(biased; handover, running, view.route(NEVER));
    assert!(matches!(next, Ok(Route::There(it)) if &*it == "http://b"));
    assert_eq!(began.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_guard_reports_the_end_of_its_lease_even_if_another_lease_follows() {
    let manual = ManualLeadership::new();
    let (view, began) = (manual.leadership(), Instant::now());
    manual.grant();
    let guard = here(&view).unwrap();
    let lost = guard.lost().map(|()| began.elapsed());
    assert_eq!(
        tokio::join!(manual.hand_over(SECOND), lost),
        (false, SECOND)
    );
    manual.grant();
    assert!(guard.is_lost() && here(&view).unwrap().token() > guard.token());
}

#[tokio::test(start_paused = true)]
async fn a_job_that_needs_a_new_token_waits_for_the_guards() {
    let manual = ManualLeadership::new();
    let view = manual.leadership();
    manual.grant();
    let guard = here(&view).unwrap();
    let job = view.try_each(async |_| Err("no connection".into()));
    let requests = async {
        sleep(SECOND * 5).await;
        assert!(!guard.is_lost() && here(&view).is_none());
        let before = guard.token();
        drop(guard);
        assert!(matches!(view.route(SECOND).await, Ok(Route::Here(it)) if it.token() > before));
    };
    tokio::select! { () = job => unreachable!("the leadership exists"), () = requests => {} }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_fails_as_soon_as_its_replica_is_gone() {
    let manual = ManualLeadership::new();
    let view = manual.leadership();
    let (route, ()) = tokio::join!(view.route(NEVER), async { drop(manual) });
    let error = route.unwrap_err().to_string();
    assert_eq!(error, "no route to the leader: this replica has stopped");
}

#[tokio::test(start_paused = true)]
async fn a_guard_that_has_outlived_its_lease_holds_up_no_later_handover() {
    let manual = ManualLeadership::new();
    let view = manual.leadership();
    manual.grant();
    let stale = here(&view).unwrap();
    manual.grant();
    let _clone = stale.clone();
    assert!(manual.hand_over(Duration::from_secs(20)).await);
    // Dropping it does not release a request of the current lease either.
    manual.grant();
    let _current = here(&view).unwrap();
    drop(stale);
    assert!(!manual.hand_over(Duration::from_secs(20)).await);
}

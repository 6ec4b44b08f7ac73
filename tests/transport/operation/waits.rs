//! `wait_for_voters` in the situations that the random procedures do not reach.

use futures::prelude::*;
use streamraft::groups::Groups;
use streamraft::{Command, Config, Error, ManualLeadership, TinyRaft};
use tokio::time::{Instant, sleep, timeout};

use super::world::{Kind, World, ms};

/// Fails if the future hangs, because heartbeats would otherwise keep the paused clock running forever.
async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(ms(60_000), future).await.expect("an answer")
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_neither_delays_an_answer_nor_hides_a_request() {
    let (world, leader, _) = World::stable(Kind::Votes, 3).await;
    let (node, began) = (world.node(leader), Instant::now());
    world.lock().save_ms.insert(leader, 100);
    for id in 4..=6 {
        let list = [node.view.state().target(), &[id]].concat();
        node.request(&list).await.unwrap();
    }
    assert_eq!(began.elapsed(), ms(0));
    for _ in 0..1_000 {
        assert_eq!(node.view.state().target(), [1, 2, 3, 4, 5, 6]);
        sleep(ms(1)).await;
    }
    assert_eq!(node.view.state().hard_state(), &world.lock().disks[&leader]);
}

#[tokio::test(start_paused = true)]
async fn forced_voters_show_only_as_the_target_until_they_are_saved() {
    let (world, leader, rest) = World::stable(Kind::Votes, 3).await;
    let (survivor, node) = (rest[0], world.node(rest[0]));
    world.kill(leader);
    world.kill(rest[1]);
    sleep(ms(3_000)).await;
    world.lock().save_ms.insert(survivor, 200);
    node.handle
        .send(Command::ForceNodes(vec![survivor]))
        .await
        .unwrap();
    sleep(ms(50)).await;
    let (shown, saved) = (node.view.state(), world.lock().disks[&survivor].clone());
    assert_eq!(shown.target(), [survivor]);
    assert_eq!((shown.term(), node.view.token()), (saved.term(), None));
    assert_eq!(shown.hard_state().voted_for(), saved.voted_for());
    assert_eq!(shown.hard_state().membership(), saved.membership());

    assert_eq!(soon(node.view.wait_for_voters([survivor])).await, Ok(()));
    assert!(node.view.is_leader());
}

#[tokio::test(start_paused = true)]
async fn a_change_that_waits_for_an_absent_node_fails_when_another_node_cancels_it() {
    for kind in [Kind::Votes, Kind::Log] {
        let (world, leader, rest) = World::stable(kind, 3).await;
        let (node, other) = (world.node(leader), world.node(rest[0]));
        let cancel = sleep(ms(20_000)).then(|()| other.change(&[3, 2, 1]));
        let results = soon(future::join(node.change(&[1, 2, 3, 4]), cancel)).await;
        let target = "[1, 2, 3]".to_owned();
        assert_eq!(results, (Err(Error::Superseded { target }), Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_simultaneous_requests_wins() {
    let (world, leader, rest) = World::stable(Kind::Votes, 5).await;
    let [a, b] = [0, 1].map(|at| world.node(rest[at]));
    let lists = [2, 3].map(|at| [leader, rest[0], rest[1], rest[at]]);
    let (a, b) = soon(future::join(a.change(&lists[0]), b.change(&lists[1]))).await;
    assert_ne!(a.is_ok(), b.is_ok());
    assert!(matches!(a.and(b), Err(Error::Superseded { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_reports_its_lost_request() {
    let (world, leader, rest) = World::stable(Kind::Votes, 3).await;
    world.lock().cut_off.insert(leader);
    let (node, list) = (world.node(leader), [leader, rest[0]]);
    let heal = sleep(ms(5_000)).map(|()| world.lock().cut_off.clear());
    let (result, ()) = soon(future::join(node.change(&list), heal)).await;
    assert!(
        matches!(result, Err(Error::Superseded { .. })),
        "{result:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_does_not_confirm_its_outdated_voters() {
    for (kind, is_leader) in [
        (Kind::Votes, false),
        (Kind::Votes, true),
        (Kind::Log, false),
    ] {
        let (world, leader, rest) = World::stable(kind, 3).await;
        let stale = if is_leader { leader } else { rest[0] };
        world.start(4, &[]);
        world.lock().cut_off.insert(stale);
        soon(world.node(rest[1]).change(&[1, 2, 3, 4]))
            .await
            .unwrap();
        let heal = sleep(ms(5_000)).map(|()| world.lock().cut_off.clear());
        let (result, ()) = soon(future::join(world.node(stale).change(&[1, 2, 3]), heal)).await;
        assert!(
            matches!(result, Err(Error::Superseded { .. })),
            "{result:?}"
        );
    }
}

/// A new disk takes its first membership from any voter, even from one that has missed the last change.
#[tokio::test(start_paused = true)]
async fn a_new_disk_does_not_report_the_list_of_a_lagging_voter() {
    for kind in [Kind::Votes, Kind::Log] {
        let (world, leader, rest) = World::stable(kind, 3).await;
        let (replaced, lagging, list) = (rest[0], rest[1], [1, 2, 3, 4]);
        world.start(4, &[]);
        world.lock().cut_off.insert(lagging);
        soon(world.node(leader).change(&list)).await.unwrap();
        world.kill(replaced);
        world.lock().cut_off = [leader, 4].into();
        world.replace_disk(replaced, &list).await;
        let view = world.node(replaced).view;
        let current = tokio::spawn(view.wait_for_voters(list));
        let other = tokio::spawn(view.wait_for_voters(1..=5));
        sleep(ms(5_000)).await;
        assert_eq!(view.state().target(), [1, 2, 3], "{kind:?}");

        world.lock().cut_off.clear();
        assert_eq!(soon(current).await.unwrap(), Ok(()), "{kind:?}");
        let target = "[1, 2, 3, 4]".to_owned();
        let result = soon(other).await.unwrap();
        assert_eq!(result, Err(Error::Superseded { target }), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_that_never_gets_its_vote_reports_the_cancelled_change() {
    let (world, leader, _) = World::stable(Kind::Votes, 3).await;
    // This store is too slow to confirm the membership before the change is cancelled.
    world.lock().save_ms.insert(4, 2_000);
    world.start(4, &[]);
    let (node, view) = (world.node(leader), world.node(4).view);
    let joined = tokio::spawn(view.wait_for_voters(1..=4));
    node.request(&[1, 2, 3, 4]).await.unwrap();
    sleep(ms(1_000)).await;
    assert_eq!(node.view.state().learners(), [4]);

    soon(node.change(&[1, 2, 3])).await.unwrap();
    let target = "[1, 2, 3]".to_owned();
    let result = soon(joined).await.unwrap();
    assert_eq!(result, Err(Error::Superseded { target }));
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_heartbeat_in_flight_does_not_confirm_outdated_voters() {
    for phase in 0..10 {
        let (world, leader, rest) = World::stable(Kind::Votes, 3).await;
        world.lock().delays_ms.insert((leader, rest[0]), 80);
        world.start(4, &[]);
        sleep(ms(200 + 10 * phase)).await;
        soon(world.node(leader).change(&[1, 2, 3, 4]))
            .await
            .unwrap();
        let result = soon(world.node(rest[0]).change(&[1, 2, 3])).await;
        assert!(
            matches!(result, Err(Error::Superseded { .. })),
            "{result:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_state_does_not_hide_a_request_from_a_late_view() {
    let mut node = TinyRaft::new(Config::with_id(1_u64, [1]).unwrap()).unwrap();
    node.next().await;
    node.set_nodes([1, 2]).unwrap();
    let wait = node.leadership().wait_for_voters([1, 2]);
    node.next().await;
    assert_eq!(wait.now_or_never(), None);
}

#[tokio::test(start_paused = true)]
async fn every_voter_confirms_a_repeated_request_and_a_new_node_awaits_its_vote() {
    for kind in [Kind::Votes, Kind::Log] {
        let (world, ..) = World::stable(kind, 3).await;
        world.start(4, &[]);
        let joined = tokio::spawn(world.node(4).view.wait_for_voters(1..=4));
        sleep(ms(3_000)).await;
        assert!(!joined.is_finished());
        for id in 1..=3 {
            let result = timeout(ms(1_200), world.node(id).change(&[1, 2, 3, 4])).await;
            assert_eq!(result, Ok(Ok(())));
        }
        assert_eq!(soon(joined).await.unwrap(), Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_never_confirms_even_after_a_restart() {
    for (kind, at) in [(Kind::Votes, 2), (Kind::Votes, 3), (Kind::Log, 3)] {
        let (world, leader, rest) = World::stable(kind, 5).await;
        let (leaver, list) = (rest[at], [leader, rest[0], rest[1]]);
        assert_eq!(
            soon(world.node(leaver).change(&list)).await,
            Err(Error::Removed)
        );
        world.kill(leaver);
        sleep(ms(100)).await;
        world.restart(leaver);
        let result = soon(world.node(leaver).view.wait_for_voters(list)).await;
        assert_eq!(result, Err(Error::Removed));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_the_wait_even_if_the_store_hangs() {
    for (kind, save_ms) in [(Kind::Votes, 0), (Kind::Votes, 600_000), (Kind::Log, 0)] {
        let (world, leader, _) = World::stable(kind, 3).await;
        world.lock().save_ms.insert(leader, save_ms);
        let node = world.node(leader);
        let stop = sleep(ms(100)).then(|()| node.handle.send(Command::Stop));
        let results = soon(future::join(node.change(&[1, 2, 3, 4]), stop)).await;
        assert_eq!(results, (Err(Error::Stopped), Ok(())));
        assert!(node.view.is_alive());
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_store_ends_the_wait_of_early_and_late_views() {
    let (world, leader, rest) = World::stable(Kind::Votes, 3).await;
    world.lock().broken_disks.insert(leader);
    let result = soon(world.node(leader).change(&[leader, rest[0]])).await;
    assert_eq!(result, Err(Error::Stopped));

    let node = TinyRaft::new(Config::with_id(leader, [leader]).unwrap());
    let mut node = node.unwrap().durable(world.disk(leader));
    assert!(node.try_next().await.is_err());
    let result = soon(node.leadership().wait_for_voters([leader])).await;
    assert_eq!(result, Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_store_confirms_to_a_late_view() {
    let mut node = TinyRaft::new(Config::with_id(1_u64, [1]).unwrap()).unwrap();
    let _ = timeout(ms(1_000), node.by_ref().count()).await;
    let wait = node.leadership().wait_for_voters([1]);
    tokio::spawn(node.count());
    assert_eq!(soon(wait).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn views_without_a_single_raft_node_refuse_to_wait() {
    let manual = ManualLeadership::new();
    assert_eq!(
        manual.leadership().wait_for_voters([]).await,
        Err(Error::VotersNotTracked)
    );

    let config = Config::with_id(1_u64, [1]).unwrap();
    let mut groups = Groups::new(&config).unwrap();
    groups.insert(0_u8, config).unwrap();
    let view = groups.leadership(&0).unwrap();
    assert_eq!(
        view.wait_for_voters([1]).await,
        Err(Error::VotersNotTracked)
    );
}

/// This is why the guide says to update the settings after every change.
#[tokio::test(start_paused = true)]
async fn only_a_restart_with_an_edited_but_outdated_list_undoes_a_removal() {
    for settings in [&[1, 2, 4][..], &[1, 2, 3], &[], &[1, 2, 3, 4]] {
        let (world, ..) = World::stable(Kind::Votes, 3).await;
        world.start(4, &[]);
        soon(world.node(1).change(&[1, 2, 3, 4])).await.unwrap();
        soon(world.node(1).change(&[1, 2, 4])).await.unwrap();
        sleep(ms(1_000)).await;
        world.kill(2);
        world.kill(3);
        world.start(2, settings);
        sleep(ms(5_000)).await;
        let is_back = world.node(1).view.state().target().contains(&3);
        assert_eq!(is_back, settings == [1, 2, 3, 4]);
    }
}

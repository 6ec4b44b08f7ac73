//! Sinks that fail, are added, removed and closed.

use super::*;

#[test]
fn a_failed_sink_is_removed_and_reported_and_the_others_continue() {
    for step in [Step::Ready, Step::Send, Step::Flush] {
        let alive = Arc::new(());
        let (mut router, [first, bad, last]) = router([ENDLESS; 3]);
        bad.set(|line| line.broken = Some(step));
        for id in [1, 2, 3] {
            put(&mut router, to(id, Request, 1));
            put(&mut router, counted(id, Reply, &alive));
        }
        assert_eq!(poll_flush(&mut router), OK);

        assert!(bad.line().dropped);
        assert!(!router.contains(&2));
        assert_eq!(Arc::strong_count(&alive), 1, "what waited was kept");
        assert_eq!((first.flushed(), last.flushed()), (2, 2));
        assert_eq!(router.take_failed(), Some((2, Broken(step))));
        assert_eq!(router.take_failed(), None);

        put(&mut router, to(2, Request, 2));
        assert_eq!(router.unroutable(), 1);
    }
}

#[test]
fn failures_that_nobody_takes_do_not_pile_up() {
    let (mut router, []) = router([]);
    for round in 0..100 {
        for id in [1, 2] {
            let (socket, bad) = socket(ENDLESS);
            bad.set(|line| line.broken = Some(Step::Ready));
            router.insert(id, socket);
            assert_eq!(router.len(), 1, "round {round}");
            put(&mut router, to(id, Request, round));
            assert_eq!(poll_flush(&mut router), OK);
        }
    }
    assert_eq!(router.take_failed(), Some((1, Broken(Step::Ready))));
    assert_eq!(router.take_failed(), Some((2, Broken(Step::Ready))));
    assert_eq!(router.take_failed(), None);
}

#[test]
fn a_failure_is_forgotten_when_its_peer_is_inserted_or_removed() {
    for insert in [true, false] {
        let (mut router, [bad]) = router([ENDLESS]);
        bad.set(|line| line.broken = Some(Step::Flush));
        put(&mut router, to(1, Request, 1));
        assert_eq!(poll_flush(&mut router), OK);
        if insert {
            assert!(router.insert(1, socket(0).0).is_none());
        } else {
            assert!(router.remove(&1).is_none());
        }
        assert_eq!(router.take_failed(), None);
    }
}

#[test]
fn waiting_for_a_failure_keeps_sending_queued_messages() {
    let (waker, wakes) = new_count_waker();
    let mut cx = Context::from_waker(&waker);
    let (mut router, [wire]) = router([0]);
    put(&mut router, to(1, Request, 1));

    // The future is dropped while it waits, as `select!` does. Nothing may be lost.
    assert!(pin!(router.failed()).poll(&mut cx).is_pending());
    wire.make_room(1);
    assert_eq!(wakes.get(), 1);
    assert!(router.poll_failed(&mut cx).is_pending());
    assert_eq!(wire.taken(), [(Request, 1)]);

    put(&mut router, to(1, Request, 2));
    assert!(router.poll_failed(&mut cx).is_pending());
    wire.set(|line| line.broken = Some(Step::Ready));
    assert_eq!(wakes.get(), 2);
    let failed = pin!(router.failed()).poll(&mut cx);
    assert_eq!(failed, Poll::Ready((1, Broken(Step::Ready))));
    assert_eq!(wakes.get(), 2, "woken for what it found itself");
}

#[test]
fn poll_failed_is_woken_by_a_failure_or_a_new_sink() {
    let (waker, wakes) = new_count_waker();
    let mut cx = Context::from_waker(&waker);
    let (mut router, [bad]) = router([ENDLESS]);
    assert!(router.poll_failed(&mut cx).is_pending());

    bad.set(|line| line.broken = Some(Step::Send));
    put(&mut router, to(1, Request, 1));
    assert_eq!(poll_flush(&mut router), OK);
    assert_eq!(wakes.get(), 1);
    assert!(router.poll_failed(&mut cx).is_ready());

    assert!(router.poll_failed(&mut cx).is_pending());
    router.insert(1, socket(0).0);
    assert_eq!(wakes.get(), 2);
}

// --- insert, remove ---

#[test]
fn insert_replaces_a_sink_and_returns_the_old_one() {
    let (mut router, [old]) = router([0]);
    put(&mut router, to(1, Request, 1));
    assert_eq!(poll_flush(&mut router), OK);
    let (socket, new) = socket(ENDLESS);

    let replaced = router.insert(1, socket);
    assert!(replaced.is_some_and(|socket| Arc::ptr_eq(&socket.0.0, &old.0)));
    assert_eq!(router.len(), 1);
    old.make_room(ENDLESS);
    assert_eq!(poll_flush(&mut router), OK);
    assert_eq!(old.taken(), []);
    assert_eq!(new.taken(), [(Request, 1)], "what waited is for the peer");
}

#[test]
fn a_new_sink_is_not_flushed_for_messages_sent_to_the_old_one() {
    let (mut router, [old]) = router([ENDLESS]);
    old.set(|line| line.flush_stuck = true);
    put(&mut router, to(1, Request, 1));
    assert_eq!(poll_flush(&mut router), OK);
    let (socket, new) = socket(ENDLESS);
    new.set(|line| line.broken = Some(Step::Flush));
    router.insert(1, socket);
    assert_eq!(poll_flush(&mut router), OK);
    assert!(router.contains(&1));
}

#[test]
fn remove_returns_the_sink_and_drops_its_queued_messages() {
    let alive = Arc::new(());
    let (mut router, [wire]) = router([0]);
    put(&mut router, counted(1, Request, &alive));
    put(&mut router, counted(1, Reply, &alive));
    assert_eq!(Arc::strong_count(&alive), 3);

    assert!(router.remove(&1).is_some());
    assert_eq!(Arc::strong_count(&alive), 1);
    assert!(router.remove(&1).is_none());
    put(&mut router, counted(1, Request, &alive));
    assert_eq!(router.unroutable(), 1);
    wire.make_room(ENDLESS);
    assert_eq!(poll_flush(&mut router), OK);
    assert_eq!(wire.taken(), []);
}

#[test]
fn a_router_lists_its_peers_and_returns_their_sinks() {
    let (mut router, [_, _]) = router([0, 0]);
    assert!(!router.is_empty() && router.len() == 2);
    assert!(router.peers().eq(&[1, 2]));
    assert!(router.contains(&1) && !router.contains(&3));
    assert!(router.get_ref(&2).is_some() && router.get_mut(&3).is_none());
    router.extend([(3, socket(0).0)]);
    assert_eq!(
        format!("{router:?}"),
        "Router { peers: {1, 2, 3}, failed: {}, unroutable: 0, .. }"
    );
    assert!(router.into_inner().into_keys().eq([1, 2, 3]));
    assert!(Router::<u64, Socket, Note>::default().is_empty());
}

// --- close ---

#[test]
fn close_sends_queued_messages_and_closes_every_sink_once() {
    let (mut router, wires) = router([ENDLESS; 3]);
    for id in [1, 2, 3] {
        put(&mut router, to(id, Request, 1));
        put(&mut router, to(id, Reply, 2));
    }
    // The sockets panic at a second close.
    for _ in 0..2 {
        assert_eq!(poll_close(&mut router), OK);
    }
    for wire in &wires {
        assert!(wire.line().closed);
        assert_eq!(wire.taken(), [(Request, 1), (Reply, 2)]);
        assert_eq!(wire.flushed(), 2);
    }
}

#[test]
fn a_router_can_be_used_after_it_was_closed() {
    let (mut router, [wire]) = router([ENDLESS]);
    assert_eq!(poll_close(&mut router), OK);
    put(&mut router, to(1, Request, 1));
    assert_eq!(router.unroutable(), 1);
    assert_eq!(poll_ready(&mut router), OK);
    assert_eq!(poll_flush(&mut router), OK);
    assert!(router.poll_failed(&mut noop_context()).is_pending());
    assert_eq!(wire.taken(), []);

    let (socket, again) = socket(ENDLESS);
    assert!(router.insert(1, socket).is_some());
    put(&mut router, to(1, Request, 2));
    assert_eq!(poll_close(&mut router), OK);
    assert_eq!(again.taken(), [(Request, 2)]);
    assert!(again.line().closed);
}

#[test]
fn close_closes_the_others_when_one_fails() {
    for step in [Step::Ready, Step::Send, Step::Flush, Step::Close] {
        let (mut router, [first, bad, last]) = router([ENDLESS; 3]);
        bad.set(|line| line.broken = Some(step));
        for id in [1, 2, 3] {
            put(&mut router, to(id, Request, 1));
        }
        assert_eq!(poll_close(&mut router), OK);
        assert!(first.line().closed && last.line().closed);
        assert_eq!(router.take_failed(), Some((2, Broken(step))));
        assert_eq!(poll_close(&mut router), OK);
    }
}

#[test]
fn close_waits_for_a_stuck_peer_after_closing_the_others() {
    let (mut router, [stuck, healthy]) = router([0, ENDLESS]);
    stuck.set(|line| (line.flush_stuck, line.close_stuck) = (true, true));
    put(&mut router, to(1, Request, 1));
    put(&mut router, to(2, Request, 1));
    let (waker, wakes) = new_count_waker();
    let mut cx = Context::from_waker(&waker);
    let unstick: [fn(&mut Line); 3] = [
        |line| line.room = 1,
        |line| line.flush_stuck = false,
        |line| line.close_stuck = false,
    ];
    for (steps, unstick) in unstick.into_iter().enumerate() {
        // The future is dropped and created anew each time, because a close can be resumed.
        assert!(pin!(router.close()).poll(&mut cx).is_pending());
        assert!(healthy.line().closed);
        assert_eq!(wakes.get(), steps);
        stuck.set(unstick);
    }
    assert_eq!(wakes.get(), 3);
    assert_eq!(pin!(router.close()).poll(&mut cx), OK);
    assert!(stuck.line().closed);
    assert_eq!(stuck.taken(), [(Request, 1)]);
}

#[test]
fn a_closing_sink_gets_no_more_messages() {
    let (mut router, [wire]) = router([ENDLESS]);
    wire.set(|line| line.close_stuck = true);
    assert!(poll_close(&mut router).is_pending());
    put(&mut router, to(1, Request, 1));
    assert_eq!(poll_ready(&mut router), OK);
    assert_eq!(poll_flush(&mut router), OK);
    assert_eq!(router.unroutable(), 1);
    wire.set(|line| line.close_stuck = false);
    assert_eq!(poll_close(&mut router), OK);
    assert_eq!(wire.taken(), []);
}

#[test]
fn a_sink_that_is_unusable_after_an_error_is_not_used_again() {
    let fails_once = || Box::pin(futures::sink::unfold((), async |(), _: Note| Err("broken")));
    let items = || stream::iter((0..3).map(|number| to(1, Request, number)));
    let mut router = Router::from_iter([(1, fails_once())]);
    let Ok(()) = futures::executor::block_on(items().map(Ok).forward(&mut router));
    assert!(matches!(router.take_failed(), Some((1, "broken"))));
    let forward = items().map(Ok).forward(Lossy::new(fails_once()));
    assert!(futures::executor::block_on(forward).is_err());
}

//! Errors of the node and of the transport, the end of each, and the tasks that poll them.

use futures::stream;
use streamraft::transport::Both;

use super::*;

#[test]
fn receive_errors_are_items_and_block_nothing() {
    let (mut over, script, wire) = over([], ENDLESS);
    assert_eq!(poll(&mut over), shows(0));
    wire.set(|line| line.broken = Some(Step::Receive));
    let error = OverError::Receive(Broken(Step::Receive));
    assert_eq!(poll(&mut over), fails(error));
    for term in 1..=10 {
        say(&script, [to(2, heartbeat(term)), state(term)]);
        let polled: Vec<_> = (0..3).map(|_| poll(&mut over)).collect();
        assert_eq!(polled, [fails(error), fails(error), shows(term)]);
    }
    assert!(wire.line().flushed >= 9);
    wire.set(|line| line.broken = None);
    wire.line().incoming.push_back(heartbeat(7));
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(
        script.lock().unwrap().heard,
        [Inbound::FromNode(2, heartbeat(7))]
    );
}

#[test]
fn send_errors_are_items_and_block_nothing() {
    for step in [Step::Ready, Step::Send, Step::Flush] {
        let (mut over, script, wire) = over([], ENDLESS);
        assert_eq!(poll(&mut over), shows(0));
        wire.set(|line| line.broken = Some(step));
        for term in 1..=10 {
            say(&script, [to(2, heartbeat(term)), state(term)]);
            wire.line().incoming.push_back(heartbeat(term));
            let mut polled: Vec<_> = (0..2).map(|_| poll(&mut over)).collect();
            polled.sort_by_key(|polled| matches!(polled, Poll::Ready(Some(Err(_)))));
            let error = OverError::Send(Broken(step));
            assert_eq!(polled, [shows(term), fails(error)], "{step:?}");
            assert_eq!(poll(&mut over), Poll::Pending, "one error for one try");
        }
        assert_eq!(script.lock().unwrap().heard.len(), 10);
        wire.set(|line| line.broken = None);
        say(&script, [to(2, heartbeat(11))]);
        assert_eq!(poll(&mut over), Poll::Pending);
        assert_eq!(wire.taken().last(), Some(&(2, heartbeat(11))));
        assert_eq!(wire.flushed().0, wire.taken().len());
    }
}

#[test]
fn a_failed_send_loses_no_other_message() {
    let (mut over, script, wire) = over([], 0);
    assert_eq!(poll(&mut over), shows(0));
    say(&script, [to(2, heartbeat(1)), to(3, heartbeat(1))]);
    assert_eq!(poll(&mut over), Poll::Pending);
    wire.set(|line| (line.room, line.broken) = (ENDLESS, Some(Step::Send)));
    let error = OverError::Send(Broken(Step::Send));
    assert_eq!(poll(&mut over), fails(error));
    wire.set(|line| line.broken = None);
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(wire.taken(), [(3, heartbeat(1))]);
}

#[test]
fn a_late_error_of_a_send_loses_no_other_message() {
    for step in [Step::Ready, Step::Flush] {
        let (mut over, script, wire) = over([], ENDLESS);
        assert_eq!(poll(&mut over), shows(0));
        say(&script, [to(2, heartbeat(1))]);
        assert_eq!(poll(&mut over), Poll::Pending);
        wire.set(|line| line.broken = Some(step));
        say(&script, [to(3, heartbeat(1))]);
        assert_eq!(poll(&mut over), fails(OverError::Send(Broken(step))));
        wire.set(|line| line.broken = None);
        assert_eq!(poll(&mut over), Poll::Pending);
        assert_eq!(wire.taken(), [(2, heartbeat(1)), (3, heartbeat(1))]);
        assert_eq!(wire.flushed().0, 2, "{step:?}");
    }
}

#[test]
fn a_transport_that_breaks_after_many_sends_yields_one_error_per_message() {
    let (mut over, script, wire) = over([], ENDLESS);
    assert_eq!(poll(&mut over), shows(0));
    for term in 1..=100 {
        say(&script, [to(2, heartbeat(term))]);
        assert_eq!(poll(&mut over), Poll::Pending);
    }
    wire.set(|line| line.broken = Some(Step::Ready));
    for term in 101..=110 {
        say(&script, [to(2, heartbeat(term))]);
        assert_eq!(poll(&mut over), fails(OverError::Send(Broken(Step::Ready))));
        assert_eq!(poll(&mut over), Poll::Pending);
    }
    wire.set(|line| line.broken = None);
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(wire.taken().len(), 100, "stale messages were kept");
}

/// A program that shuts down may close its channels before it ends its node. `sink_map_err` panics at its second error.
#[test]
fn a_sink_whose_first_error_meets_the_handover_is_not_polled_again() {
    for is_dropped in [true, false] {
        let (actor, script, _) = parts([], ENDLESS);
        let (sender, receiver) = mpsc::channel(8);
        let silence = stream::pending::<Result<(u64, Message<u64>), Infallible>>();
        let transport = Both::new(silence, sender.sink_map_err(|_| "closed"));
        let mut over = Over::new(actor, transport);
        say(&script, [to(2, heartbeat(1))]);
        while over.next().now_or_never().is_some() {}
        drop(receiver);
        say(&script, [to(2, timeout_now())]);
        if !is_dropped {
            let error = over.next().now_or_never();
            assert!(matches!(error, Some(Some(Err(OverError::Send("closed"))))));
            assert!(over.next().now_or_never().is_none());
        }
        drop(over);
    }
}

#[test]
fn errors_say_where_they_come_from() {
    let error: OverError<Infallible, std::io::Error> = OverError::Ended;
    assert!(error.to_string().contains("the transport has ended"));
    let error: OverError<std::io::Error, std::io::Error> =
        OverError::Node(std::io::Error::other("disk"));
    assert_eq!(error.to_string(), "the node's store failed: disk");
}

// --- the end ---

#[test]
fn an_ended_transport_is_reported_and_stops_the_node() {
    let (mut over, script, wire) = over([], ENDLESS);
    assert_eq!(poll(&mut over), shows(0));
    wire.set(|line| line.over = true);
    say(&script, [state(1), to(2, heartbeat(1))]);
    assert_eq!(poll(&mut over), fails(OverError::Ended));
    assert!(script.lock().unwrap().closed);
    assert_eq!(poll(&mut over), shows(1));
    for _ in 0..3 {
        assert_eq!(poll(&mut over), Poll::Ready(None));
        assert!(over.is_terminated());
    }
    assert_eq!(wire.taken(), [(2, heartbeat(1))]);
    assert_eq!(wire.line().flushed, 1);
}

#[test]
fn a_stopped_node_sends_and_flushes_its_last_messages_before_the_end() {
    let (mut over, script, wire) = over([], 0);
    assert_eq!(poll(&mut over), shows(0));
    wire.set(|line| line.flush_stuck = true);
    say(
        &script,
        [state(1), to(2, heartbeat(1)), to(3, heartbeat_response(1))],
    );
    let closed = SinkExt::<Command<u64>>::close(&mut over).now_or_never();
    assert_eq!(closed, Some(Ok(())), "closing does not wait");
    assert_eq!(poll(&mut over), shows(1));
    assert_eq!(poll(&mut over), Poll::Pending);
    wire.line().incoming.push_back(heartbeat(9)); // read and dropped
    assert_eq!(poll(&mut over), Poll::Pending);
    wire.set(|line| line.room = ENDLESS);
    assert_eq!(poll(&mut over), Poll::Pending);
    assert_eq!(
        wire.taken(),
        [(2, heartbeat(1)), (3, heartbeat_response(1))]
    );
    wire.set(|line| line.over = true);
    assert_eq!(
        poll(&mut over),
        Poll::Pending,
        "its end is none of interest now"
    );
    assert!(!over.is_terminated());
    wire.set(|line| line.flush_stuck = false);
    for _ in 0..3 {
        assert_eq!(poll(&mut over), Poll::Ready(None));
        assert!(over.is_terminated());
    }
    assert_eq!(wire.line().flushed, 2);
    let stopped = over.send(Command::MarkAlive).now_or_never();
    assert_eq!(stopped, Some(Err(Error::Stopped)));
    assert_eq!(script.lock().unwrap().heard, []);
}

#[test]
fn a_stopped_node_ends_even_if_its_transport_is_broken() {
    let (mut over, script, wire) = over([], ENDLESS);
    assert_eq!(poll(&mut over), shows(0));
    wire.set(|line| line.broken = Some(Step::Ready));
    say(&script, [to(2, heartbeat(1))]);
    script.lock().unwrap().closed = true;
    let error = OverError::Send(Broken(Step::Ready));
    assert_eq!(poll(&mut over), fails(error));
    while poll(&mut over) != Poll::Ready(None) {}
}

#[test]
fn a_store_failure_is_reported_and_ends_the_stream() {
    let (actor, script, wire) = parts(
        [to(2, heartbeat(1)), state(1), to(2, heartbeat(2))],
        ENDLESS,
    );
    let disk = MemoryStore::new();
    disk.fail();
    let mut over = Durable::new(actor, disk).over(Socket(wire.clone()));
    assert!(matches!(
        poll(&mut over),
        Poll::Ready(Some(Err(OverError::Node(_))))
    ));
    assert_eq!(
        over.send(Command::MarkAlive).now_or_never(),
        Some(Err(Error::Stopped))
    );
    let shown = poll(&mut over);
    assert!(matches!(shown, Poll::Ready(Some(Ok(state))) if state.term() == 0));
    assert!(matches!(poll(&mut over), Poll::Ready(None)));
    assert_eq!(
        wire.taken(),
        [(2, heartbeat(1))],
        "nothing that was not saved"
    );
    assert!(script.lock().unwrap().items.contains(&to(2, heartbeat(2))));
}

// --- tasks ---

#[test]
fn the_node_and_the_transport_wake_the_task_that_polled_last() {
    type Change = fn(&Handle, &Wire);
    let changes: [(Change, usize); 4] = [
        (|script, _| say(script, [state(1)]), 0),
        (|_, wire| wire.set(|line| line.room = 1), 0),
        (|_, wire| wire.set(|line| line.flush_stuck = false), ENDLESS),
        (
            |_, wire| wire.set(|line| line.incoming.push_back(heartbeat(1))),
            0,
        ),
    ];
    for (change, room) in changes {
        let (mut over, script, wire) = over([to(2, heartbeat(1))], room);
        wire.set(|line| line.flush_stuck = true);
        assert_eq!(poll(&mut over), shows(0));
        let (first, second) = (new_count_waker(), new_count_waker());
        for (waker, _) in [&first, &second] {
            let polled = over.poll_next_unpin(&mut Context::from_waker(waker));
            assert_eq!(polled, Poll::Pending);
        }
        change(&script, &wire);
        assert_eq!((first.1.get(), second.1.get()), (0, 1));
    }
}

#[test]
fn a_command_goes_to_the_node_and_wakes_it() {
    let (mut over, script, _) = over([], 0);
    assert_eq!(poll(&mut over), shows(0));
    let (waker, wakes) = new_count_waker();
    let polled = over.poll_next_unpin(&mut Context::from_waker(&waker));
    assert_eq!(polled, Poll::Pending);
    assert_eq!(over.send(Command::Resign).now_or_never(), Some(Ok(())));
    assert_eq!(wakes.get(), 1);
    let heard = &script.lock().unwrap().heard;
    assert_eq!(*heard, [Inbound::FromSelf(Command::Resign)]);
}

#[test]
fn a_cancelled_next_loses_no_messages() {
    let (mut over, script, wire) = over([], 0);
    assert_eq!(over.next().now_or_never(), Some(Some(Ok(state_of(0)))));
    say(&script, [to(2, heartbeat(1)), to(2, heartbeat_response(1))]);
    for _ in 0..3 {
        assert_eq!(over.next().now_or_never(), None);
    }
    wire.set(|line| line.room = ENDLESS);
    assert_eq!(over.next().now_or_never(), None);
    assert_eq!(
        wire.taken(),
        [(2, heartbeat(1)), (2, heartbeat_response(1))]
    );
}

#[test]
fn drop_stops_the_node_without_closing_the_transport() {
    for polls in 0..8 {
        let items = [
            to(2, heartbeat(1)),
            state(1),
            to(3, heartbeat_response(1)),
            state(2),
        ];
        let (mut over, script, wire) = over(items, polls / 4);
        for _ in 0..polls {
            let _ = poll(&mut over);
        }
        // The transport panics if it is closed.
        drop(over);
        let held = (Arc::strong_count(&script), Arc::strong_count(&wire.0));
        assert_eq!(held, (1, 1), "after {polls} polls");
        assert!(script.lock().unwrap().closed);
    }
}

#[test]
fn a_transport_panic_during_unwinding_does_not_abort() {
    let (mut over, script, wire) = over([], 0);
    assert_eq!(poll(&mut over), shows(0));
    wire.set(|line| line.broken = Some(Step::Panic));
    say(&script, [to(2, timeout_now())]);
    let task = std::thread::spawn(move || poll(&mut over).is_ready());
    assert!(task.join().is_err());
}

/// The owner may have panicked because the last state could not be saved. A vote depends on that state, so it must not
/// be sent.
#[test]
fn drop_sends_only_the_leadership_transfer() {
    let kind = MessageKind::VoteResponse {
        granted: true,
        leader: None,
    };
    let vote = Message::new(1, MembershipVersion::default(), kind);
    // This heartbeat waits because the transport is full.
    let (mut over, script, wire) = over([to(2, heartbeat(1)), Item::ToSelf(state_of(1))], 0);
    assert_eq!(poll(&mut over), shows(1));
    wire.set(|line| line.room = ENDLESS);
    say(&script, [to(2, vote), to(3, timeout_now())]);
    drop(over);
    assert_eq!(wire.taken(), [(3, timeout_now())]);
    assert_eq!(wire.flushed().0, 1);
}

/// A node with groups has one handover for each group that it leads.
#[test]
fn drop_flushes_the_handovers_that_fit() {
    let (mut over, script, wire) = over([], 1);
    assert_eq!(poll(&mut over), shows(0));
    say(&script, [to(2, timeout_now()), to(3, timeout_now())]);
    drop(over);
    assert_eq!(wire.flushed(), (1, 1));
}

/// An owner may give up at the first error, and some sinks panic if they are polled after one.
#[test]
fn drop_without_a_handover_does_not_poll_the_transport() {
    let (mut over, script, wire) = over([], ENDLESS);
    assert_eq!(poll(&mut over), shows(0));
    wire.set(|line| line.broken = Some(Step::Flush));
    say(&script, [to(2, heartbeat(1))]);
    assert_eq!(poll(&mut over), fails(OverError::Send(Broken(Step::Flush))));
    wire.set(|line| line.broken = None);
    drop(over);
    assert_eq!(wire.flushed(), (0, 0));
}

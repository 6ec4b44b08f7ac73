//! A sink that reports a failed send in a later `poll_ready`: when it counts as down, and which of its errors the owner sees.

use streamraft::transport::Adapter;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Driver {
    Over,
    /// An `Over` that is dropped before it has sent the last message.
    Dropped,
    Adapter,
}

/// Sends each message after the given number of errors. Returns whether the last message has reached the sink.
fn delivers_last(driver: Driver, messages: &[(usize, Message<u64>)]) -> bool {
    let (actor, script, wire) = parts([], ENDLESS);
    let mut adapter = Adapter::new(&actor, Socket(wire.clone()));
    let mut over = Over::new(actor, Socket(wire.clone()));
    for (count, (errors, message)) in (1..).zip(messages.iter().cloned()) {
        wire.set(|line| (line.late_errors, line.taken) = (errors, Vec::new()));
        let item = to(2, message);
        match driver {
            Driver::Adapter => assert!(adapter.send(item).now_or_never().is_some()),
            Driver::Dropped if count == messages.len() => say(&script, [item]),
            Driver::Over | Driver::Dropped => {
                say(&script, [item]);
                while poll(&mut over).is_ready() {}
            }
        }
    }
    drop(over);
    !wire.taken().is_empty()
}

/// Without a limit, one poll would retry a broken sink thousands of times.
#[test]
fn a_sink_counts_as_down_after_32_late_errors() {
    for driver in [Driver::Over, Driver::Adapter] {
        for (errors, is_sent) in [(1, true), (32, true), (33, false)] {
            let mut messages = vec![(0, heartbeat(1)); 100];
            messages.push((errors, heartbeat(2)));
            let delivered = delivers_last(driver, &messages);
            assert_eq!(delivered, is_sent, "{driver:?}, {errors} errors");
        }
    }
}

/// A sink that was closed for a shutdown may panic if it is polled again. One that has survived an error merely has a dead peer.
#[test]
fn a_handover_is_retried_only_on_a_sink_that_has_failed_before() {
    for driver in [Driver::Over, Driver::Dropped, Driver::Adapter] {
        for (errors, is_sent) in [(0, false), (1, true)] {
            let messages = [
                (0, heartbeat(1)),
                (errors, heartbeat(2)),
                (1, timeout_now()),
            ];
            assert_eq!(delivers_last(driver, &messages), is_sent, "{driver:?}");
        }
    }
}

#[test]
fn an_error_is_reported_again_after_a_successful_send_or_flush() {
    for step in [Step::Ready, Step::Flush] {
        let (mut over, script, wire) = over([to(2, heartbeat(1))], ENDLESS);
        wire.set(|line| line.flush_stuck = step == Step::Ready);
        say(&script, [to(3, heartbeat(1))]);
        while poll(&mut over).is_ready() {}
        for step in [step, Step::Ready] {
            wire.set(|line| line.broken = Some(step));
            say(&script, [to(2, heartbeat(2))]);
            assert_eq!(poll(&mut over), fails(OverError::Send(Broken(step))));
            wire.set(|line| line.broken = None);
            assert_eq!(poll(&mut over), Poll::Pending);
        }
    }
}

use std::time::Duration;

use futures_test::task::new_count_waker;
use tokio::time::advance;

use super::*;
use crate::config::Config;
use crate::types::message::{Message, MessageKind};

const HEARTBEAT: Duration = Duration::from_millis(100);

/// Resetting a timer takes a lock of tokio's, so it must not happen at every heartbeat.
#[tokio::test(start_paused = true)]
async fn a_follower_resets_its_timer_no_more_often_than_it_fires() {
    let config = Config::with_id(1_u64, 1..=3).unwrap();
    let config = config.heartbeat_interval(HEARTBEAT).seed(1);
    let mut node = TinyRaft::new(config).unwrap();
    let (waker, woken) = new_count_waker();
    let (mut resets, mut fired) = (0, 0);
    let mut poll = |node: &mut TinyRaft<u64>| {
        let before = node.alarm.deadline();
        while Pin::new(&mut *node)
            .poll_next(&mut Context::from_waker(&waker))
            .is_ready()
        {}
        resets += usize::from(node.alarm.deadline() != before);
    };
    poll(&mut node);
    let membership_version = node.state().hard_state().membership().version;
    for round in 1..=100 {
        let kind = MessageKind::Heartbeat {
            round,
            succession: None,
            lease_ms: 0,
        };
        node.on_receive(2, Message::new(1, membership_version, kind));
        poll(&mut node);
        for _ in 0..10 {
            let before = woken.get();
            advance(HEARTBEAT / 10).await;
            fired += woken.get() - before;
            poll(&mut node);
        }
    }
    assert_eq!(node.state().leader(), Some(&2));
    // One reset creates the timer, and one more follows if a later wait is shorter than the first.
    assert!(resets <= fired + 2, "{resets} resets, fired {fired} times");
    assert!(
        (1..=10).contains(&fired),
        "fired {fired} times in ten seconds"
    );
}

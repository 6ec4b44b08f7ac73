//! A lease expires on time even if the node's thread is blocked. These tests use the real clock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use streamraft::Leadership;
use tokio::sync::mpsc;

use crate::cluster::ms;
use crate::groups::world::{World, now};
use crate::leadership::view::{cluster, drive_all};

#[test]
fn no_thread_sees_an_expired_leadership_of_a_blocked_node() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    let mut nodes = runtime.block_on(cluster(1..=2));
    let leadership = nodes[0].leadership();
    assert_expires_while_blocked(&leadership, || {
        runtime.block_on(drive_all(&mut nodes, ms(10)));
        leadership.lease()
    });
}

#[test]
fn no_thread_sees_an_expired_leadership_of_blocked_groups() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    let tune = |config: streamraft::Config<u64>| {
        config
            .election_timeout(ms(200))
            .random_timeout(ms(50))
            .heartbeat_interval(ms(10))
            .bootstrap()
    };
    let mut world = World::tuned(3, tune).filled(0..9, |config, _| tune(config));
    let view = world.machine(1).leadership(&0).expect("it is there");
    assert_expires_while_blocked(&view, || {
        world.spoke.clear();
        runtime.block_on(async {
            for _ in 0..30 {
                world.settle(now());
                tokio::time::sleep(ms(5)).await;
            }
            world.settle(now());
        });
        // The group is ready once link heartbeats alone extend its lease.
        view.lease().filter(|_| !world.spoke.contains(&0))
    });
}

/// Blocks the node's thread, and checks that another thread never sees the node lead after its lease has expired.
///
/// `drive` runs the node briefly, and returns the lease's expiry time, or `None` if the node is not ready to be blocked. An
/// overloaded host can delay the reader for a whole lease, so the node runs until the reader has seen it lead.
fn assert_expires_while_blocked(
    leadership: &Leadership<u64>,
    mut drive: impl FnMut() -> Option<Instant>,
) {
    let was_seen = AtomicBool::new(false);
    let (end, last_seen) = thread::scope(|scope| {
        // Dropping the sender stops the reader, even if this thread panics.
        let (running, stopped) = mpsc::channel::<()>(1);
        let was_seen = &was_seen;
        let reader = scope.spawn(move || {
            let mut last_seen = None;
            while !stopped.is_closed() {
                // Read the clock before the view: a leadership that is seen was valid at this instant or later.
                let before = Instant::now();
                if leadership.is_leader() {
                    last_seen = Some(before);
                    was_seen.store(true, Ordering::Relaxed);
                }
            }
            last_seen
        });
        let end = (0..1_000).find_map(|_| drive().filter(|_| was_seen.load(Ordering::Relaxed)));
        let end = end.expect("the node is ready, and the reader has seen it lead");
        thread::sleep((end + ms(50)).saturating_duration_since(Instant::now()));
        assert!(!leadership.is_leader(), "the lease has expired");
        drop(running);
        (end, reader.join().expect("the reader does not panic"))
    });
    let last = last_seen.expect("the node ran until it was seen to lead");
    assert!(last < end, "seen {:?} after the lease's end", last - end);
}

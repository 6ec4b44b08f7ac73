//! The cost of passing one item through `Term::gate`.

use std::hint::black_box;
use std::task::Context;

use futures::task::noop_waker_ref;
use futures::{FutureExt, Stream, StreamExt, stream};
use streamraft::{Config, TinyRaft};

use crate::callgrind::measured;
use crate::streams::{EVENT_INTERVAL, runtime, take};

/// Takes and drops this many items of an input that is always ready, on a sole voter. Returns `false` if the name is unknown.
pub fn repeat(name: &str, times: usize) -> bool {
    if name != "gate" {
        return false;
    }
    let runtime = runtime(EVENT_INTERVAL);
    let _guard = runtime.enter();
    let config = Config::new("a", ["a"]).expect("a good name");
    let mut node = TinyRaft::new(config).expect("good settings");
    let leadership = node.leadership();
    while take(&mut node, &mut Context::from_waker(noop_waker_ref())).is_some() {}
    // The costlier kind of term: those of `each` skip a check when they are dropped.
    let term = leadership.terms().next().now_or_never().flatten();
    let term = term.expect("a sole voter leads");
    consume(term.gate(stream::repeat(7_u64)), times);
    true
}

fn consume(mut items: impl Stream + Unpin, times: usize) {
    let mut next = || {
        let item = items.next().now_or_never().flatten();
        black_box(item.expect("an item"));
    };
    // The first item also pays for the election's future and its timer.
    next();
    measured(&mut || (0..times).for_each(|_| next()));
}

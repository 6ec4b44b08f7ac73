use futures::FutureExt;
use futures_test::task::noop_context;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio_util::codec::Framed;

use super::*;
use crate::codec::{FrameCodec, MessageCodec};
use crate::types::message::Message;

const IDLE: Duration = Duration::from_secs(3);

const SECOND: Duration = Duration::from_secs(1);

fn connected(now: Instant) -> (ConnectionSlot<Message<u64>>, DuplexStream) {
    let (here, there) = duplex(1 << 10);
    let io: Box<dyn Io> = Box::new(here);
    let socket = Framed::new(io, FrameCodec::new(MessageCodec::new()));
    let mut slot = ConnectionSlot::new();
    slot.connection = Some(Connection::new(socket, Dialler::Smaller, now));
    (slot, there)
}

fn poll(
    slot: &mut ConnectionSlot<Message<u64>>,
    now: Instant,
) -> Poll<Result<Message<u64>, MeshError<u64>>> {
    slot.poll_next(&7, now, &mut noop_context(), IDLE)
}

#[test]
fn a_late_answer_gives_the_peer_more_time_for_a_while() {
    let start = Instant::now();
    let mut connection = connected(start).0.connection.unwrap();
    let mut ask = |at: Instant, wait: Duration| {
        connection.asked_at = Some(at);
        let limit = connection.doubted_at(IDLE).unwrap() - at;
        connection.hear(at + wait);
        limit
    };
    assert_eq!(ask(start, SECOND), IDLE / DOUBT);
    assert_eq!(ask(start + SECOND * 9, Duration::ZERO), SECOND * 2);
    assert_eq!(ask(start + SECOND * 32, Duration::ZERO), SECOND * 2);
    assert_eq!(ask(start + SECOND * 33, Duration::ZERO), IDLE / DOUBT);
}

#[test]
fn a_slow_frame_is_not_silence_but_a_stalled_one_is() {
    let start = Instant::now();
    let (mut slot, mut there) = connected(start);
    let mut now = start;
    for byte in [&[0, 0, 9, 9][..], &[0x10], &[0], &[0], &[0], &[0]] {
        now += IDLE - SECOND;
        there.write_all(byte).now_or_never().unwrap().unwrap();
        assert!(poll(&mut slot, now).is_pending(), "after {:?}", now - start);
    }
    assert!(poll(&mut slot, now + IDLE - SECOND).is_pending());
    let silent = poll(&mut slot, now + IDLE);
    assert!(matches!(
        silent,
        Poll::Ready(Err(MeshError::Silent { peer: 7, .. }))
    ));
}

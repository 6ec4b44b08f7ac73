//! Harmful bytes from a peer.

use bytes::{BufMut, BytesMut};
use streamraft::codec::{CodecError, MessageCodec};
use streamraft::{Membership, MembershipVersion, Message};
use tokio_util::codec::{Decoder, Encoder};

use crate::one::heartbeat;

/// etcd-io/etcd#21874: a length of 2^64-1 in a frame went to the allocator, which panicked.
#[test]
fn etcd_21874_an_oversized_frame_is_refused_before_it_allocates() {
    for length in [u32::MAX, u32::MAX / 2, 1 << 30] {
        let mut codec = MessageCodec::<Message<u64>>::new();
        let mut bytes = BytesMut::new();
        bytes.put_u32(length);
        let room = bytes.capacity();

        let refused = codec.decode(&mut bytes);

        assert!(
            matches!(refused, Err(CodecError::FrameTooLong { .. })),
            "{refused:?}"
        );
        assert_eq!(bytes.capacity(), room, "nothing was reserved");
    }
}

/// The length is put at every place inside a frame. It may decode as a number or be no message, but it does no harm.
#[test]
fn etcd_21874_a_length_of_2_to_the_64_inside_a_frame_does_no_harm() {
    let message = Message::new(3, MembershipVersion::new(2, 7), heartbeat(1))
        .with_membership(Membership::initial([1_u64, 2, 3]).into());
    let mut whole = BytesMut::new();
    let mut codec = MessageCodec::<Message<u64>>::new();
    codec.encode(message, &mut whole).expect("it can be sent");
    let payload = whole.split_off(4);
    let greatest = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];

    let mut refused = 0;
    for at in 0..payload.len() {
        let mut bytes = BytesMut::new();
        bytes.put_u32(u32::try_from(payload.len() + greatest.len() - 1).expect("short"));
        bytes.extend_from_slice(&payload[..at]);
        bytes.extend_from_slice(&greatest);
        bytes.extend_from_slice(&payload[at + 1..]);
        refused += usize::from(codec.decode(&mut bytes).is_err());
        assert!(bytes.is_empty(), "the frame is taken, whatever it says");
    }
    assert!(refused >= 3, "the lengths of three lists are among them");
}

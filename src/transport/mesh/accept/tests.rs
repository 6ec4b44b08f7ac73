use std::io;
use std::time::Duration;

use futures::{FutureExt, StreamExt, future, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

use crate::transport::Mesh;
use crate::transport::mesh::key::Key;

/// The first message of a TLS handshake, after which a mesh no longer counts a client as silent.
async fn client_hello() -> Vec<u8> {
    let ((near, mut far), mut hello) = (duplex(1 << 16), Vec::new());
    let key = Key::new().unwrap();
    assert!(key.dial(Box::new(near)).now_or_never().is_none());
    far.read_to_end(&mut hello).await.unwrap();
    hello
}

/// Connects these clients, which say whether they speak, and then one too many. Returns the indices of the evicted ones.
async fn evicted(clients: &[bool]) -> Vec<usize> {
    let (hello, mut near_ends, mut far_ends) = (client_hello().await, Vec::new(), Vec::new());
    for speaks in clients.iter().chain(&[false]) {
        let (mut near, far) = duplex(1 << 16);
        if *speaks {
            near.write_all(&hello).await.unwrap();
        }
        near_ends.push(near);
        far_ends.push(Ok(future::ok(far)));
    }
    let dial = |_| future::pending::<io::Result<DuplexStream>>();
    let builder = Mesh::builder("orders", 1_u64).secret("0123456789abcdef".repeat(2));
    let builder = builder.max_pending(clients.len());
    let mut mesh = builder.build_over(stream::iter(far_ends), dial).unwrap();
    let item = timeout(Duration::from_millis(1), mesh.next()).await;
    assert!(item.is_err());
    assert_eq!((mesh.stats().too_many, mesh.stats().refused()), (1, 1));
    let is_closed = |index: &usize| {
        let end = near_ends[*index]
            .read_to_end(&mut Vec::new())
            .now_or_never();
        end.is_some()
    };
    (0..=clients.len()).filter(is_closed).collect()
}

#[tokio::test(start_paused = true)]
async fn a_peer_whose_first_bytes_are_on_their_way_outlasts_older_handshakes() {
    assert_eq!(evicted(&[true, true, true, false]).await, [0]);
    assert_eq!(evicted(&[true, true, false, true]).await, [0]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_of_the_older_half_is_evicted_before_one_that_has_spoken() {
    assert_eq!(evicted(&[true, false, false, false]).await, [1]);
    assert_eq!(evicted(&[true, true, true, true]).await, [0]);
    assert_eq!(evicted(&[true]).await, [0]);
}

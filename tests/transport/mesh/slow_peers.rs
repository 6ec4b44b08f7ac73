//! Peers that read too slowly, or send too much.

use crate::mesh::net::*;

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_peer_that_never_reads_cannot_fill_memory_or_block_others() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut net = runtime.block_on(async {
        let mut net = Net::of([builder(1).listener(narrow()), builder(2)]);
        net.0[0].mesh.insert_peer(3, "127.0.0.1:1");
        net.until("a connection", Net::all_connected).await;
        net
    });
    let target = net.0[0].addr();
    let mut mute = runtime.block_on(net.during("a handshake", fake(3, target)));
    let mut round = 0;
    let mut talk = |net: &mut Net, count| {
        allocation_counter::measure(|| {
            runtime.block_on(async {
                for _ in 0..count {
                    for _ in 0..200 {
                        round += 1;
                        net.0[0].send(3, round);
                    }
                    net.pass(0, 1, round).await;
                    net.pass(1, 0, round).await;
                }
            });
        })
    };
    // Sends several times what the sockets can buffer, so that the mesh's own buffer has its final size before the measurement.
    talk(&mut net, 400);
    let more = talk(&mut net, 400);
    assert!(
        more.bytes_max < 100_000 && more.bytes_current < 10_000,
        "{more:?}"
    );
    assert!(net.0[0].is_connected(3) && net.0[0].errors.is_empty());
    // The slow peer misses older messages, but gets the newest one.
    let read = async {
        let (mut count, mut last) = (0, None);
        while last != Some(heartbeat(round)) {
            last = Some(mute.next().await.unwrap().unwrap());
            count += 1;
        }
        count
    };
    let count: u64 = runtime.block_on(net.during("the newest", read));
    assert!(count < round, "{count} of {round}: the sockets were full");
}

#[tokio::test]
async fn a_drained_socket_wakes_the_task_that_polls_the_stream() {
    // All timers are a day away, so none of them can wake the task.
    let day = Duration::from_secs(24 * 60 * 60);
    let mut net = Net::of([builder(1).listener(narrow()).idle_timeout(day)]);
    net.0[0].mesh.insert_peer(3, "127.0.0.1:1");
    let target = net.0[0].addr();
    let mut slow = net.during("a handshake", fake(3, target)).await;
    net.until("the connection", |net| net.0[0].is_connected(3))
        .await;
    let (waker, wakes) = new_count_waker();
    let mut cx = Context::from_waker(&waker);
    assert!(net.0[0].poll(&mut cx).is_pending());
    let newest = 20_000;
    for round in 1..=newest {
        net.0[0].send(3, round); // by another task
        if round % 16 == 0 {
            // A task that has used up tokio's budget must be woken too.
            tokio::task::yield_now().await;
        }
    }
    // From now on, the stream is polled only after a wake. The system may have made room already, so earlier wakes
    // count.
    let (mut seen, mut count) = (0, 0);
    let drained = async {
        loop {
            if wakes.get() != seen {
                seen = wakes.get();
                while net.0[0].poll(&mut cx).is_ready() {}
            }
            // The peer may read everything before the system reports that there is room.
            if let Ok(read) = timeout(SHORT / 100, slow.next()).await {
                count += 1;
                if read.unwrap().unwrap() == heartbeat(newest) {
                    return;
                }
            }
        }
    };
    timeout(PATIENCE, drained).await.unwrap();
    assert!(count < newest, "the socket was full");
}

#[tokio::test]
async fn a_peer_that_never_stops_sending_does_not_starve_others() {
    const STOCK: usize = 20_000;
    // The mesh polls the flooding peer first, then last.
    for talks in [1, 4] {
        let mut net = Net::of([builder(2), builder(3)]);
        net.until("a connection", Net::all_connected).await;
        net.0[0].mesh.insert_peer(talks, "127.0.0.1:1");
        let target = net.0[0].addr();
        let mut talker = net.during("a handshake", fake(talks, target)).await;
        net.until("a connection", |net| net.0[0].is_connected(talks))
            .await;
        for _ in 0..STOCK {
            timeout(PATIENCE, talker.feed(heartbeat(0)))
                .await
                .unwrap()
                .unwrap();
        }
        net.0[1].send(2, 77);
        // Lets the runtime notice that both sockets are readable.
        tokio::task::yield_now().await;
        net.until("a message", |net| net.0[0].heard_round(3, 77))
            .await;
        let before = net.0[0].heard.len();
        assert!(before < STOCK / 10, "{before} had their turn before");
    }
}

//! Dialing: redials, backoff, logs, and changes of the peers.

use std::io::ErrorKind;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::prelude::*;
use streamraft::transport::{Dialer, PeerAddr, PeerSocket};
use support::traces::listen;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep, timeout};
use tracing::Level;

use super::{MS, SECOND, read_id};

type TestDialer = Dialer<'static, u16, PeerSocket>;

/// When each attempt began.
#[derive(Clone, Default)]
struct Attempts(Arc<Mutex<Vec<Instant>>>);

impl Attempts {
    fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn gaps(&self) -> Vec<Duration> {
        let times = self.0.lock().unwrap();
        times.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }
}

/// The address says what happens there: `refuses`, `hangs`, `silent`, or the id that answers.
async fn connect(addr: PeerAddr) -> std::io::Result<DuplexStream> {
    let (here, mut there) = duplex(16);
    match &*addr.to_string() {
        "refuses" => return Err(ErrorKind::ConnectionRefused.into()),
        "hangs" => future::pending().await,
        "silent" => drop(tokio::spawn(sleep(60 * SECOND).map(|()| drop(there)))),
        id => there.write_u16(id.parse().unwrap()).await?,
    }
    Ok(here)
}

fn dialer<const N: usize>(peers: [(u16, &str); N]) -> (TestDialer, Attempts) {
    let attempts = Attempts::default();
    let times = Arc::clone(&attempts.0);
    let connect = move |addr| {
        times.lock().unwrap().push(Instant::now());
        connect(addr)
    };
    let dialer = Dialer::with_connector(connect, |_, socket| read_id(socket));
    (dialer.peers(peers), attempts)
}

/// The next connection, if one arrives in time.
async fn next(dialer: &mut TestDialer, within: Duration) -> Option<(u16, PeerSocket)> {
    timeout(within, dialer.next()).await.ok()?
}

#[tokio::test(start_paused = true)]
async fn a_peer_is_dialed_again_only_when_its_connection_is_dropped() {
    let (mut dialer, attempts) = dialer([(1, "1")]);
    let (_, connection) = next(&mut dialer, MS).await.unwrap();
    let since = Instant::now();
    tokio::spawn(sleep(60 * SECOND).map(|()| drop(connection)));
    assert_eq!(next(&mut dialer, 120 * SECOND).await.unwrap().0, 1);
    let pause = since.elapsed() - 60 * SECOND;
    assert!((10 * MS..=21 * MS).contains(&pause), "{pause:?}");
    assert_eq!(attempts.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_failure_is_retried_with_backoff_and_logged_with_reminders() {
    let cases = [
        ("refuses", "INFO", "connection refused", Duration::ZERO),
        ("hangs", "INFO", "connecting timed out", 2 * SECOND),
        ("silent", "INFO", "the handshake timed out", 2 * SECOND),
        ("0", "WARN", "at 0 failed: a bad id", Duration::ZERO),
        ("2", "WARN", "2 answers at 2", Duration::ZERO),
    ];
    for (addr, level, text, lasts) in cases {
        let (log, _guard) = listen(Level::INFO);
        let (mut dialer, attempts) = dialer([(1, addr)]);
        assert!(next(&mut dialer, 150 * SECOND).await.is_none());
        let gaps = attempts.gaps();
        assert!(gaps.len() > 30 && gaps[10..].iter().any(|gap| *gap != gaps[10]));
        for (index, gap) in gaps.iter().enumerate() {
            let whole = (20 * MS * (1 << index.min(10))).min(SECOND);
            let expected = lasts + whole / 2..=lasts + whole + MS;
            assert!(expected.contains(gap), "{addr}: {gaps:?}");
        }
        let lines = log.lines();
        let reminders = if level == "INFO" { 2 } else { 1 };
        assert!(lines[0].contains(level), "{lines:?}");
        let counts = (
            lines.len(),
            log.count(text),
            log.count("no connection with"),
        );
        assert_eq!(
            counts,
            (1 + reminders, 1 + reminders, reminders),
            "{lines:?}"
        );

        dialer.handle().set_peers([(1, "1")]);
        assert!(next(&mut dialer, MS).await.is_some(), "{addr}");
        assert_eq!(log.count("ended: "), usize::from(level == "WARN"));
        assert_eq!(
            log.count("connected to a peer"),
            usize::from(level == "INFO")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn connections_that_die_at_once_back_off_until_one_lasts() {
    let (log, _guard) = listen(Level::INFO);
    let (mut dialer, attempts) = dialer([(1, "1")]);
    for _ in 0..20 {
        next(&mut dialer, 2 * SECOND).await.unwrap();
    }
    assert!(attempts.gaps()[6..].iter().all(|gap| *gap >= SECOND / 2));
    assert_eq!(log.count("closes right after the handshake"), 4);

    let lasting = next(&mut dialer, 2 * SECOND).await.unwrap();
    assert!(next(&mut dialer, SECOND).await.is_none());
    drop(lasting);
    assert!(next(&mut dialer, 22 * MS).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_hanging_peer_delays_nobody_and_a_new_peer_wakes_the_dialer() {
    let (mut dialer, _) = dialer([(1, "hangs"), (2, "2")]);
    let _connected = next(&mut dialer, MS).await.unwrap();
    let (handle, since) = (dialer.handle(), Instant::now());
    let peers = [(1, "hangs"), (2, "2"), (3, "3")];
    tokio::spawn(sleep(SECOND).map(move |()| handle.set_peers(peers)));
    assert_eq!(next(&mut dialer, 60 * SECOND).await.unwrap().0, 3);
    assert_eq!(since.elapsed(), SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_removed_peer_is_not_dialed_again_and_gets_no_second_connection_if_it_returns() {
    let (mut dialer, attempts) = dialer([(1, "1"), (2, "refuses")]);
    let connection = next(&mut dialer, MS).await.unwrap();
    assert!(next(&mut dialer, MS).await.is_none());
    for peers in [None, Some((1, "1")), Some((1, "01")), None] {
        dialer.handle().set_peers(peers);
        assert!(next(&mut dialer, 60 * SECOND).await.is_none());
    }
    drop(connection);
    assert!(next(&mut dialer, 60 * SECOND).await.is_none());
    assert_eq!(attempts.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn repeating_the_list_does_not_shorten_the_backoff() {
    let (mut dialer, attempts) = dialer([(1, "refuses")]);
    for _ in 0..100 {
        dialer.handle().set_peers([(1, "refuses")]);
        assert!(next(&mut dialer, 10 * MS).await.is_none());
    }
    assert!(attempts.count() <= 8);
}

#[tokio::test(start_paused = true)]
async fn extreme_settings_are_clamped() {
    let extremes = [Duration::ZERO, Duration::MAX];
    for (min, max) in extremes
        .iter()
        .flat_map(|min| extremes.map(|max| (*min, max)))
    {
        let (dialer, attempts) = dialer([(1, "refuses"), (2, "hangs")]);
        let mut dialer = dialer.backoff(min, max).handshake_timeout(max);
        assert!(next(&mut dialer, 100 * MS).await.is_none());
        assert!(attempts.count() <= 202);
    }
}

//! Measures the delay from a write to its remote watchers, for `operate.py`. `typed_node` and `etcd-grpc` share it.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

type Failure = Box<dyn Error + Send + Sync>;

const WRITES: usize = 100;
const WARM_UP: usize = 10;

/// Each write finds the watchers waiting.
const PAUSE: Duration = Duration::from_millis(50);
const PATIENCE: Duration = Duration::from_secs(30);

/// Writes increasing numbers, each after all watchers have received the one before. Returns the figures as JSON.
pub(crate) async fn measure<S>(
    watchers: Vec<S>,
    mut write: impl AsyncFnMut(u64) -> Result<(), Failure>,
) -> Result<String, Failure>
where
    S: Stream<Item = Result<u64, Failure>> + Send + Unpin + 'static,
{
    let (count, expected) = (watchers.len(), Arc::new(AtomicU64::new(0)));
    let (received, mut arrivals) = mpsc::channel(count);
    for mut watcher in watchers {
        let (received, expected) = (received.clone(), Arc::clone(&expected));
        tokio::spawn(async move {
            while let Some(number) = watcher.next().await {
                if !number
                    .as_ref()
                    .is_ok_and(|it| *it != expected.load(Relaxed))
                {
                    let _ = received.send(number.map(|_| Instant::now())).await;
                }
            }
        });
    }
    // No earlier run has written these numbers.
    let first = u64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?;
    let (mut acknowledged, mut middle, mut last) = (Vec::new(), Vec::new(), Vec::new());
    for number in (first..).take(WARM_UP + WRITES) {
        sleep(PAUSE).await;
        expected.store(number, Relaxed);
        let began = Instant::now();
        write(number).await?;
        acknowledged.push(began.elapsed());
        let mut delays = Vec::new();
        while delays.len() < count {
            let arrival = timeout(PATIENCE, arrivals.recv()).await?;
            delays.push(arrival.ok_or("the watchers have ended")?? - began);
        }
        middle.push(percentile(&mut delays, 50));
        last.push(percentile(&mut delays, 100));
    }
    let ms = |times: &mut [Duration], percent| {
        percentile(&mut times[WARM_UP..], percent).as_secs_f64() * 1e3
    };
    let figures = json!({
        "write_ms": ms(&mut acknowledged, 50),
        "median_watcher_ms": ms(&mut middle, 50),
        "last_watcher_ms": ms(&mut last, 50),
        "last_watcher_p90_ms": ms(&mut last, 90),
    });
    Ok(figures.to_string())
}

fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort_unstable();
    times[(times.len() - 1) * percent / 100]
}

//! Reports on a schedule from every replica, because a leader that lacks the schedule, or has stalled, cannot report on it.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::leadership::Leadership;
use crate::replica::watermark::WatermarkHandle;

/// How often the gauges are set while nothing changes.
const INTERVAL: Duration = Duration::from_secs(5);

/// How long a leader may lack the schedule before a warning. A rolling update that adds the schedule takes some time.
const GRACE: Duration = Duration::from_secs(10);

const REPEAT: Duration = Duration::from_secs(3_600);

/// `next` returns the calendar's time after a watermark, which is 0 if the schedule has not started.
pub(super) async fn watch(
    leadership: &Leadership,
    watermark: &WatermarkHandle,
    next: impl Fn(u64) -> Option<u64>,
) -> Infallible {
    let mut changes = watermark.subscribe();
    let mut warn_at = None;
    // The next time after the last watermark that had no plan.
    let mut unplanned = None;
    loop {
        let seen = *changes.borrow_and_update();
        if let Some(progress) = seen.map(|it| it.progress) {
            if progress.plan.is_none() && unplanned.is_none_or(|(mark, _)| mark != progress.mark) {
                unplanned = Some((progress.mark, next(progress.mark)));
            }
            #[cfg(feature = "metrics")]
            crate::replica::metrics::report_schedule(
                leadership.jobs(),
                &watermark.name,
                (progress.plan).map_or(unplanned.and_then(|(_, due)| due), |it| it.due),
                progress.plan.and_then(|it| it.succeeded_at),
            );
        }
        let is_lacking = seen.is_some_and(|it| it.is_unknown_to_leader);
        let leader = is_lacking.then(|| leadership.state().leader().cloned());
        let now = Instant::now();
        match leader.flatten() {
            Some(leader) if *warn_at.get_or_insert(now + GRACE) <= now => {
                tracing::warn!(
                    %leader,
                    "the schedule is not running, because the leader does not have it: deploy the same schedules on all replicas, or stop that leader"
                );
                warn_at = Some(now + REPEAT);
            }
            Some(_) => {}
            None => warn_at = None,
        }
        let _ = timeout(INTERVAL, changes.changed()).await;
    }
}

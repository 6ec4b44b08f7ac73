//! Reports on a schedule from every replica, because a leader that lacks the schedule, or has stalled, cannot report on it.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Sources;

/// How often the gauges are set while nothing changes.
const INTERVAL: Duration = Duration::from_secs(5);

/// How long a leader may lack the schedule before a warning. A rolling update that adds the schedule takes some time.
const GRACE: Duration = Duration::from_secs(10);

const REPEAT: Duration = Duration::from_secs(3_600);

pub(super) async fn watch(sources: &Sources) -> Infallible {
    let (leadership, mut changes) = (&sources.leadership, sources.watermark.subscribe());
    let mut warn_at = None;
    #[cfg(feature = "metrics")]
    let mut unplanned = None;
    loop {
        let seen = *changes.borrow_and_update();
        #[cfg(feature = "metrics")]
        if let Some(seen) = seen {
            report(sources, seen.progress, &mut unplanned);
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

/// Sets the gauges. `unplanned` remembers the calendar's next time after the last watermark that had no plan.
#[cfg(feature = "metrics")]
fn report(
    sources: &Sources,
    progress: crate::register_election::progress::Progress,
    unplanned: &mut Option<(u64, Option<u64>)>,
) {
    let mark = progress.mark;
    let ask = || {
        (
            mark,
            sources.next(if mark == 0 { sources.clock.own() } else { mark }),
        )
    };
    unplanned.take_if(|(of, _)| *of != mark);
    let due = progress
        .plan
        .map_or_else(|| unplanned.get_or_insert_with(ask).1, |it| it.due);
    let succeeded_at = progress.plan.and_then(|it| it.succeeded_at);
    crate::replica::metrics::report_schedule(
        sources.leadership.jobs(),
        &sources.watermark.name,
        due,
        succeeded_at,
    );
}

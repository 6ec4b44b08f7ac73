//! What a process reports about itself: the result of its health checks, and its priority.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;

use crate::node::Report;
use crate::timeline::Span;
use crate::world::{Process, World};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Queries the database that also holds the register. Each process checks at its own times, so one notices an outage before the others.
pub(crate) async fn check_database(world: Rc<World>, process: Rc<Process>) {
    let wait_until = async |is_down| {
        while process.register.is_down() != is_down {
            sleep(CHECK_INTERVAL).await;
        }
    };
    loop {
        wait_until(true).await;
        be_unfit(&world, &process, wait_until(false)).await;
    }
}

/// Reports the process as unfit until `recovery` resolves, and all its other checks pass.
pub(crate) async fn be_unfit(world: &World, process: &Process, recovery: impl Future<Output = ()>) {
    let (ledger, pid) = (&world.ledger, process.pid);
    let index = {
        let mut timeline = ledger.timeline();
        let unfit = &mut timeline.life(pid).unfit;
        unfit.push(Span(ledger.now(), Duration::MAX));
        unfit.len() - 1
    };
    report(world, process, Report::Fit(false));
    recovery.await;
    ledger.timeline().life(pid).unfit[index].1 = ledger.now();
    let is_fit = (ledger.timeline().life(pid).unfit.iter()).all(|it| it.1 < Duration::MAX);
    report(world, process, Report::Fit(is_fit));
}

/// Gives the highest priority so far to a follower. Only a bare node has a priority.
pub(crate) fn prefer_follower(world: &World, index: usize) -> Option<()> {
    let mut followers = world.running();
    followers.retain(|it| it.is_bare && !it.leadership.is_leader());
    let follower = &followers[index.checked_rem(followers.len())?];
    let now = world.ledger.now();
    world
        .ledger
        .timeline()
        .life(follower.pid)
        .preferred_at
        .push(now);
    let priority = now.as_millis() as u64;
    report(world, follower, Report::Priority(priority));
    Some(())
}

fn report(world: &World, process: &Process, report: Report) {
    let text = format!("reports {report:?}");
    world.ledger.note(Some(process.pid), text);
    // The process may have exited.
    let _ = process.reports.unbounded_send(report);
}

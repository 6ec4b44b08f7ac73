//! A leader whose job keeps failing holds back scheduled runs only if it can hand over. These tests use the grid's service, but no row.

use std::time::{Duration, UNIX_EPOCH};

use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use futures::{FutureExt, StreamExt};
use streamraft::{Command, RegisterNode, ReplicaConfig};

use super::register::Database;
use super::service::Service;
use crate::cluster::ms;

/// When the run is due, in milliseconds. The job has failed for the third time about 3 s earlier.
const DUE: u64 = 8_500;

/// Starts a replica, and returns the runs that begin on it.
fn start(
    service: &mut Service<RegisterNode>,
    database: &Database,
    index: usize,
) -> UnboundedReceiver<()> {
    let config = ReplicaConfig::named("orders").id(format!("r{index}"));
    let config = config.address("127.0.0.1:7000");
    let mut node = RegisterNode::new(&config, database.client(index, false)).unwrap();
    let date = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    let calendar = move |after| {
        [DUE, 100 * DUE]
            .map(|it| date + ms(it))
            .into_iter()
            .find(|it| *it > after)
    };
    let (observer, (sender, runs)) = (service.observer.clone(), unbounded());
    let schedule = node.schedule("payouts", calendar).unwrap();
    let schedule = schedule.clock(move || date + ms(observer.now()));
    tokio::spawn(schedule.run(async move |_, _| Ok(sender.unbounded_send(())?)));
    service.add(node.node_id().clone(), &node.leadership(), node);
    runs
}

/// The leader's job begins to fail together with the `obstacle`.
async fn check_run_is_on_time(
    replicas: usize,
    obstacle: impl AsyncFnOnce(&mut Service<RegisterNode>, &Database),
) {
    let mut service = Service::new();
    let database = Database::new(service.observer.clone());
    let mut runs = start(&mut service, &database, 0);
    service.run(100).await;
    for index in 1..replicas {
        start(&mut service, &database, index);
    }
    service.run(1_800).await;
    service.observer.state().job_fails_on = Some(0);
    obstacle(&mut service, &database).await;
    service.run(DUE + 100 - service.observer.now()).await;
    assert_eq!(runs.next().now_or_never(), Some(Some(())));
}

#[tokio::test(start_paused = true)]
async fn a_run_does_not_wait_for_the_next_attempt_after_failed_handovers() {
    check_run_is_on_time(2, async |_, database| {
        database.conditions().links[1].is_read_only = true;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_run_does_not_wait_for_a_handover_while_the_leader_cannot_write() {
    check_run_is_on_time(2, async |_, database| {
        database.conditions().links[0].is_read_only = true;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_run_does_not_wait_for_an_unfit_standby_of_the_same_priority() {
    check_run_is_on_time(2, async |service, _| {
        service.tell(0, Command::SetPriority(1));
        service.tell(1, Command::SetPriority(1));
        service.tell(1, Command::SetFit(false));
    })
    .await;
}

/// A replica in a crash loop never answers for long enough to get the job.
#[tokio::test(start_paused = true)]
async fn a_run_does_not_wait_for_a_replica_that_has_only_just_started() {
    check_run_is_on_time(1, async |service, database| {
        service.run(DUE - 700 - service.observer.now()).await;
        start(service, database, 1);
    })
    .await;
}

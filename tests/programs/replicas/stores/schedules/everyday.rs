//! Schedules beside failing jobs, edited calendars, hung runs and a deleted value. The nodes talk through channels.

use futures::{FutureExt, SinkExt, StreamExt};
use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::{Inbound, ManualLeadership, MsgRouter, RegisterMessage, RegisterNode};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::*;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A calendar with this period and offset, in seconds.
fn every(period: u64, offset: u64) -> impl Fn(SystemTime) -> Option<SystemTime> + Copy {
    move |after| {
        let next = (seconds(after) + period - offset) / period * period + offset;
        Some(UNIX_EPOCH + secs(DATE + next))
    }
}

struct Fleet {
    service: Service,
    inboxes: RefCell<BTreeMap<ReplicaId, UnboundedSender<(ReplicaId, RegisterMessage)>>>,
    /// What the jobs have done, and when.
    events: RefCell<Vec<(u64, String)>>,
}

impl Fleet {
    fn new() -> Self {
        Self {
            service: Service::new(|it| it),
            inboxes: RefCell::default(),
            events: RefCell::default(),
        }
    }

    fn node(&self, name: &str) -> RegisterNode {
        let config = ReplicaConfig::named("orders").id(name).address(name);
        RegisterNode::new(&config.drain_timeout(secs(2)), self.service.store.clone()).unwrap()
    }

    fn schedule(
        &self,
        node: &mut RegisterNode,
        name: &str,
        calendar: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Schedule {
        let start = self.service.start;
        let schedule = node.schedule(name, calendar).unwrap();
        schedule.clock(move || UNIX_EPOCH + secs(DATE) + start.elapsed())
    }

    /// Runs the node and its jobs between these seconds, and then drops both, as in a crash.
    async fn run(&self, mut node: RegisterNode, jobs: impl Future, (from, until): (u64, u64)) {
        self.service.at(from).await;
        let (me, (sender, mut inbox)) = (node.node_id().clone(), unbounded_channel());
        self.inboxes.borrow_mut().insert(me.clone(), sender);
        let mut jobs = std::pin::pin!(jobs.fuse());
        let mut end = std::pin::pin!(self.service.at(until));
        loop {
            tokio::select! {
                biased;
                () = &mut end => return,
                _ = &mut jobs => {}
                Some((from, message)) = inbox.recv() => node.send(Inbound::FromNode(from, message)).await.unwrap(),
                Some(output) = node.next() => {
                    if let MsgRouter::ToNode(to, message) = output && let Some(inbox) = self.inboxes.borrow().get(&to) {
                        let _ = inbox.send((me.clone(), message));
                    }
                }
            }
        }
    }

    fn note(&self, event: &str) {
        let second = self.service.start.elapsed().as_secs();
        self.events.borrow_mut().push((second, event.to_owned()));
    }

    /// The seconds at which this has happened.
    fn when(&self, event: &str) -> Vec<u64> {
        let events = self.events.borrow();
        let matching = events.iter().filter(|it| it.1 == event);
        matching.map(|it| it.0).collect()
    }

    /// A replica with one schedule, whose runs succeed at once.
    async fn replica(&self, name: &str, (period, offset): (u64, u64), span: (u64, u64)) {
        let mut node = self.node(name);
        let schedule = self.schedule(&mut node, "mail", every(period, offset));
        let job = schedule
            .run_each_missed(Duration::MAX)
            .run(async |time, _| {
                self.service.runs.borrow_mut().push(seconds(time));
                Ok(())
            });
        self.run(node, job, span).await;
    }

    /// A replica with runs of 90 s every 100 s, and a job that fails on the replica `a` from second 105 on.
    async fn beside_a_failing_job(&self, name: &str, offsets: &[u64], span: (u64, u64)) {
        let mut node = self.node(name);
        let schedules = offsets.iter().map(|offset| {
            let schedule = self.schedule(&mut node, &format!("at-{offset}"), every(100, *offset));
            schedule.at_most_once().run(async |_, term| {
                self.note("begun");
                sleep(secs(90)).await;
                self.note(if term.is_ending() {
                    "disturbed"
                } else {
                    "done"
                });
                Ok(())
            })
        });
        let schedules = futures::future::join_all(schedules);
        let other = node.leadership().named("sync").try_each(async |mut term| {
            self.note(name);
            tokio::select! {
                () = self.service.at(105), if name == "a" => Err("no database".into()),
                () = term.ending() => Ok(()),
            }
        });
        let jobs = futures::future::join(schedules, other);
        self.run(node, jobs, span).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_with_an_earlier_time_of_day_does_not_run_at_once() {
    let (fleet, (log, _listening)) = (Fleet::new(), listen(Level::WARN));
    tokio::join!(
        fleet.replica("old", (100, 0), (0, 150)),
        fleet.replica("new", (100, 30), (140, 250)),
    );
    assert_eq!(*fleet.service.runs.borrow(), [100, 230]);
    assert_eq!(
        log.count("skipping its run for 2027-01-15T08:02:10.000Z"),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn a_deletion_loses_no_time_if_the_leader_restarts_and_a_follower_remembers() {
    // With each start, another replica is the first to find the register empty.
    for restart in [21, 22, 24] {
        let fleet = Fleet::new();
        let delete = async {
            fleet.service.at(21).await;
            fleet.service.store.with(|it| it.value = None);
        };
        // The followers are gone before anybody leads again, so only what they have put back can count.
        tokio::join!(
            fleet.replica("a", (5, 0), (0, 21)),
            delete,
            fleet.replica("b", (5, 0), (1, 40)),
            fleet.replica("c", (5, 0), (2, 40)),
            fleet.replica("a", (5, 0), (restart, 72)),
        );
        let all: Vec<u64> = (5..=70).step_by(5).collect();
        assert_eq!(*fleet.service.runs.borrow(), all);
    }
}

#[tokio::test(start_paused = true)]
async fn the_retry_and_the_move_of_a_failing_job_wait_for_a_scheduled_run() {
    let (fleet, (log, _listening)) = (Fleet::new(), listen(Level::WARN));
    tokio::join!(
        fleet.beside_a_failing_job("a", &[0], (0, 300)),
        fleet.beside_a_failing_job("b", &[0], (1, 300)),
    );
    assert_eq!(fleet.when("a"), [0, 190, 192]);
    assert_eq!(fleet.when("b"), [192]);
    assert_eq!(fleet.when("done"), [190, 290]);
    let waits =
        "share of its own if it cannot wait service=\"orders\" job=\"sync\" schedule=\"at-0\"";
    assert_eq!(log.count(waits), 1, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_joins_during_a_run_does_not_take_over_from_an_unfit_leader_yet() {
    let fleet = Fleet::new();
    tokio::join!(
        fleet.beside_a_failing_job("a", &[0], (0, 300)),
        fleet.beside_a_failing_job("b", &[0], (205, 300)),
    );
    assert_eq!(
        (fleet.when("done"), fleet.when("b")),
        (vec![190, 290], vec![290])
    );
}

#[tokio::test(start_paused = true)]
async fn runs_that_always_overlap_do_not_keep_a_failing_job_waiting_forever() {
    let fleet = Fleet::new();
    fleet.beside_a_failing_job("a", &[0, 50], (0, 250)).await;
    // The run of 150 still begins on time. The one of 200 waits for the new token.
    assert_eq!(fleet.when("begun"), [50, 100, 150, 240]);
    assert_eq!(fleet.when("done"), [140, 190, 240]);
    assert_eq!(fleet.when("a"), [0, 240]);
}

#[tokio::test(start_paused = true)]
async fn a_failing_schedule_moves_beside_overlapping_runs_and_delays_no_brief_one_for_long() {
    let (fleet, (log, _listening)) = (&Fleet::new(), listen(Level::WARN));
    let replica = async |replica, from| {
        let mut node = fleet.node(replica);
        let all = [
            ("long", 60, 0, 45),
            ("later", 60, 30, 45),
            ("brief", 5, 0, 0),
            ("failing", 500, 61, 0),
        ];
        let all = all.map(|(name, period, offset, duration)| {
            let schedule = fleet.schedule(&mut node, name, every(period, offset));
            schedule.move_after_failures(2).run(async move |_, term| {
                sleep(secs(duration)).await;
                assert!(!term.is_ending());
                if (name, replica) == ("failing", "a") {
                    return Err("no database".into());
                }
                fleet.note(name);
                Ok(())
            })
        });
        fleet
            .run(node, futures::future::join_all(all), (from, 160))
            .await;
    };
    tokio::join!(replica("a", 0), replica("b", 1));
    // The runs of 30 and 60 were in progress at the second failure, and the one of 90 began before they had ended.
    // The next leader keeps the pause after the attempt at 122.
    assert_eq!(
        (fleet.when("later"), fleet.when("failing")),
        (vec![75, 135], vec![152])
    );
    assert!(
        fleet.when("brief").into_iter().eq((5..160).step_by(5)),
        "{:?}",
        fleet.events
    );
    assert_eq!(
        log.count("the next run is delayed"),
        1,
        "{:#?}",
        log.lines()
    );
}

#[tokio::test(start_paused = true)]
async fn a_schedule_that_hangs_times_out_moves_and_gives_up_as_the_user_has_chosen() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let fleet = &Fleet::new();
    let replica = async |name, from| {
        let mut node = fleet.node(name);
        let schedule = fleet.schedule(&mut node, "mail", every(100, 0));
        let schedule = schedule.timeout(secs(5)).backoff(secs(10), secs(20));
        let schedule = schedule.max_attempts(3).move_after_failures(2);
        let job = schedule.run(async |time, _| {
            fleet.note(name);
            if seconds(time) == 100 {
                pending::<()>().await;
            }
            Ok(())
        });
        fleet.run(node, job, (from, 210)).await;
    };
    tokio::join!(replica("a", 0), replica("b", 1));
    assert_eq!(
        (fleet.when("a"), fleet.when("b")),
        (vec![100, 115], vec![140, 200])
    );
    let metrics = recorder.handle().render();
    for line in [
        r#"streamraft_job_failures_total{service="orders",reason="timeout",name="mail"} 3"#,
        r#"streamraft_schedule_next_run_timestamp_seconds{service="orders",name="mail"} 1800000300"#,
        r#"streamraft_schedule_last_success_timestamp_seconds{service="orders",name="mail"} 1800000200"#,
    ] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_reports_a_leader_that_lacks_its_schedule() {
    for has_run_before in [false, true] {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let (fleet, (log, _listening)) = (Fleet::new(), listen(Level::WARN));
        if has_run_before {
            fleet.replica("first", (100, 0), (0, 5)).await;
        }
        tokio::join!(
            fleet.run(fleet.node("without"), pending::<()>(), (5, 150)),
            fleet.replica("with", (100, 0), (40, 150)),
        );
        assert_eq!(
            log.count("the leader does not have it"),
            1,
            "{:#?}",
            log.lines()
        );
        // The alert for an overdue schedule fires, too.
        let metrics = recorder.handle().render();
        assert!(metrics.contains(r#"name="mail"} 1800000100"#), "{metrics}");
    }
}

#[tokio::test(start_paused = true)]
async fn healthy_replicas_warn_of_nothing_and_the_next_leader_names_a_lost_run() {
    let (fleet, (log, _listening)) = (&Fleet::new(), listen(Level::WARN));
    let replica = async |name, span| {
        let mut node = fleet.node(name);
        let schedule = fleet.schedule(&mut node, "mail", every(60, 0));
        let job = schedule.at_most_once().run(async |_, _| {
            sleep(secs(5)).await;
            Ok(())
        });
        fleet.run(node, job, span).await;
    };
    let quiet = async {
        fleet.service.at(179).await;
        assert_eq!(log.count("schedule{"), 0, "{:#?}", log.lines());
    };
    tokio::join!(
        replica("a", (0, 100)),
        replica("b", (1, 182)),
        replica("c", (150, 200)),
        quiet
    );
    assert_eq!(
        log.count("08:03:00.000Z and recorded no result"),
        1,
        "{:#?}",
        log.lines()
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_that_hangs_or_is_cut_off_is_logged() {
    let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
    let service = Service::new(|it| it);
    let start = service.start;
    let schedule = manual.schedule(minutes).at_most_once();
    let schedule = schedule.clock(move || UNIX_EPOCH + secs(DATE) + start.elapsed());
    let script = async {
        manual.grant();
        for (second, warnings) in [(119, 0), (121, 1), (181, 2), (299, 2), (301, 3)] {
            service.at(second).await;
            assert_eq!(log.count("is still in progress after"), warnings);
        }
        drop(manual);
    };
    tokio::join!(schedule.run(async |_, _| pending().await), script);
    let lost = "schedule{name=\"manual\"}: streamraft::replica::schedule::log: the run for 2027-01-15T08:01:00.000Z was canceled";
    assert_eq!(log.count(lost), 1, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn the_log_identifies_a_job_without_a_name_by_its_place_in_the_source() {
    let (manual, (log, _listening)) = (ManualLeadership::new(), listen(Level::WARN));
    let (view, line) = (manual.leadership(), line!() + 1);
    let job = view.try_each(async |_| Err("no database".into()));
    manual.grant();
    let _ = timeout(Duration::from_millis(10), job).await;
    assert_eq!(
        log.count(&format!("everyday.rs:{line}\"")),
        1,
        "{:#?}",
        log.lines()
    );
}

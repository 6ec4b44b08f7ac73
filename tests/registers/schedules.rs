//! Schedules on real servers, with the largest record that they can make.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use streamraft::Replica;
use support::program::own_test;
use support::{PATIENCE, until_async};
use tokio::time::sleep;

use crate::leaders::{Running, prepare};

const SCHEDULES: usize = 100;

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Runs each schedule once a second.
#[tokio::test]
#[ignore = "the other tests start it as a process"]
async fn replica() {
    let Ok(mut replica) = Replica::from_env("ORDERS") else {
        return;
    };
    tracing_subscriber::fmt().init();
    for number in 0..SCHEDULES {
        let calendar = |after| Some(UNIX_EPOCH + Duration::from_secs(seconds(after) + 1));
        let schedule = replica.schedule(&format!("{number:040}"), calendar);
        let schedule = schedule.unwrap().run_each_missed(Duration::MAX);
        tokio::spawn(schedule.run(async move |time, _| {
            println!("ran {number} at {}.", seconds(time));
            Ok(())
        }));
    }
    let ended = replica.run(std::future::pending::<()>(), Replica::stop_signal());
    ended.await.unwrap();
}

/// The times of each schedule, in the order of the log.
fn runs(log: &str) -> BTreeMap<&str, Vec<u64>> {
    let mut runs: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for line in log.lines() {
        let run = line
            .rsplit_once("ran ")
            .and_then(|it| it.1.strip_suffix('.'));
        if let Some((name, time)) = run.and_then(|run| run.split_once(" at ")) {
            runs.entry(name).or_default().push(time.parse().unwrap());
        }
    }
    runs
}

/// Starts a replica, kills it when all schedules have caught up and run twice, and returns its log.
async fn lead_and_crash(address: &str) -> String {
    let now = seconds(SystemTime::now());
    let mut replica = Running::program(own_test(module_path!(), "replica"), address, &[]);
    let is_done = |times: &&Vec<u64>| times.len() >= 2 && times.last() > Some(&now);
    let all_are_done = async || runs(&replica.log()).values().filter(is_done).count() == SCHEDULES;
    until_async(PATIENCE, all_are_done).await;
    replica.process.kill().unwrap();
    replica.process.finish().1
}

/// The replicas never meet, so only the register can tell the second one what was done.
pub(crate) async fn a_crash_skips_no_time_and_repeats_at_most_the_last(address: &str) {
    prepare(address).await;
    let first = lead_and_crash(address).await;
    sleep(Duration::from_secs(2)).await;
    let log = first + "\n" + &lead_and_crash(address).await;
    for (name, mut times) in runs(&log) {
        times.dedup();
        let follow_each_other = times.windows(2).all(|two| two[1] == two[0] + 1);
        assert!(follow_each_other, "schedule {name}: {times:?}");
    }
}

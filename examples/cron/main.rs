//! A job on a cron schedule in local time: once for each time, on one replica. Start it in three terminals, and kill the one that works.
//!
//! ```text
//! ORDERS_REGISTER=file:/tmp/orders cargo run --example cron -- "*/5 * * * * *" Europe/Berlin
//! ```
//!
//! `calendar.rs` reads the pattern with the crates `croner` and `jiff`. It is shared with `streamraft run --cron`.

#[path = "../../src/bin/streamraft/calendar.rs"]
mod calendar;

use std::error::Error;
use std::process::ExitCode;
use std::time::SystemTime;

use calendar::{Calendar, parse_zone};
use streamraft::Replica;

type Failure = Box<dyn Error + Send + Sync>;

const USAGE: &str = r#"give a cron pattern in quotes, and a time zone: "30 2 * * *" Europe/Berlin"#;

#[tokio::main]
async fn serve() -> Result<(), Failure> {
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    let args: Option<Vec<&str>> = args.iter().map(|it| it.to_str().map(str::trim)).collect();
    let Some(&[pattern, zone]) = args.as_deref() else {
        return Err(USAGE.into());
    };
    let calendar = Calendar::parse(pattern, Some(parse_zone(zone)?))?;
    if let Some(doubt) = &calendar.doubt {
        tracing::warn!("{pattern:?}: {doubt}");
    }
    if let Some(preview) = calendar.preview(SystemTime::now()) {
        tracing::info!("{preview}");
    }
    let mut replica = Replica::from_env("ORDERS")?;
    let times = calendar.clone();
    let schedule = replica.schedule("report", move |after| times.next(after))?;
    let job = schedule.run(async |time, term| {
        let time = calendar.local(time).ok_or("the time is out of range")?;
        println!("the run of {time}, with token {}", term.token().to_text());
        Ok(())
    });
    Ok(replica.run(job, Replica::stop_signal()).await?)
}

fn main() -> ExitCode {
    tracing_subscriber::fmt().init();
    let failed = serve().inspect_err(|error| eprintln!("cron: {error}"));
    ExitCode::from(u8::from(failed.is_err()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jiff::Timestamp;
    use jiff::tz::TimeZone;
    use streamraft::ManualLeadership;
    use tokio::time::{Instant, timeout};

    use super::*;

    /// The local times of the runs in Berlin within some hours. After the first minute, nobody leads for `outage` minutes.
    async fn runs(pattern: &str, from: &str, outage: u64, hours: u64) -> Vec<String> {
        // The rules, so that this test needs no database of time zones.
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let from = SystemTime::try_from(from.parse::<Timestamp>().unwrap()).unwrap();
        let (manual, start, mut runs) = (ManualLeadership::new(), Instant::now(), Vec::new());
        let calendar = Calendar::parse(pattern, Some(zone.clone())).unwrap();
        let schedule = manual.schedule(move |after| calendar.next(after));
        let schedule = schedule.clock(move || from + start.elapsed());
        let job = schedule.run(async |time, _| {
            let time = Timestamp::try_from(time)?.to_zoned_datetime(zone.clone());
            runs.push(time.strftime("%d. %H:%M%:z").to_string());
            Ok(())
        });
        let leaders = async {
            manual.grant();
            tokio::time::sleep(Duration::from_secs(60)).await;
            manual.revoke();
            tokio::time::sleep(Duration::from_secs(60 * outage)).await;
            manual.grant();
        };
        let time = Duration::from_secs(3_600 * hours);
        let _ = timeout(time, async { tokio::join!(job, leaders) }).await;
        runs
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_that_does_not_exist_runs_after_the_gap() {
        for pattern in ["30 2 * * *", "30 2,14 * * *"] {
            let runs = runs(pattern, "2027-03-28T01:00+01:00", 0, 3).await;
            assert_eq!(runs, ["28. 03:00+02:00"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_time_that_comes_twice_runs_once() {
        // With the longer outages, a leader comes between the two times, and after both.
        for outage in [0, 130, 170] {
            let runs = runs("30 2 * * *", "2026-10-25T01:00+02:00", outage, 4).await;
            assert_eq!(runs, ["25. 02:30+02:00"], "{outage}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_hourly_job_runs_in_both_hours() {
        let runs = runs("30 * * * *", "2026-10-25T02:00+02:00", 0, 2).await;
        assert_eq!(runs, ["25. 02:30+02:00", "25. 02:30+01:00"]);
    }
}

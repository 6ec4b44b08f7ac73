//! The CPU that the leader and a follower need at rest, by the number of replicas.
//!
//! All replicas run in one thread, over TLS on loopback, with a register in memory and on a paused clock. Only the time within each
//! replica's own polls counts, so other load on the machine does not. 1,000 replicas need `ulimit -n 20000`.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use clap::Parser;
use futures::future::{join, join_all};
use rustix::time::{ClockId, clock_gettime};
use streamraft::{Leadership, Register, Replica, ReplicaConfig, Versioned};
use tokio::task::{LocalSet, spawn_local, yield_now};
use tokio::time::advance;

const STEP: Duration = Duration::from_millis(5);
const MEASURED: Duration = Duration::from_secs(2);

#[derive(Parser)]
struct Args {
    /// The numbers of replicas.
    #[arg(default_values_t = [10, 100, 1_000])]
    replicas: Vec<usize>,
    /// Makes every replica route requests, so that it follows the owners of all shares.
    #[arg(long)]
    route: bool,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Default)]
struct InMemory(Arc<Mutex<(u64, Vec<u8>)>>);

impl Register for InMemory {
    type Error = Infallible;

    async fn read(&self) -> Result<Option<Versioned>, Infallible> {
        let (version, value) = self.0.lock().expect("no panic").clone();
        Ok(Some(Versioned {
            version: version.to_string(),
            value,
        }))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Infallible> {
        let mut stored = self.0.lock().expect("no panic");
        Ok((before == Some(stored.0.to_string())).then(|| {
            *stored = (stored.0 + 1, value);
            stored.0.to_string()
        }))
    }
}

fn thread_cpu() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .expect("not negative")
}

#[derive(Default)]
struct Fleet {
    register: InMemory,
    routes: bool,
    /// The view and the CPU time of each replica. The first one leads.
    replicas: Vec<(Leadership, Rc<Cell<Duration>>)>,
    polls: Rc<Cell<u64>>,
}

impl Fleet {
    fn start(&mut self, shares: u32, schedules: usize) {
        let config = ReplicaConfig::named("orders").address("127.0.0.1");
        let config = config.service(format!("http://orders-{}:8080", self.replicas.len()));
        let mut replica =
            Replica::with_register(&config, self.register.clone()).expect("a replica");
        let shares = (shares > 0).then(|| replica.shares(shares).expect("shares"));
        if let Some(shares) = shares.clone().filter(|_| self.routes) {
            spawn_local(async move { shares.route("alice", Duration::MAX).await.is_ok() });
        }
        let shares = shares.map(|it| it.each(async |_, mut term| term.ending().await));
        let hourly = |after: SystemTime| Some(after + Duration::from_secs(3_600));
        // The longest names make the largest heartbeats.
        let schedules =
            (0..schedules).map(|number| replica.schedule(&format!("{number:040}"), hourly));
        let schedules = schedules.map(|it| it.expect("a schedule").run(async |_, _| Ok(())));
        let job = join(join_all(shares), join_all(schedules));
        let (cpu, polls) = (Rc::<Cell<Duration>>::default(), Rc::clone(&self.polls));
        self.replicas.push((replica.leadership(), Rc::clone(&cpu)));
        let mut run = Box::pin(replica.run(join(job, pending::<()>()), pending::<()>()));
        spawn_local(poll_fn(move |cx| {
            let before = thread_cpu();
            let polled = run.as_mut().poll(cx);
            cpu.set(cpu.get() + (thread_cpu() - before));
            polls.set(polls.get() + 1);
            polled
        }));
    }

    /// The clock moves only when no replica has anything left to do.
    async fn pass(&self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            let mut idle = 0;
            while idle < 3 {
                let before = self.polls.get();
                yield_now().await;
                idle = if self.polls.get() == before {
                    idle + 1
                } else {
                    0
                };
            }
            advance(STEP).await;
        }
    }
}

async fn measure(count: usize, shares: u32, schedules: usize, routes: bool) {
    let mut fleet = Fleet {
        routes,
        ..Fleet::default()
    };
    fleet.start(shares, schedules);
    fleet.pass(Duration::from_millis(200)).await;
    (1..count).for_each(|_| fleet.start(shares, schedules));
    // 1,000 replicas that route need three more seconds to receive their first table of owners.
    let warm_up = if routes { 8 } else { 4 };
    fleet.pass(Duration::from_secs(warm_up)).await;
    fleet
        .replicas
        .iter()
        .for_each(|(_, cpu)| cpu.set(Duration::ZERO));
    fleet.pass(MEASURED).await;
    assert!(fleet.replicas[0].0.is_leader());
    assert!(
        fleet
            .replicas
            .iter()
            .all(|(it, _)| it.state().leader().is_some())
    );
    let percent = |(_, cpu): &(_, Rc<Cell<Duration>>)| cpu.get().div_duration_f64(MEASURED) * 100.0;
    let mut all: Vec<f64> = fleet.replicas.iter().map(percent).collect();
    let leader = all[0];
    all.sort_by(f64::total_cmp);
    let follower = all[(count - 1) / 2];
    println!("| {count} | {shares} | {schedules} | {leader:.1} % | {follower:.2} % |");
}

fn main() {
    println!(
        "| replicas | shares | schedules | leader, of one core | median follower |\n|---|---|---|---|---|"
    );
    let Args {
        replicas, route, ..
    } = Args::parse();
    for count in replicas {
        for (shares, schedules) in [(0, 0), (1_000, 0), (0, 100)] {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime
                .enable_all()
                .start_paused(true)
                .build()
                .expect("a runtime");
            // A task of the set, so that it takes turns with the replicas.
            let measured = measure(count.max(1), shares, schedules, route);
            let task = async move { spawn_local(measured).await };
            LocalSet::new().block_on(&runtime, task).expect("no panic");
        }
    }
}

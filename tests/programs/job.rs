//! A job under pauses, kills and deployments, with three replicas as processes. Each run blocks a thread, which cannot
//! be stopped from outside. Each run begins with an entry in a file that refuses old tokens.
//!
//! ```text
//! STREAMRAFT_ROUNDS=1000 cargo test --test programs job:: -- --nocapture
//! ```

use std::env;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use streamraft::{Replica, Term};

use crate::singleton::audit::audit;
use crate::singleton::crew::{Crew, Event, Heard, Starter, file_in};
use crate::singleton::ledger::{Outcome, append};
use crate::singleton::report::Report;
use support::folder::Folder;
use support::program::own_test;
use support::reserved_port::ReservedPort;
use support::seeds::number;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const IDS: [&str; 3] = ["a", "b", "c"];

/// The number of faults: a pause, a kill and a deployment in turn.
const ROUNDS: &str = "STREAMRAFT_ROUNDS";

/// Set in the processes that run as replicas: their folder and their name.
const FOLDER: &str = "STREAMRAFT_TEST_FOLDER";
const WRITER: &str = "STREAMRAFT_TEST_WRITER";

/// How the replicas find each other.
#[derive(Clone, Copy, Debug)]
enum Shared {
    /// Each replica has a list of all replicas, and a disk.
    List,
    Register,
}

/// Whether this process is running the job.
static IS_BUSY: AtomicBool = AtomicBool::new(false);

/// One run of the job. It checks only now and then whether it must stop, and its last step takes a while.
fn work(term: &Term, writer: &str) {
    let file = file_in(Path::new(&env::var_os(FOLDER).expect("a folder")));
    let token = term.token().get();
    let write = |what| match append(&file, token, writer, what).expect("a file") {
        Outcome::Accepted { number } => Some(number),
        Outcome::Refused { newest } => {
            println!("0s {}", Report::Refused { token, newest });
            None
        }
    };
    let is_second = IS_BUSY.swap(true, Ordering::AcqRel);
    if let Some(entry) = write(if is_second { "overlaps" } else { "begins" }) {
        println!("0s {}", Report::Leads { token, entry });
        while !term.is_ending() {
            sleep(Duration::from_millis(20));
        }
        sleep(Duration::from_millis(100));
        write("ends");
    }
    IS_BUSY.store(false, Ordering::Release);
}

#[tokio::main]
async fn replica() {
    println!(); // the name of this test may stand before it
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let replica = Replica::from_env("ORDERS").expect("good settings");
    let job = replica.leadership().each(async |term| {
        let run = term.spawn_blocking(|term| work(&term, &env::var(WRITER).expect("a name")));
        run.await;
    });
    let ended = replica.run(job, Replica::stop_signal()).await;
    ended.expect("the folder can be written");
}

fn starter(folder: &Folder, test: &str, shared: Shared) -> Result<Starter, Failure> {
    let (folder, test) = (folder.to_path_buf(), test.to_owned());
    let ports = [
        ReservedPort::new()?,
        ReservedPort::new()?,
        ReservedPort::new()?,
    ];
    Ok(Box::new(move |id, _| {
        let peers = IDS.iter().zip(&ports);
        let peers: Vec<_> = peers
            .map(|(id, port)| format!("{id}={}", port.address()))
            .collect();
        let mut command = own_test(module_path!(), &test);
        command.env(WRITER, id).env(FOLDER, &folder);
        match shared {
            Shared::List => {
                command.env("ORDERS_PEERS", peers.join(","));
                command.env("ORDERS_ID", id).env("ORDERS_DATA_DIR", &folder);
            }
            Shared::Register => {
                let register = format!("file:{}", folder.join("orders").display());
                command.env("ORDERS_REGISTER", register);
            }
        }
        command
    }))
}

/// Pauses the leader. Another replica takes over only if the pause is long.
fn pause(crew: &mut Crew, leader: &str, time: Duration) -> Result<(), Failure> {
    crew.signal(leader, "STOP")?;
    sleep(time);
    crew.signal(leader, "CONT")
}

/// Tells the leader to stop, as Kubernetes does. It lets its job finish and transfers leadership.
fn deploy(crew: &mut Crew, leader: &str) -> Result<(), Failure> {
    let life = crew.life(leader);
    crew.signal(leader, "TERM")?;
    crew.until("the end of a replica that was told to end", |crew| {
        let mut heard = crew.heard().iter().rev();
        let last = heard.find(|it| it.id == leader && it.life == life)?;
        matches!(last.event, Event::Fell).then_some(())
    })?;
    crew.spawn(leader)
}

#[test]
fn no_two_runs_of_a_job_share_a_token_whatever_happens_to_its_replicas() -> Result<(), Failure> {
    let test = "no_two_runs_of_a_job_share_a_token_whatever_happens_to_its_replicas";
    check(test, Shared::List)
}

#[test]
fn no_two_runs_share_a_token_if_the_replicas_have_a_register() -> Result<(), Failure> {
    let test = "no_two_runs_share_a_token_if_the_replicas_have_a_register";
    check(test, Shared::Register)
}

/// `test` is the name of the calling test. The replicas run the same test.
fn check(test: &str, shared: Shared) -> Result<(), Failure> {
    if env::var_os(FOLDER).is_some() {
        replica();
        return Ok(());
    }
    let (folder, began) = (Folder::new(), Instant::now());
    let mut crew = Crew::start(&IDS, starter(&folder, test, shared)?)?;
    let rounds = number(ROUNDS).unwrap_or(6);
    let (mut leader, mut token) = crew.leader(0)?;
    for round in 0..rounds {
        match round % 3 {
            0 if round % 2 == 0 => {
                // Pauses from 0.2 s to 1.6 s. Any of them may leave the lease intact, because earlier delays lengthen it.
                let time = Duration::from_millis(200 + round * 201 % 1_400);
                pause(&mut crew, &leader, time)?;
                continue;
            }
            0 => {
                crew.pause(&leader, &folder)?;
                crew.leader(token)?;
                crew.signal(&leader, "CONT")?;
            }
            1 => {
                crew.kill(&leader)?;
                crew.spawn(&leader)?;
            }
            _ => deploy(&mut crew, &leader)?,
        }
        (leader, token) = crew.leader(token)?;
    }
    for id in IDS {
        crew.kill(id)?;
    }

    let log = crew.log();
    let written = audit(&file_in(&folder), crew.written()).map_err(|it| format!("{it}\n{log}"))?;
    let is_run = |what: &str| what == "begins" || what == "overlaps";
    let runs = written.entries.iter().filter(|entry| is_run(&entry.what));
    let runs: Vec<_> = runs.collect();
    let are_distinct = runs.is_sorted_by(|a, b| a.token < b.token);
    assert!(
        are_distinct,
        "two runs have the same token\n{runs:#?}\n{log}"
    );
    let overlap = runs.iter().find(|entry| entry.what == "overlaps");
    assert!(
        overlap.is_none(),
        "the last run went on: {overlap:?}\n{log}"
    );
    let reports = crew.heard().iter().filter_map(Heard::report);
    let refused = reports.filter(|report| matches!(report, Report::Refused { .. }));
    println!(
        "evidence | the job | shared={shared:?} faults={rounds} runs={} tokens={} late_writes_refused={} violations=0 minutes={:.1}",
        runs.len(),
        written.writers.len(),
        refused.count(),
        began.elapsed().as_secs_f64() / 60.0,
    );
    Ok(())
}

//! Two replicas without a third machine: each one continues if the other fails. `cargo run --example two_replicas`.
//!
//! The third vote is stored in a register, which in this example is a file. In your service, use a database row or an
//! object in a store; only the address differs. This program starts two copies of itself and kills each in turn. Then
//! it makes the register unavailable, and restores it.

use std::env;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use streamraft::{Replica, ReplicaConfig, register};

use example_support::folder::Folder;
use example_support::process::{Output, Process};
use example_support::reserved_port::ReservedPort;

type Failure = Box<dyn Error + Send + Sync>;

const IDS: [&str; 2] = ["a", "b"];

/// How often the job does its round.
const ROUND: Duration = Duration::from_millis(50);

/// How long to wait for any event. Nothing takes that long, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// One of the two replicas, with its settings in the environment.
#[tokio::main(flavor = "current_thread")]
async fn replica(register: &str) -> Result<(), Failure> {
    let config = ReplicaConfig::from_env("DEMO")?;
    let register = register::open(register, "demo")?;
    let replica = Replica::with_witness(config, register, |election| election)?;
    let leadership = replica.leadership();
    let view = leadership.clone();
    let job = leadership.each(async |mut term| {
        while term.tick(ROUND).await {
            println!("{}", view.state().voters().len());
        }
    });
    Ok(replica.run(job, Replica::stop_signal()).await?)
}

/// One round of the job, done by one replica.
struct Round {
    index: usize,
    voters: usize,
}

/// The two processes, and the rounds that they report.
struct Story {
    folder: PathBuf,
    ports: [ReservedPort; 2],
    running: [Option<Process>; 2],
    sender: Sender<Round>,
    rounds: Receiver<Round>,
    began: Instant,
}

impl Story {
    fn new(folder: &Path) -> Result<Self, Failure> {
        let (sender, rounds) = channel();
        fs::create_dir_all(folder.join("register"))?;
        Ok(Self {
            folder: folder.to_owned(),
            ports: [ReservedPort::new()?, ReservedPort::new()?],
            running: [None, None],
            sender,
            rounds,
            began: Instant::now(),
        })
    }

    fn start(&mut self, index: usize) -> Result<(), Failure> {
        let peers = IDS.iter().zip(&self.ports);
        let peers: Vec<_> = peers
            .map(|(id, port)| format!("{id}={}", port.address()))
            .collect();
        let mut command = Command::new(env::current_exe()?);
        command
            .arg(format!("file:{}/register/vote", self.folder.display()))
            .env("DEMO_PEERS", peers.join(","))
            .env("DEMO_ID", IDS[index])
            .env("DEMO_DATA_DIR", &self.folder);
        let mut process = Process::try_start(command.stdout(Stdio::piped()))?;
        let sender = self.sender.clone();
        process.watch(move |output| {
            if let Output::Out(line) = output {
                let voters = line.parse().unwrap_or(0);
                let _ = sender.send(Round { index, voters });
            }
        });
        self.running[index] = Some(process);
        Ok(())
    }

    fn round(&self) -> Result<Round, Failure> {
        let round = self.rounds.recv_timeout(PATIENCE);
        Ok(round.map_err(|_| "nobody works")?)
    }

    /// Waits for a round of the wanted replica, or of either one.
    fn worker(&self, wanted: Option<usize>) -> Result<usize, Failure> {
        loop {
            let index = self.round()?.index;
            if wanted.is_none_or(|wanted| wanted == index) {
                return Ok(index);
            }
        }
    }

    /// Waits for this time, and returns the longest pause between two rounds.
    fn longest_gap(&self, time: Duration) -> Duration {
        while self.rounds.try_recv().is_ok() {}
        let (end, mut last, mut longest) = (Instant::now() + time, Instant::now(), Duration::ZERO);
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let has_worked = self.rounds.recv_timeout(left).is_ok();
            longest = longest.max(last.elapsed());
            if has_worked {
                last = Instant::now();
            }
        }
        longest
    }

    fn tell(&self, text: &str) {
        println!("{:>6.2} s  {text}", self.began.elapsed().as_secs_f64());
    }

    fn run(&mut self) -> Result<(), Failure> {
        self.start(0)?;
        self.start(1)?;
        let leader = self.worker(None)?;
        self.tell(&format!("{} does the job", IDS[leader]));
        while self.round()?.voters < 3 {}
        self.tell("the witness has its vote");

        let leader = self.worker(None)?;
        let follower = 1 - leader;
        self.running[follower] = None;
        let gap = self.longest_gap(Duration::from_secs(4));
        self.tell(&format!(
            "{} was killed: {} went on, with no pause over {} ms",
            IDS[follower],
            IDS[leader],
            gap.as_millis()
        ));
        self.start(follower)?;
        thread::sleep(Duration::from_secs(3));

        let since = Instant::now();
        self.running[leader] = None;
        while self.rounds.try_recv().is_ok() {}
        self.worker(Some(follower))?;
        self.tell(&format!(
            "{} was killed: {} took over after {} ms",
            IDS[leader],
            IDS[follower],
            since.elapsed().as_millis()
        ));
        self.start(leader)?;
        thread::sleep(Duration::from_secs(3));

        let (here, away) = (self.folder.join("register"), self.folder.join("away"));
        fs::rename(&here, &away)?;
        let gap = self.longest_gap(Duration::from_secs(3));
        self.tell(&format!(
            "the register is unreachable: the job continues, and its longest pause is {} ms",
            gap.as_millis()
        ));
        let worker = self.worker(None)?;
        self.running[worker] = None;
        thread::sleep(Duration::from_secs(1));
        let gap = self.longest_gap(Duration::from_secs(3));
        if gap < Duration::from_secs(2) {
            return Err("a replica works with only one of three votes".into());
        }
        self.tell(&format!(
            "{} was killed too: the job stops, because one of three votes is not enough",
            IDS[worker]
        ));
        let since = Instant::now();
        fs::rename(&away, &here)?;
        self.worker(Some(1 - worker))?;
        self.tell(&format!(
            "the register is back: {} runs the job after {} ms",
            IDS[1 - worker],
            since.elapsed().as_millis()
        ));
        Ok(())
    }
}

fn main() -> Result<(), Failure> {
    if let Some(register) = env::args().nth(1) {
        return replica(&register);
    }
    let folder = Folder::inside(env::temp_dir(), "two-replicas")?;
    Story::new(&folder)?.run()
}

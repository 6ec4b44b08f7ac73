//! Starts processes of this program, stops them in several ways, and waits for the next leader.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// The limit of every wait. Nothing takes that long.
const PATIENCE: Duration = Duration::from_secs(600);

struct Crew<'a> {
    kind: &'static str,
    /// The name of the value in the register.
    service: String,
    address: &'a str,
    running: Vec<(u32, Child)>,
    tell: Sender<(u32, Instant)>,
    leaders: Receiver<(u32, Instant)>,
}

impl<'a> Crew<'a> {
    fn new(kind: &'static str, service: String, address: &'a str, size: usize) -> Self {
        let (tell, leaders) = channel();
        let mut crew = Self {
            kind,
            service,
            address,
            running: Vec::new(),
            tell,
            leaders,
        };
        (0..size).for_each(|_| crew.start());
        crew
    }

    fn start(&mut self) {
        let program = std::env::current_exe().expect("this program");
        let mut child = Command::new(program)
            .args([self.kind, &self.service, self.address])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process");
        let (id, tell) = (child.id(), self.tell.clone());
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        thread::spawn(move || {
            for _ in lines.map_while(Result::ok) {
                let _ = tell.send((id, Instant::now()));
            }
        });
        self.running.push((id, child));
    }

    fn leader(&self) -> (u32, Instant) {
        self.leaders.recv_timeout(PATIENCE).expect("a leader")
    }

    fn signal(&self, id: u32, signal: &str) {
        let sent = Command::new("kill")
            .args([signal, &id.to_string()])
            .status();
        assert!(sent.expect("`kill` exists").success());
    }

    /// Stops or pauses the leader. Returns the time without a leader.
    fn replace(&mut self, leader: &mut u32, signal: &str) -> Duration {
        // Gives the others time to become members.
        thread::sleep(Duration::from_millis(2_500));
        if self.kind == "replica" {
            // After a busy moment, the promise is longer for a while.
            let (_, child) = self
                .running
                .iter()
                .find(|(id, _)| id == leader)
                .expect("it runs");
            writeln!(child.stdin.as_ref().expect("a pipe")).expect("it reads");
            self.leader();
        }
        let mut began = Instant::now();
        self.signal(*leader, signal);
        let (mut next, mut at) = self.leader();
        if signal == "-TERM" && self.kind == "replica" {
            // The old leader reports when its job must finish, and the next one reports when it leads.
            let mut both = [(next, at), self.leader()];
            both.sort_by_key(|(id, _)| id != leader);
            [(_, began), (next, at)] = both;
        }
        let old = self.running.iter().position(|(id, _)| id == leader);
        let (id, mut child) = self.running.swap_remove(old.expect("it runs"));
        if signal == "-STOP" {
            self.signal(id, "-KILL");
        }
        if self.kind == "lease" {
            // The process may survive some signals.
            let _ = child.kill();
        }
        let _ = child.wait();
        *leader = next;
        self.start();
        at - began
    }

    /// Kills all processes, and at once starts the same number again.
    fn replace_all(&mut self) -> Duration {
        let size = self.running.len();
        self.end();
        while self.leaders.try_recv().is_ok() {}
        let began = Instant::now();
        (0..size).for_each(|_| self.start());
        self.leader().1 - began
    }

    fn end(&mut self) {
        for (_, child) in &mut self.running {
            let _ = child.kill();
        }
        for (_, mut child) in self.running.drain(..) {
            let _ = child.wait();
        }
    }
}

impl Drop for Crew<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

/// The median, minimum and maximum in seconds, such as `1.2 (0.9 to 1.5)`.
fn summary(mut times: Vec<Duration>) -> String {
    times.sort();
    let at = |index: usize| times[index].as_secs_f64();
    format!(
        "{:.3} ({:.3} to {:.3})",
        at(times.len() / 2),
        at(0),
        at(times.len() - 1)
    )
}

/// Runs several crews at the same time, because most of the time they wait for leases.
fn losses(kind: &'static str, address: &str, crews: usize, rounds: usize) {
    let run = |crew: usize| {
        let mut crew = Crew::new(kind, format!("{kind}{crew}"), address, 3);
        let mut leader = crew.leader().0;
        let mut times = [const { Vec::new() }; 4];
        for _ in 0..rounds {
            for (index, signal) in ["-KILL", "-TERM", "-STOP"].into_iter().enumerate() {
                times[index].push(crew.replace(&mut leader, signal));
            }
        }
        times[3].push(crew.replace_all());
        times
    };
    let all = thread::scope(|scope| {
        let crews: Vec<_> = (0..crews)
            .map(|crew| scope.spawn(move || run(crew)))
            .collect();
        crews
            .into_iter()
            .map(|crew| crew.join().expect("a crew"))
            .collect::<Vec<_>>()
    });
    for (index, name) in ["kill -9", "SIGTERM", "frozen", "all lost"]
        .into_iter()
        .enumerate()
    {
        let times = all.iter().flat_map(|times| times[index].clone()).collect();
        println!("| {kind} | {name} | {} |", summary(times));
    }
}

/// The number of operations on the register, from the output of the command.
fn operations(count: &[String]) -> u64 {
    let output = Command::new(&count[0]).args(&count[1..]).output();
    let output = output.expect("the command that counts");
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().parse().expect("a number")
}

fn load(kind: &'static str, address: &str, size: usize, count: &[String]) {
    let began = Instant::now();
    let crew = Crew::new(kind, format!("{kind}-of-{size}"), address, size);
    let first = crew.leader().1 - began;
    // Each replica probes the register once, by the first renewal. Postgres counts that up to 10 s later.
    thread::sleep(Duration::from_secs(30));
    let before = (operations(count), Instant::now());
    thread::sleep(Duration::from_secs(60));
    // Reading the counter is an operation too.
    let done = operations(count) - before.0 - 1;
    let hourly = done as f64 * 3600.0 / before.1.elapsed().as_secs_f64();
    println!(
        "| {kind}, {size} replicas | {hourly:.0} operations an hour | {:.2} |",
        first.as_secs_f64()
    );
}

/// `count` is a command that prints the number of operations that the register has done.
pub(crate) fn all(address: &str, count: &[String]) {
    println!("| | | seconds without a leader: median (least to greatest) |\n| --- | --- | --- |");
    losses("replica", address, 2, 10);
    losses("lease", address, 8, 1);
    println!("\n| | load | seconds until the first leader |\n| --- | --- | --- |");
    for size in [2, 10, 50] {
        load("replica", address, size, count);
        load("lease", address, size, count);
    }
}

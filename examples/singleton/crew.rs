//! Members as processes: starts, kills, pauses and restarts them, and reads their output. Dropping a `Crew` kills its members.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use example_support::process::{self, Output, Process};

use super::Failure;
use super::report::Report;

/// How long to wait for any event. Nothing takes that long, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

/// How many of the last lines are shown after an error.
const SHOWN: usize = 300;

/// An event of a process.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A report, and the seconds since the process began, by its own clock.
    Said(Report, f64),
    /// A line on standard error, or a line that is not a report.
    Grumbled(String),
    /// The process has closed its outputs.
    Fell,
}

/// An event of one member. `life` is 1 after its first start, and grows with each restart.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    pub(crate) at: Instant,
    pub(crate) id: String,
    pub(crate) life: usize,
    pub(crate) event: Event,
}

impl Heard {
    /// The report, if the event is one.
    pub(crate) fn report(&self) -> Option<Report> {
        match self.event {
            Event::Said(report, _) => Some(report),
            Event::Grumbled(_) | Event::Fell => None,
        }
    }
}

/// Builds the command that starts a member, from its id and the number of this start.
pub(crate) type Starter = Box<dyn Fn(&str, usize) -> Command>;

/// The processes of one cluster.
pub(crate) struct Crew {
    starter: Starter,
    children: BTreeMap<String, Process>,
    lives: BTreeMap<String, usize>,
    started: Instant,
    sender: Sender<Heard>,
    receiver: Receiver<Heard>,
    /// All events, in the order in which they arrived.
    heard: Vec<Heard>,
}

impl Crew {
    /// Starts a process for each of these ids.
    pub(crate) fn start(ids: &[&str], starter: Starter) -> Result<Self, Failure> {
        let (sender, receiver) = channel();
        let mut crew = Self {
            starter,
            children: BTreeMap::new(),
            lives: BTreeMap::new(),
            started: Instant::now(),
            sender,
            receiver,
            heard: Vec::new(),
        };
        for id in ids {
            crew.spawn(id)?;
        }
        Ok(crew)
    }

    /// Starts a member that is not running.
    pub(crate) fn spawn(&mut self, id: &str) -> Result<(), Failure> {
        let life = self.lives.entry(id.to_owned()).or_default();
        *life += 1;
        let life = *life;
        let mut command = (self.starter)(id, life);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = Process::try_start(command.stdin(Stdio::null()))?;
        let (name, sender) = (id.to_owned(), self.sender.clone());
        child.watch(move |output| {
            let event = match output {
                Output::Out(line) => said(line),
                Output::Err(line) => Event::Grumbled(line),
                Output::Closed => Event::Fell,
            };
            // Nobody listens any more when the crew is gone.
            let _ = sender.send(Heard {
                at: Instant::now(),
                id: name.clone(),
                life,
                event,
            });
        });
        self.children.insert(id.to_owned(), child);
        Ok(())
    }

    /// Kills a process without a warning, and waits until its outputs are read to the end.
    pub(crate) fn kill(&mut self, id: &str) -> Result<(), Failure> {
        let life = self.life(id);
        if let Some(child) = self.children.get_mut(id) {
            child.kill()?;
            child.wait()?;
        }
        self.until(&format!("the end of {id}"), |crew| {
            let fell = |heard: &Heard| {
                heard.id == id && heard.life == life && matches!(heard.event, Event::Fell)
            };
            crew.heard.iter().rev().any(fell).then_some(())
        })
    }

    /// Sends a signal by its name, such as `STOP`.
    pub(crate) fn signal(&self, id: &str, signal: &str) -> Result<(), Failure> {
        let pid = self.children.get(id).ok_or("no such process")?.id();
        Ok(process::signal(pid, signal)?)
    }

    /// Pauses a member while it is not writing to the file in this folder. A member that was paused with the file's lock would block
    /// all other writers. A real database ends such a session after a timeout.
    pub(crate) fn pause(&self, id: &str, folder: &Path) -> Result<(), Failure> {
        let file = File::options()
            .create(true)
            .append(true)
            .open(file_in(folder))?;
        file.lock()?; // until the end of this function
        self.signal(id, "STOP")?;
        let pid = self.children.get(id).ok_or("no such process")?.id();
        // The signal takes a moment to reach all threads. Until then, a thread that waits for the lock could still get it.
        let end = Instant::now() + PATIENCE;
        while has_running_thread(pid) && Instant::now() < end {
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// How often a member was started.
    pub(crate) fn life(&self, id: &str) -> usize {
        self.lives.get(id).copied().unwrap_or(0)
    }

    /// Everything that was heard so far.
    pub(crate) fn heard(&self) -> &[Heard] {
        &self.heard
    }

    /// The entries that members reported as written: the writer, the token and the number of each.
    pub(crate) fn written(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        self.heard.iter().filter_map(|heard| {
            let (token, number) = heard.report()?.written()?;
            Some((heard.id.as_str(), token, number))
        })
    }

    /// The last events as text, for error messages.
    pub(crate) fn log(&self) -> String {
        let from = self.heard.len().saturating_sub(SHOWN);
        let lines = self.heard.iter().skip(from).map(|heard| {
            let at = heard.at - self.started;
            let (id, life) = (&heard.id, heard.life);
            let said = match &heard.event {
                Event::Said(report, own) => format!("at {own}s {report}"),
                Event::Grumbled(text) => format!("! {text}"),
                Event::Fell => "fell silent".to_owned(),
            };
            format!("{:.3} {id}{life} {said}\n", at.as_secs_f64())
        });
        lines.collect()
    }

    /// Collects events for this time.
    pub(crate) fn listen_for(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while let Ok(heard) = self.receiver.recv_timeout(left(end)) {
            self.heard.push(heard);
        }
    }

    /// Waits until `found` returns a value. It is called again after each event.
    pub(crate) fn until<T>(
        &mut self,
        what: &str,
        found: impl Fn(&Self) -> Option<T>,
    ) -> Result<T, Failure> {
        let end = Instant::now() + PATIENCE;
        loop {
            if let Some(it) = found(self) {
                return Ok(it);
            }
            let Ok(heard) = self.receiver.recv_timeout(left(end)) else {
                return Err(format!("{what}: not within {PATIENCE:?}\n{}", self.log()).into());
            };
            self.heard.push(heard);
        }
    }

    /// Waits for an entry with a token above `after`, and returns its writer and its token.
    pub(crate) fn leader(&mut self, after: u64) -> Result<(String, u64), Failure> {
        self.until(&format!("a writer with a token over {after}"), |crew| {
            crew.heard.iter().rev().find_map(|heard| {
                let (token, _) = heard.report()?.written()?;
                (token > after).then(|| (heard.id.clone(), token))
            })
        })
    }
}

/// Whether a thread of this process is neither stopped nor dead. Always `false` on a system without Linux's `/proc`.
fn has_running_thread(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter();
    threads.flatten().flatten().any(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let state = status.split_once("State:\t").map(|(_, state)| state);
        state.is_some_and(|state| state.starts_with(['R', 'S', 'D']))
    })
}

fn left(end: Instant) -> Duration {
    end.saturating_duration_since(Instant::now())
}

fn said(line: String) -> Event {
    let parse = || {
        let (own, report) = line.split_once("s ")?;
        Some(Event::Said(report.parse().ok()?, own.parse().ok()?))
    };
    parse().unwrap_or(Event::Grumbled(line))
}

/// The file that members in this folder write to.
pub(crate) fn file_in(folder: &Path) -> PathBuf {
    folder.join("entries")
}

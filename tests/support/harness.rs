//! The processes of one test. No wait lasts longer than [`PATIENCE`], and a failed test prints the output of all of them.

use std::ops::{Deref, DerefMut};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::process::{Output, Process};
use crate::{PATIENCE, until};

/// A line that a process has printed.
#[derive(Clone, Debug)]
pub struct Printed {
    /// The [`Child::number`] of the process.
    pub by: usize,
    pub at: Instant,
    pub text: String,
    pub is_stderr: bool,
}

#[derive(Default)]
struct Transcript {
    lines: Vec<Printed>,
    /// By process number: its command, and whether its outputs are still open.
    processes: Vec<(String, bool)>,
}

#[derive(Default)]
struct Shared {
    transcript: Mutex<Transcript>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Transcript> {
        self.transcript
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts processes, and records their output in the order of its arrival.
#[derive(Default)]
pub struct Harness {
    shared: Arc<Shared>,
    /// The number of lines that have been consumed.
    read: usize,
}

impl Harness {
    /// Starts a command, and records both of its outputs.
    #[track_caller]
    pub fn start(&self, command: &mut Command) -> Child {
        self.start_as_is(command.stdout(Stdio::piped()).stderr(Stdio::piped()))
    }

    /// Starts a command, and records only the outputs that the command pipes.
    #[track_caller]
    pub fn start_as_is(&self, command: &mut Command) -> Child {
        let mut process = Process::start(command);
        let mut transcript = self.shared.lock();
        let (by, shared) = (transcript.processes.len(), Arc::clone(&self.shared));
        transcript.processes.push((format!("{command:?}"), true));
        process.watch(move |output| {
            let (at, is_stderr) = (Instant::now(), matches!(output, Output::Err(_)));
            match output {
                Output::Out(text) | Output::Err(text) => shared.lock().lines.push(Printed {
                    by,
                    at,
                    text,
                    is_stderr,
                }),
                Output::Closed => shared.lock().processes[by].1 = false,
            }
            shared.changed.notify_all();
        });
        Child {
            number: by,
            process,
            shared: Arc::clone(&self.shared),
        }
    }

    /// Consumes the next line. Panics at the deadline, or as soon as all outputs are closed.
    #[track_caller]
    pub fn next(&mut self, what: &str, deadline: Instant) -> Printed {
        let mut transcript = self.shared.lock();
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "{what}: not before the deadline");
            if let Some(line) = transcript.lines.get(self.read) {
                self.read += 1;
                return line.clone();
            }
            let is_open = transcript.processes.iter().any(|(_, is_open)| *is_open);
            assert!(is_open, "{what}: all processes have closed their output");
            let woken = self.shared.changed.wait_timeout(transcript, left);
            transcript = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Consumes lines until `find` returns a value. Other lines do not extend the deadline.
    #[track_caller]
    pub fn find<T>(&mut self, what: &str, mut find: impl FnMut(Printed) -> Option<T>) -> T {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Some(found) = find(self.next(what, deadline)) {
                return found;
            }
        }
    }

    /// Consumes the lines that have arrived so far.
    pub fn unread(&mut self) -> Vec<Printed> {
        let lines = self.shared.lock().lines[self.read..].to_vec();
        self.read += lines.len();
        lines
    }
}

impl Drop for Harness {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let transcript = self.shared.lock();
            for (number, (command, _)) in transcript.processes.iter().enumerate() {
                println!("[{number}] $ {command}");
            }
            for line in &transcript.lines {
                println!("[{}] {}", line.by, line.text);
            }
        }
    }
}

/// A [`Process`] of a [`Harness`]. It is killed when this value is dropped.
pub struct Child {
    /// The processes of a harness are numbered from 0, in the order of their start.
    pub number: usize,
    process: Process,
    shared: Arc<Shared>,
}

impl Child {
    /// Waits for the exit. The last lines may not be recorded yet, and descendants may still run.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        until(|| self.process.try_wait().expect("a child process"))
    }

    /// Waits for the exit and for the end of the output. Returns the status and the whole output.
    #[track_caller]
    pub fn finish(&mut self) -> (ExitStatus, String) {
        until(|| self.is_closed());
        (self.wait(), self.output())
    }

    /// Whether the outputs are closed, so that all their lines are recorded.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        !self.shared.lock().processes[self.number].1
    }

    /// All lines of this process so far, whether consumed or not.
    #[must_use]
    pub fn output(&self) -> String {
        let transcript = self.shared.lock();
        let own = transcript
            .lines
            .iter()
            .filter(|line| line.by == self.number);
        own.flat_map(|line| [&line.text, "\n"]).collect()
    }
}

impl Deref for Child {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Child {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

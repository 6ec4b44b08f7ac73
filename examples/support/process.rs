//! Starts, watches, signals and kills processes.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

/// A child process that is killed when this value is dropped.
#[derive(Debug)]
pub struct Process(Child);

/// An event on the piped outputs of a process.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "a process has two outputs")]
pub enum Output {
    /// A line on standard output.
    Out(String),
    /// A line on standard error.
    Err(String),
    /// The last event: all outputs are closed.
    Closed,
}

impl Process {
    /// Starts a command. The error names the program.
    pub fn try_start(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self).map_err(|error| {
            let program = command.get_program().display();
            io::Error::new(error.kind(), format!("{program}: {error}"))
        })
    }

    /// Starts a command in a test, or panics.
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        Self::try_start(command).expect("the program starts")
    }

    /// Reads the piped outputs on other threads, and calls `see` with each event.
    pub fn watch(&mut self, see: impl Fn(Output) + Send + Sync + 'static) {
        let (out, err) = (self.stdout.take(), self.stderr.take());
        thread::spawn(move || {
            thread::scope(|scope| {
                scope.spawn(|| lines_of(err).map(Output::Err).for_each(&see));
                lines_of(out).map(Output::Out).for_each(&see);
            });
            see(Output::Closed);
        });
    }

    /// The lines of the piped outputs. The channel closes when the process ends.
    pub fn lines(&mut self) -> Receiver<String> {
        let (sender, lines) = channel();
        self.watch(move |output| {
            if let Output::Out(line) | Output::Err(line) = output {
                let _ = sender.send(line);
            }
        });
        lines
    }

    /// Writes a line to the piped standard input in a test, or panics.
    #[track_caller]
    pub fn tell(&mut self, line: &str) {
        let input = self.stdin.as_mut().expect("an open pipe");
        writeln!(input, "{line}").expect("the process reads its input");
    }

    /// Sends a [`signal`] in a test, or panics.
    #[track_caller]
    pub fn signal(&self, name: &str) {
        signal(self.id(), name).expect("the process exists");
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.kill();
        let _ = self.wait();
    }
}

/// Sends a signal by its name, such as `STOP`. Needs Unix, where every shell can do that.
pub fn signal(process: u32, name: &str) -> io::Result<()> {
    let kill = ["-c", "kill -s \"$0\" \"$1\"", name, &process.to_string()];
    if Command::new("sh").args(kill).status()?.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("cannot send {name} to {process}")))
}

fn lines_of(pipe: Option<impl Read>) -> impl Iterator<Item = String> {
    let pipes = pipe.into_iter().map(BufReader::new);
    pipes.flat_map(BufRead::lines).map_while(Result::ok)
}

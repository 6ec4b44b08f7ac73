//! The `streamraft` command.

// For its unit tests, which would otherwise need a second build of the command.
#[path = "../../src/bin/streamraft/calendar.rs"]
mod calendar;
mod check;
mod container;
mod guard;
mod libpq;
mod released;
mod released_46c01af;
mod replicated;
mod results;
mod run;
mod sharing;
mod status;

use std::ffi::OsString;
use std::fs::{self, File};
use std::process::{Command, Stdio};

use serde_json::Value;
use support::folder::Folder;
use support::harness::{Child, Harness};
use support::postgres::Server;
use support::until;

/// The command under test. `STREAMRAFT_BINARY` replaces it by an installed one.
fn binary() -> OsString {
    let built = env!("CARGO_BIN_EXE_streamraft-command").into();
    std::env::var_os("STREAMRAFT_BINARY").unwrap_or(built)
}

/// An operator's shell, with a directory and a register.
struct Shell {
    folder: Folder,
    register: String,
    harness: Harness,
}

impl Shell {
    fn new(register: &str) -> Self {
        Self {
            folder: Folder::new(),
            register: register.to_owned(),
            harness: Harness::default(),
        }
    }

    fn with_file() -> Self {
        let mut shell = Self::new("");
        shell.register = format!("file:{}", shell.folder.display());
        shell
    }

    /// With an empty value for the service `job`, so that its first replica leads at once.
    fn initialized() -> Self {
        let shell = Self::with_file();
        shell.expect("$S init --name job --confirm-stopped", 0, "");
        shell
    }

    /// A command line, in which `$S` is the command.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        let line = line.replace("$S ", r#""$S" "#); // the path may contain spaces
        command.args(["-c", &line]).env_clear().stdin(Stdio::null());
        command.env("PATH", std::env::var_os("PATH").unwrap());
        command.env("S", binary());
        command.env("STREAMRAFT_REGISTER", &self.register);
        command.current_dir(&*self.folder);
        command
    }

    /// The exit code, and both outputs.
    fn run(&self, line: &str) -> (i32, String) {
        let output = self
            .command(&format!("exec 2>&1; {line}"))
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        (output.status.code().unwrap(), text)
    }

    #[track_caller]
    fn expect(&self, line: &str, code: i32, text: &str) -> String {
        let found = self.run(line);
        assert!(
            found.0 == code && found.1.contains(text),
            "{line}: {found:?}"
        );
        found.1
    }

    /// Starts `streamraft run` for the service `job`, with its log in the file `ID.log`.
    fn start(&self, id: &str, arguments: &str) -> Child {
        let mut command = self.command(&format!("exec $S run --name job --id {id} {arguments}"));
        let log = File::create(self.folder.join(format!("{id}.log"))).unwrap();
        self.harness
            .start_as_is(command.stdout(Stdio::piped()).stderr(log))
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(file)).unwrap_or_default()
    }

    /// Waits until the status of the service `job` has this state and fulfils the condition.
    #[track_caller]
    fn await_status(&self, state: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until(|| {
            let output = self
                .command("$S status --name job --json")
                .output()
                .unwrap();
            let status: Value = serde_json::from_slice(&output.stdout).unwrap();
            if status["state"] == state && holds(&status) {
                assert_eq!(output.status.success(), state == "leading");
                return Ok(status);
            }
            Err(format!("never {state}: {status}"))
        })
    }
}

/// The logs are files, so that a test sees each line as soon as it is written. A failed test prints them.
impl Drop for Shell {
    fn drop(&mut self) {
        let files = fs::read_dir(&*self.folder).into_iter().flatten().flatten();
        for name in files.filter_map(|file| file.file_name().into_string().ok()) {
            if std::thread::panicking() && name.ends_with("log") {
                println!("{name}:\n{}", self.read(&name));
            }
        }
    }
}

fn address(server: &Server, user: &str) -> String {
    let (folder, port) = (server.folder.display(), server.port());
    format!("host={folder} port={port} user={user} dbname=postgres")
}

/// Runs statements as the administrator, and returns their rows.
fn sql(server: &Server, statements: &str) -> String {
    let mut psql = server.command("psql");
    psql.args(["-XAtq", "-c", statements, &address(server, "test")]);
    let output = psql.stdout(Stdio::piped()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

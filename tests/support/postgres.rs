//! A Postgres server for one test.

use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::{env, fs};

use crate::folder::Folder;
use crate::process::Process;
use crate::reserved_port::ReservedPort;
use crate::{PATIENCE, until_async};

const MISSING: &str = "there is no PostgreSQL here; `apt-get install postgresql` installs it";
const MISSING_PGBOUNCER: &str =
    "there is no PgBouncer here; `apt-get install pgbouncer` installs it";

/// The programs of Postgres, which Debian keeps out of `PATH`.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let versions = versions.flatten().map(|version| version.path().join("bin"));
    let path = env::var_os("PATH").unwrap_or_default();
    let mut folders = versions.chain(env::split_paths(&path));
    folders.find(|folder| folder.join("initdb").is_file())
}

/// Whether Postgres is installed. Reports a skip if it is not.
pub fn has_postgres() -> bool {
    let is_installed = programs().is_some();
    if !is_installed {
        crate::skip("postgres", MISSING);
    }
    is_installed
}

/// A server that listens on a Unix socket in a folder, and on TCP only if its options say so.
pub struct Server {
    programs: PathBuf,
    /// The folder with the socket and the data.
    pub folder: Folder,
}

impl Server {
    /// Starts a server. If Postgres is not installed, reports a skip and returns `None`.
    pub fn start() -> Option<Self> {
        has_postgres().then(|| Self::require(""))
    }

    /// Starts a server with these options. Panics if Postgres is not installed.
    pub fn require(options: &str) -> Self {
        Self::with_programs(programs().expect(MISSING), options)
    }

    /// Starts a server of the Postgres whose programs are in this directory.
    pub fn with_programs(programs: PathBuf, options: &str) -> Self {
        let server = Self {
            programs,
            folder: Folder::new(),
        };
        server.take_folder();
        run(server
            .command("initdb")
            .args(["--auth=trust", "--username=test", "--no-sync"])
            .args(["--no-locale", "--encoding=UTF8", "-D"])
            .arg(server.folder.join("data")));
        server.launch(options);
        server
    }

    /// A standby of this server, started with these options.
    pub fn standby(&self, options: &str) -> Self {
        let standby = Self {
            programs: self.programs.clone(),
            folder: Folder::new(),
        };
        standby.take_folder();
        run(standby
            .command("pg_basebackup")
            .args([
                "--username=test",
                "--write-recovery-conf",
                "--no-sync",
                "--checkpoint=fast",
            ])
            .arg("-h")
            .arg(&*self.folder)
            .args(["-p", &self.port()])
            .arg("-D")
            .arg(standby.folder.join("data")));
        standby.launch(options);
        standby
    }

    /// Makes this standby a primary. Returns at once, before it accepts writes.
    pub fn promote(&self) {
        let mut command = self.command("pg_ctl");
        command.args(["promote", "--no-wait", "-D"]);
        run(command.arg(self.folder.join("data")));
    }

    /// The server's port, which is also in the name of its Unix socket.
    pub fn port(&self) -> String {
        let state = fs::read_to_string(self.folder.join("data/postmaster.pid")).expect("it runs");
        state.lines().nth(3).expect("a port").to_owned()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).expect("it has started")
    }

    /// Postgres refuses to run as root, so the folder gets another owner.
    pub fn take_folder(&self) {
        if is_root() {
            run(Command::new("chown")
                .args(["-R", "postgres"])
                .arg(&*self.folder));
        }
    }

    /// Kills the server and starts it again, with its defaults.
    pub fn crash(&self) {
        self.crash_while(|| {});
    }

    /// Like [`crash`](Self::crash), but the server stays down until `outage` returns.
    pub fn crash_while(&self, outage: impl FnOnce()) {
        run(&mut self.stop());
        outage();
        self.launch("");
    }

    fn stop(&self) -> Command {
        let mut command = self.command("pg_ctl");
        command.args(["stop", "--mode=immediate", "-D"]);
        command.arg(self.folder.join("data"));
        command
    }

    fn launch(&self, options: &str) {
        let socket = format!(
            "-k {} -c listen_addresses='' {options}",
            self.folder.display()
        );
        run(self
            .command("pg_ctl")
            .args(["start", "--wait", "-o", &socket, "-D"])
            .arg(self.folder.join("data"))
            .arg("-l")
            .arg(self.folder.join("log")));
    }

    pub fn command(&self, name: &str) -> Command {
        let program = self.programs.join(name);
        let mut command = if is_root() {
            let mut command = Command::new("runuser");
            command.args(["-u", "postgres", "--"]).arg(program);
            command
        } else {
            Command::new(program)
        };
        command.current_dir("/").stdout(Stdio::null());
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This fails if the server did not start. A second panic would abort all tests.
        let _ = self.stop().status();
    }
}

/// Starts `pgbouncer` in front of the database `postgres`, for the user `test` with the password `secret`. `pool` has further settings.
pub async fn pgbouncer(server: &Server, port: &ReservedPort, pool: &str) -> Process {
    let (folder, number) = (server.folder.display(), port.address().port());
    let settings = format!(
        "[databases]\npostgres = host={folder}\n\
         [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {number}\nunix_socket_dir =\n\
         auth_type = md5\nauth_file = {folder}/users\n{pool}\n"
    );
    let file = server.folder.join("pgbouncer.ini");
    fs::write(&file, settings).unwrap();
    fs::write(server.folder.join("users"), "\"test\" \"secret\"\n").unwrap();
    server.take_folder();
    let mut command = pgbouncer_command();
    if is_root() {
        command.args(["-u", "postgres"]);
    }
    let child = Process::try_start(command.arg("-q").arg(file));
    let pgbouncer = child.expect(MISSING_PGBOUNCER);
    let listens = async || port.connect().is_ok();
    until_async(PATIENCE, listens).await;
    pgbouncer
}

/// Whether `pgbouncer` is installed. Reports a skip if it is not.
pub fn has_pgbouncer() -> bool {
    let is_installed = pgbouncer_command().arg("--version").output().is_ok();
    if !is_installed {
        crate::skip("pgbouncer", MISSING_PGBOUNCER);
    }
    is_installed
}

fn pgbouncer_command() -> Command {
    let mut command = Command::new("pgbouncer");
    command.env("PATH", env::var("PATH").unwrap_or_default() + ":/usr/sbin");
    command
}

/// Whether the tests run as root. Servers then run as the user `postgres`.
pub fn is_root() -> bool {
    let output = Command::new("id").arg("-u").output().expect("id");
    output.stdout.trim_ascii() == b"0"
}

fn run(command: &mut Command) {
    let status = command.status();
    assert!(
        status.as_ref().is_ok_and(ExitStatus::success),
        "{command:?}: {status:?}"
    );
}

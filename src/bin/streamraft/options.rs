//! The options of all commands, and their help. `settings` reads the values.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command, value_parser};
use streamraft::__cli;

/// The name of an option, the name of its value (empty for a switch), and its help.
type Row = (&'static str, &'static str, &'static str);

#[rustfmt::skip]
const SERVICE: &[Row] = &[
    ("name", "NAME", "The name of the service. Each job needs its own. For a program without arguments, the default is its file name"),
    ("register", "ADDRESS", "Where the machines elect their leader: postgres://user@host/db, s3://bucket, az://container, gs://bucket, kubernetes: or file:/directory"),
    ("register-file", "FILE", "A file with that address, which keeps its password out of `ps`. The credentials in it may rotate"),
    ("lifetime", "DURATION", "How long the leader's record counts without a renewal, 5s to 1h [default: 30s, or 2s with file:]"),
    ("tls-dir", "DIRECTORY", "Certificates for the connections between replicas"),
];

#[rustfmt::skip]
const PROGRAM: &[Row] = &[
    ("keep", "", "Restart the program whenever it exits. After three quick failures, another machine takes over"),
    ("signal", "SIGNAL", "The signal that asks the program to stop [default: TERM]"),
    ("grace", "DURATION", "The time between that signal and SIGKILL, and the time that processes get to finish after the program has exited [default: 10s]"),
    ("forward-hup", "", "Forward SIGHUP to the program, so that it can reload, instead of stopping"),
    ("drain-timeout", "DURATION", "How long a handover waits for the program in all [default: 20s]"),
    ("stop-before-expiry", "", "If an outage of the register is about to end the lease, stop the program with its signal and grace period, instead of killing it at that end"),
    ("timeout", "DURATION", "Stop a run that takes longer, and count it as failed [default: no limit]"),
    ("max-wait", "DURATION", "Without --keep and --cron: exit with 123 if the program has neither started here nor completed elsewhere by then [default: no limit]"),
    ("allow-leftovers", "", "Count a run as successful even if processes that it left behind had to be stopped"),
];

#[rustfmt::skip]
const CALENDAR: &[Row] = &[
    ("cron", "PATTERN", "Run the program at these times: '30 2 * * *', six fields with seconds first, '@daily', or '@every 5m', which counts from 1970"),
    ("zone", "ZONE", "The time zone of the pattern, such as Europe/Berlin. CRON_TZ= in the pattern does the same [default: UTC]"),
];

#[rustfmt::skip]
pub(crate) const RUNS: &[Row] = &[
    ("max-attempts", "NUMBER", "Give up on a time after this many attempts [default: 3, but no retry of a program that exited with 0 and left processes behind]"),
    ("backoff", "DURATION", "The pause after the first failed attempt. It doubles with each further one [default: 10s]"),
    ("max-backoff", "DURATION", "The longest pause between two attempts [default: 10m, or --backoff if that is longer]"),
    ("move-after-failures", "NUMBER", "Let another machine take over after this many failed attempts in a row [default: never]"),
    ("at-most-once", "", "Never start a time twice. A run that fails or is cut off is lost"),
    ("skip-missed", "DURATION", "Skip a time whose run cannot start within this delay [default: run the latest missed time]"),
];

#[rustfmt::skip]
const REPLICA: &[Row] = &[
    ("id", "ID", "The name of this replica [default: the host name]"),
    ("address", "HOST[:PORT]", "Where the other replicas reach this one [default: detected]"),
    ("listen", "[HOST:]PORT", "Where this replica listens for the other replicas [default: a free port]"),
    ("service", "URL", "Where clients reach this replica"),
    ("promise", "DURATION", "How long standbys wait for a silent leader [default: 500ms]"),
    ("new-cluster", "DATE", "Today's date, such as 2027-01-04, if the service has never run. Its first start then does not wait for one lifetime"),
    ("can-lead", "BOOL", "Whether this replica may lead [default: true]"),
    ("no-proxies", "", "No proxy or NAT stands between the replicas, so a closed connection proves that the leader has exited"),
];

#[rustfmt::skip]
const PEERS: &[Row] = &[
    ("peers", "LIST", "All replicas as HOST:PORT, separated by commas"),
    ("data-dir", "DIRECTORY", "A directory that survives restarts"),
    ("peers-secret", "SECRET", "A secret that all replicas share, or `none` to trust the network. Required beyond loopback. As an option, it is visible in `ps`"),
    ("peers-secret-file", "FILE", "A file with that secret"),
];

#[rustfmt::skip]
const STATE: &[Row] = &[
    ("prefix", "PREFIX", "The prefix of the service's own variables, such as BANK for BANK_PEERS [default: detected]"),
    ("peers", "LIST", "The service's peer list. One running node is enough"),
    ("peers-secret", "SECRET", "The peers' secret. As an option, it is visible in `ps`"),
    ("peers-secret-file", "FILE", "A file with that secret"),
    ("id", "ID", "The node whose certificate in --tls-dir is used, or the id of a node without a peer list"),
    ("data-dir", "DIRECTORY", "The data directory of a node without a peer list"),
];

#[rustfmt::skip]
const CLIENTS: &[Row] = &[
    ("client-addresses", "LIST", "Instead of the peer list: the address of each node for clients, as HOST:PORT"),
    ("client-secret", "SECRET", "The clients' secret. As an option, it is visible in `ps`"),
    ("client-secret-file", "FILE", "A file with that secret"),
];

#[rustfmt::skip]
const WAIT_FOR_LEADER: &[Row] = &[
    ("wait", "DURATION", "How long to wait for a leader, or for a node that has fallen silent [default: 10s]"),
];

const JSON: &[Row] = &[("json", "", "Print one JSON object")];

#[rustfmt::skip]
const WAIT: &[Row] = &[
    ("wait", "DURATION", "How long to wait for the register, and for the replicas [default: 8s and 2s, or 1500ms for a replicated state]"),
];

#[rustfmt::skip]
const MONITORING: &[Row] = &[
    ("check-job", "", "Exit with 4 if the job is failing or overdue, or if the service stores no results"),
    ("overdue-after", "DURATION", "How long after its time a scheduled run must have ended [default: 1h]"),
];

/// The name of each option that an environment variable can set, too.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let groups = [
        SERVICE, PROGRAM, CALENDAR, RUNS, REPLICA, PEERS, JSON, WAIT, MONITORING, STATE, CLIENTS,
    ];
    groups.into_iter().flatten().map(|row| row.0)
}

/// Whether this word is an option of `run`, with or without `=VALUE`.
#[cfg(target_os = "linux")]
pub(crate) fn is_option_of_run(word: &str) -> bool {
    let name = word.strip_prefix("--").and_then(|it| it.split('=').next());
    let rows = [SERVICE, PROGRAM, CALENDAR, RUNS, REPLICA, PEERS];
    let names = rows.into_iter().flatten().map(|row| row.0);
    name.is_some_and(|name| names.chain(["cluster", "help"]).any(|it| it == name))
}

/// Whether this word is a switch without a value, such as `--keep`.
#[cfg(target_os = "linux")]
pub(crate) fn is_switch(word: &str) -> bool {
    let mut rows = [PROGRAM, RUNS, REPLICA].into_iter().flatten();
    rows.any(|row| row.1.is_empty() && word.strip_prefix("--") == Some(row.0))
}

const VARIABLES: &str = "Each option is also an environment variable: --drain-timeout is STREAMRAFT_DRAIN_TIMEOUT. The option wins.";

const OVERVIEW: &str = "\
Examples:
  export STREAMRAFT_REGISTER=postgres://jobs@db/jobs
  streamraft check
  streamraft run --name consumer --keep -- ./consumer --all
  streamraft run --name backup --cron '30 2 * * *' --zone Europe/Berlin -- ./backup.sh
  streamraft status --name backup

For a replicated state, in the environment of its service:
  streamraft status
  streamraft members add bank-3.bank:7000
  streamraft backup /backups/bank
  streamraft transfer

Exit codes:
  0    success
  2    a wrong option or setting
  125  another failure of streamraft itself
  `streamraft COMMAND --help` lists the others.

RUST_LOG=warn makes the log on standard error quiet.";

const RUN: &str = "\
Examples (start the same command on every machine):
  streamraft run -- ./migrate.sh                              run to completion; all waiting replicas exit with its code
  streamraft run --name consumer --keep -- ./consumer --all   keep one instance running
  streamraft run --name backup --cron '30 2 * * *' --zone Europe/Berlin -- sh -c 'dump > \"/backup/$STREAMRAFT_TIME\"'

Put all options before `--`, and the program after it. A program with arguments needs --name.

Do not put `streamraft run` into a crontab: a machine that starts it after the job has completed runs the job again. Use --cron.

The program's standard input is empty. Of the STREAMRAFT_* settings, it inherits only REGISTER, REGISTER_FILE, LIFETIME and TLS_DIR.
Its environment also has:
  STREAMRAFT_TOKEN  the fencing token: 20 digits, greater for each new leader
  STREAMRAFT_TIME   with --cron, the scheduled time, such as 2027-01-31T02:30:00+01:00

SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGPWR and SIGRTMIN+3 stop the program and hand over. A second SIGTERM or SIGINT kills the program at
once. SIGUSR1, SIGUSR2, SIGALRM and SIGWINCH are forwarded to the program, except that the one named by --signal stops it and hands over.

Exit codes:
  the program's code, or 128 plus the signal that killed it
  0    with --keep or --cron: stopped by a signal
  2    a wrong option or setting, or data on standard input (a running --keep or --cron service only warns)
  123  --max-wait has passed, and the program has not run here
  124  work was cut off: by --timeout, or because processes that the program left behind outlasted the grace period
  125  another failure of streamraft itself
  126  this user cannot execute the program, or its #! line is wrong
  127  the program was not found
  143  stopped by a signal before the program had completed";

const STATUS: &str = "\
Examples:
  streamraft status --name backup --register postgres://jobs@db/jobs
  streamraft status --name backup --json | jq -r .leader.id
  streamraft status --name backup --check-job --overdue-after 2h

It writes nothing, and prints no secret. Run it where the replicas' ports are reachable.

The exit code describes the election. With --check-job, it is 4 if the job is failing or overdue, and 0 after a one-shot job that has
succeeded. A job is failing if its last run has failed or was skipped. A --keep program recovers by running for a minute. A time is
overdue until its run has ended, so choose an --overdue-after that is longer than a run. In a service that uses the library, only
schedules and `run_once` store results. Without those, the job is unknown, and the exit code is 4 too.

States and exit codes:
  0  leading              the leader answers
  1  standby_silent       the leader answers, but a standby does not
  1  leader_silent        the leader does not answer
  1  leader_cannot_write  the leader answers, but its writes to the register fail
  1  copied_register      the leader writes to another register, of which this one is a copy
  1  foreign_holder       another program holds the Kubernetes Lease
  1  free                 nobody leads, and any replica may lead at once
  1  no_value             the service has never run, or its value was deleted
  1  unknown_leader       the replicas are waiting for one lifetime
  3  register_error       the register cannot be read
  3  register_silent      the register has not answered in time
  4  (any state)          with --check-job: the job is failing, overdue or unknown
  2  (no state)           a wrong option or setting

Without a register, it shows the replicated state whose variables are in the environment, such as BANK_PEERS and BANK_PEERS_SECRET.
That works without a majority, too. A node's STATE is the size of its last snapshot, its RELEASE identifies its executable, and RULES
are the newest that it implements.
  0  leading              all nodes are ready, and any one of them can be restarted, unless it is the only one
  1  not_redundant        there are two voters, only one may lead, or the voters are changing
  1  partitioned          two running nodes cannot reach each other
  1  not_ready            a node is not ready
  1  node_silent          a node does not answer
  1  leader_silent        the leader does not answer
  1  no_leader            nobody leads
  1  no_majority          nobody leads, and too few voters answer: the output has the value for RECOVER_FROM
  3  unreachable          no node answers";

const BACKUP: &str = "\
Examples (in the environment of the service, which has BANK_PEERS and BANK_PEERS_SECRET):
  streamraft backup /backups/bank
  streamraft backup - | gzip > bank.gz
  streamraft backup --stale /backups/bank-outage
  streamraft backup --inspect /backups/bank

The backup contains every write that had completed before the command began. It is verified, and then replaces FILE atomically. The
command refuses to replace a file that is no backup, a backup of another service, or one with writes that the cluster may have lost.
It follows a symbolic link, and writes to a pipe or a device. With `-`, the backup goes to standard output, and the summary to standard
error. In a pipeline, use `set -o pipefail`, because a backup that fails has already written a part.

--inspect, --stale and --node have no environment variables.

Exit codes:
  0  the file is a complete backup
  1  the backup has failed or was interrupted, or the inspected file is damaged
  2  a wrong option or setting
  125  the summary could not be written";

const MEMBERS: &str = "\
Examples (in the environment of the service, which has BANK_PEERS and BANK_PEERS_SECRET):
  streamraft members add d=10.0.0.4:7000
  streamraft members remove c

Start a new node before you add it, with an empty disk and a list of itself and the members. No other node needs a restart, because the
nodes store each other's addresses. To replace a node, add the new one, and remove the old one. Both commands are safe to repeat.

Exit codes:
  0  the change is confirmed, or was made before
  1  the change was refused, or is not complete: the error says which
  2  a wrong option or setting";

const TRANSFER: &str = "\
Examples (in the environment of the service, which has BANK_PEERS and BANK_PEERS_SECRET):
  streamraft transfer
  streamraft transfer bank-2

The leader lets its job drain, and then hands over. The command returns when the successor leads.

Exit codes:
  0  the successor leads, or did so already
  1  the transfer was refused or has failed
  2  a wrong option or setting";

const CHECK: &str = "\
Examples:
  streamraft check --register postgres://jobs@db/jobs
  streamraft check --name backup --register s3://jobs --cron '30 2 * * *' -- ./backup.sh

It takes the options of `run`, except those of a static peer list, and refuses what `run` would refuse. It never starts the program.

It is safe while the service runs, and never creates or changes the service's value. In Postgres, its writes are rolled back. In
Kubernetes, they are dry runs. For a file or an object, it creates and deletes NAME.check-RANDOM beside the value.

It also prints how long a write took, and warns if the crash of a standby would restart the job at that latency. In Postgres, it
warns if the address names an asynchronous standby, or if few connections are left.

Exit codes:
  0  all tests have passed, possibly with warnings
  1  a test has failed
  2  a wrong option or setting";

const INIT: &str = "\
Example:
  streamraft init --name backup --register s3://jobs --confirm-stopped

A replica that finds no value waits for one lifetime, because the value may have been deleted while a leader still runs. This command
cannot tell the difference either. If a replica does run, two can lead at once. A value that a leader has written is never overwritten.

Exit codes:
  0  the value is empty: this command has created it, or it was empty already
  1  the service already has a value that is not empty, or the register has failed
  2  a wrong option or setting, or no confirmation";

fn arguments(heading: &'static str, rows: &'static [Row]) -> impl Iterator<Item = Arg> {
    rows.iter().map(move |&(name, value, help)| {
        let argument = Arg::new(name).long(name).help(help).help_heading(heading);
        match (name, value) {
            (_, "") => argument
                .num_args(0..=1)
                .require_equals(true)
                .value_name("BOOL")
                .default_missing_value("true"),
            // The library's name for this setting.
            ("name", _) => argument.value_name(value).alias("cluster"),
            _ => argument.value_name(value),
        }
    })
}

fn subcommand(name: &'static str, about: &'static str, details: &str) -> Command {
    let command = Command::new(name).about(about);
    command.after_help(format!("{VARIABLES}\n\n{details}"))
}

/// The commands that only a replicated state has.
fn state_commands() -> [Command; 3] {
    let switch = |name: &'static str, help: &'static str| {
        let switch = Arg::new(name).long(name).help(help);
        switch.action(ArgAction::SetTrue)
    };
    let file = Arg::new("file").value_name("FILE").required(true);
    let inspect = "Check the file, and print its service, date, index, size and rules, and whether it is stale. No node is asked";
    let stale =
        "Take a backup without a majority. It can lack acknowledged writes, and replaces no file";
    let node = Arg::new("node")
        .long("node")
        .value_name("ID")
        .requires("stale");
    let about = "Fetch a backup of a replicated state, or check a backup";
    let backup = subcommand("backup", about, BACKUP)
        .arg(
            file.value_parser(value_parser!(PathBuf))
                .help("The backup, or - for standard output or input"),
        )
        .arg(switch("inspect", inspect).conflicts_with("stale"))
        .arg(switch("stale", stale))
        .arg(
            node.help("With --stale: the node to ask [default: the one that has applied the most]"),
        );
    let successor = Arg::new("successor").value_name("ID");
    let about = "Move the leadership of a replicated state to another node";
    let transfer = subcommand("transfer", about, TRANSFER)
        .arg(successor.help("The next leader [default: the best successor]"));
    let member = |value| Arg::new("member").value_name(value).required(true);
    let add = subcommand(
        "add",
        "Add a running node, and wait until it votes",
        MEMBERS,
    )
    .arg(member("ID=HOST:PORT").help("The node, as in the peer list"));
    let remove = subcommand("remove", "Remove a node, whether it runs or not", MEMBERS)
        .arg(member("ID").help("The node"));
    let [backup, transfer, add, remove] =
        [backup, transfer, add, remove].map(|command: Command| {
            command
                .args(arguments("Options", JSON))
                .args(arguments("Options", WAIT_FOR_LEADER))
                .args(arguments("Replicated state", STATE))
        });
    let members = subcommand(
        "members",
        "Add or remove a node of a replicated state",
        MEMBERS,
    );
    let members = members.subcommands([add, remove]).subcommand_required(true);
    [members, backup, transfer]
}

pub(crate) fn command() -> Command {
    let with_job = |command: Command, needs_program| {
        let program = Arg::new("program")
            .value_name("PROGRAM")
            .required(needs_program);
        let program = program.num_args(1..).trailing_var_arg(true);
        let program = program.help("The program and its arguments");
        command
            .arg(program.value_parser(value_parser!(OsString)))
            .args(arguments("Program", PROGRAM))
            .args(arguments("Schedule", CALENDAR))
            .args(arguments("Schedule", RUNS))
            .args(arguments("Replica", REPLICA))
    };
    let about = "Run a program on one machine at a time: to completion, forever, or on a schedule";
    let run = with_job(subcommand("run", about, RUN), true)
        .args(arguments("Static peer list (with --keep only)", PEERS));
    let about = "Show the leader, its standbys, the schedules and the last result, or why nobody leads. For a replicated state, show its nodes";
    let status = subcommand("status", about, STATUS)
        .args(arguments("Options", JSON))
        .args(arguments("Options", WAIT))
        .args(arguments("Monitoring", MONITORING))
        .args(arguments("Replicated state", STATE))
        .args(arguments("Replicated state", CLIENTS));
    let about = "Test the register's address, credentials and conditional writes, and the settings of `run`";
    let check = with_job(subcommand("check", about, CHECK), false);
    let confirmation = Arg::new("confirm-stopped").long("confirm-stopped");
    let confirmation = confirmation.help(
        "Confirm that no replica of this service is running. This has no environment variable",
    );
    let about = "Create the empty value of a new service, so that its first start does not wait";
    let init = subcommand("init", about, INIT).arg(confirmation.action(ArgAction::SetTrue));

    let about = "Runs a program on one machine at a time, with a leader elected through Postgres, S3 or Kubernetes. Also operates a replicated state: its status, members, backups and leader";
    subcommand("streamraft", about, OVERVIEW)
        .bin_name("streamraft")
        .version(__cli::VERSION)
        .args(arguments("Service", SERVICE).map(|it| it.global(true)))
        .subcommands([run, status, check, init])
        .subcommands(state_commands())
        .subcommand_required(true)
        .arg_required_else_help(true)
}

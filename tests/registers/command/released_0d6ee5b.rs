//! Scripts written against the `streamraft` command of commit 0d6ee5b: its subcommands, options, environment variables and exit codes,
//! and the keys and types of `status --json`. A later release may add to all of these, and may reword any text.
//!
//! These scripts are never edited. If they no longer pass, a later release breaks its users.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::released::{PATIENCE, Shell, spellings, until};

/// A trait, because the scripts of other releases have a `status` of their own.
trait Status {
    fn status(&self, state: &str, code: i32) -> Value;
}

impl Status for Shell {
    #[track_caller]
    fn status(&self, state: &str, code: i32) -> Value {
        self.status_when("", state, code, |_| true)
    }
}

impl Shell {
    /// Waits until `status` with these options reports this state, and the condition holds. Checks the exit code, the keys and the types.
    #[track_caller]
    fn status_when(
        &self,
        options: &str,
        state: &str,
        code: i32,
        holds: impl Fn(&Value) -> bool,
    ) -> Value {
        let line = format!("streamraft status --name job --json {options} > out 2> err");
        let began = Instant::now();
        loop {
            let found = self.start(&line).exit_code();
            let status: Value = serde_json::from_str(&self.read("out")).unwrap();
            check_types(&status);
            if status["state"] == state && holds(&status) {
                assert_eq!(found, Some(code), "{status}");
                return status;
            }
            assert!(began.elapsed() < PATIENCE, "never {state}: {status}");
            thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Whether a text has this form, in which `0` stands for any digit.
fn has_form(text: &str, form: &str) -> bool {
    text.replace(|c: char| c.is_ascii_digit(), "0") == form
}

const TOKEN: &str = "00000000000000000000";

/// The register of the service `orders`, whose schedule has succeeded once and then failed twice.
const STORED: &str = include_str!("../../data/store/attempts.file");

/// Checks that an object has these keys, written as `key:type`. A type with `?` may be null, but its key must still be present.
#[track_caller]
fn check_keys(object: &Value, keys: &str) {
    for (key, kind) in keys.split(' ').map(|it| it.split_once(':').unwrap()) {
        let value = object
            .get(key)
            .unwrap_or_else(|| panic!("no {key}: {object}"));
        let fits = match kind.trim_end_matches('?') {
            "string" => value.is_string(),
            "integer" => value.is_u64(),
            "bool" => value.is_boolean(),
            "array" => value.is_array(),
            "object" => value.is_object(),
            "token" => value.as_str().is_some_and(|it| has_form(it, TOKEN)),
            "time" => value
                .as_str()
                .is_some_and(|it| has_form(it, "0000-00-00T00:00:00Z")),
            _ => panic!("no such type: {kind}"),
        };
        assert!(
            fits || kind.ends_with('?') && value.is_null(),
            "{key} is no {kind}: {object}"
        );
    }
}

fn check_types(status: &Value) {
    check_keys(
        status,
        "service:string state:string explanation:string token:token? lifetime_seconds:integer?",
    );
    check_keys(
        status,
        "leader:object? standbys:array schedules:array completed:object?",
    );
    let standbys = status["standbys"].as_array().unwrap().iter();
    for replica in standbys.chain(Some(&status["leader"]).filter(|it| !it.is_null())) {
        check_keys(replica, "id:string address:string answers:bool");
    }
    for schedule in status["schedules"].as_array().unwrap() {
        check_keys(
            schedule,
            "name:string watermark:time last_success:time? next_due:time? overdue_since:time?",
        );
        check_keys(
            schedule,
            "unfinished_attempts:integer succeeded_since_watermark:bool unknown_to_leader:bool",
        );
    }
    if !status["completed"].is_null() {
        check_keys(&status["completed"], "at:time exit_code:integer");
    }
}

#[test]
fn the_subcommands_have_help_and_the_command_has_a_version() {
    let shell = Shell::new("help");
    for subcommand in ["", "run", "status", "check", "init"] {
        for form in ["{} --help", "{} -h", "help {}"] {
            let line = format!("streamraft {}", form.replace("{}", subcommand));
            assert!(!shell.expect(&line, 0).is_empty(), "{line}");
        }
        shell.expect(&format!("streamraft {subcommand} --no-such-option"), 2);
    }
    for option in ["--version", "-V"] {
        assert!(
            shell
                .expect(&format!("streamraft {option}"), 0)
                .starts_with("streamraft ")
        );
    }
    for arguments in ["", "no-such-subcommand", "run --name job"] {
        shell.expect(&format!("streamraft {arguments}"), 2);
    }
}

#[test]
fn every_subcommand_takes_the_settings_of_the_service() {
    let shell = Shell::new("service");
    shell.write("address", "file:./store");
    let both = [
        [
            ("name", "job"),
            ("register", "file:./store"),
            ("lifetime", "1h"),
        ],
        [
            ("cluster", "job"),
            ("register-file", "address"),
            ("lifetime", "1h"),
        ],
    ];
    // The options may stand before or after the subcommand.
    for (settings, form) in both
        .iter()
        .zip(["streamraft {} WORD REST", "streamraft WORD {} REST"])
    {
        for line in spellings(form, settings) {
            let line = |word, rest| {
                format!(
                    "-u STREAMRAFT_REGISTER {}",
                    line.replace("WORD", word).replace("REST", rest)
                )
            };
            fs::create_dir(shell.0.join("store")).unwrap();
            shell.expect(&line("check", ""), 0);
            shell.expect(&line("init", "--confirm-stopped"), 0);
            shell.expect(&line("run", "-- sh -c 'exit 7'"), 7);
            let status: Value =
                serde_json::from_str(&shell.expect(&line("status", "--json"), 1)).unwrap();
            assert!(
                status["service"] == "job" && status["lifetime_seconds"] == 3_600,
                "{status}"
            );
            assert!(shell.0.join("store/job").exists());
            fs::remove_dir_all(shell.0.join("store")).unwrap();
        }
    }
    for subcommand in ["run", "status", "check", "init"] {
        shell.expect(&format!("streamraft {subcommand} --tls-dir tls --help"), 0);
    }
    shell.expect("STREAMRAFT_TLS_DIR= streamraft check", 0);
}

#[test]
fn run_takes_the_settings_of_a_program_and_of_a_replica() {
    let shell = Shell::initialized("program");
    let settings = [
        ("signal", "INT"),
        ("grace", "5s"),
        ("drain-timeout", "1m"),
        ("timeout", "1h"),
        ("allow-leftovers", ""),
        ("id", "first"),
        ("address", "localhost"),
        ("listen", "127.0.0.1:0"),
        ("service", "http://localhost:8080"),
        ("promise", "600ms"),
        ("can-lead", "true"),
        ("no-proxies", ""),
        ("keep", ""),
    ];
    for line in spellings(
        "streamraft run --name job {} -- sleep 600 2> log",
        &settings,
    ) {
        let replica = shell.start(&line);
        let leader = &shell.status("leading", 0)["leader"];
        assert!(
            leader["id"].as_str().unwrap().starts_with("first"),
            "{leader}"
        );
        assert!(
            leader["address"]
                .as_str()
                .unwrap()
                .starts_with("localhost:"),
            "{leader}"
        );
        assert_eq!(replica.stop("TERM"), Some(0), "{line}");
    }
}

#[test]
fn run_and_check_take_the_settings_of_a_schedule() {
    let calendar = [("cron", "'* * * * * *'"), ("zone", "Asia/Tokyo")];
    let retried = [
        ("max-attempts", "2"),
        ("backoff", "1s"),
        ("max-backoff", "1m"),
        ("move-after-failures", "5"),
    ];
    let shell = Shell::initialized("schedule");
    for more in [&retried[..], &[("at-most-once", ""), ("skip-missed", "5m")]] {
        let line = "streamraft run --name job {} -- sh -c 'echo $STREAMRAFT_TIME > new; mv new time' 2> log";
        for line in spellings(line, &[&calendar, more].concat()) {
            shell.write("time", "");
            let replica = shell.start(&line);
            until(|| !shell.read("time").is_empty());
            assert_eq!(replica.stop("INT"), Some(0), "{line}");
            let time = shell.read("time");
            assert!(
                has_form(&time, "0000-00-00T00:00:00+00:00\n") && time.contains("+09:00"),
                "{time}"
            );
        }
    }
    for line in spellings("streamraft check {}", &calendar) {
        shell.expect(&line, 0);
    }
    for pattern in [
        "30 2 * * *",
        "@daily",
        "@every 5m",
        "CRON_TZ=Europe/Berlin 0 22-2 * * Monday",
    ] {
        shell.expect(&format!("streamraft check --cron '{pattern}'"), 0);
    }
}

#[test]
fn run_takes_a_static_peer_list() {
    let (shell, secret) = (Shell::new("peers"), "0123456789abcdef".repeat(4));
    shell.write("secret", &secret);
    fs::create_dir(shell.0.join("data")).unwrap();
    let line =
        "streamraft run --name job --id a --keep {} -- sh -c 'echo > began; exec sleep 600' 2> log";
    for secret in [("peers-secret", &*secret), ("peers-secret-file", "secret")] {
        for line in spellings(
            line,
            &[("peers", "a=127.0.0.1:0"), ("data-dir", "data"), secret],
        ) {
            shell.write("began", "");
            let replica = shell.start(&format!("-u STREAMRAFT_REGISTER {line}"));
            until(|| !shell.read("began").is_empty());
            assert_eq!(replica.stop("TERM"), Some(0), "{line}");
        }
    }
    // A damaged vote is no mistake in the settings.
    for file in fs::read_dir(shell.0.join("data")).unwrap() {
        fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    let line =
        "streamraft run --name job --id a --keep --peers a=127.0.0.1:0 --data-dir data -- true";
    shell.expect(&format!("-u STREAMRAFT_REGISTER {line}"), 125);
}

/// The other tests show that these settings are accepted. This one shows that they are also read.
#[test]
fn a_wrong_setting_has_exit_code_2() {
    let shell = Shell::initialized("wrong");
    let peers = "-u STREAMRAFT_REGISTER streamraft run --name job --id a --keep --peers a=127.0.0.1:0 --data-dir data {} -- true";
    for (line, names) in [
        (
            "streamraft run --name job {} -- true",
            "lifetime tls-dir signal grace drain-timeout timeout promise can-lead cron",
        ),
        (
            "streamraft run --name job --cron @daily {} -- true",
            "zone max-attempts backoff max-backoff move-after-failures skip-missed",
        ),
        ("streamraft status --name job {}", "wait"),
        ("streamraft check {}", "cron"),
        (peers, "peers-secret peers-secret-file"),
    ] {
        let (unset, line) = line.split_at(line.find("streamraft").unwrap());
        for name in names.split(' ') {
            for line in spellings(line, &[(name, "wrong")]) {
                shell.expect(&format!("{unset}{line}"), 2);
            }
        }
    }
    for line in [
        "STREAMRAFT_ALLOW_LEFTOVERS=wrong streamraft run -- true",
        "STREAMRAFT_NO_PROXIES=wrong streamraft run -- true",
        "STREAMRAFT_AT_MOST_ONCE=wrong streamraft run --cron @daily -- true",
        "STREAMRAFT_LISTEN=127.0.0.1:wrong streamraft run -- true",
        "STREAMRAFT_CORN=@daily streamraft run -- true",
        "-u STREAMRAFT_REGISTER streamraft run -- true",
        "streamraft run --keep --cron @daily -- true",
        "streamraft run -- sh -c true",
        "streamraft init --name job",
        "STREAMRAFT_CONFIRM_STOPPED=true streamraft init --name job",
    ] {
        shell.expect(line, 2);
    }
    shell.write("input", "data");
    shell.expect("streamraft run -- true < input", 2);
}

#[test]
fn an_option_wins_over_its_variable_and_the_name_defaults_to_the_program() {
    let shell = Shell::new("wins");
    shell.expect(
        "STREAMRAFT_NAME=other STREAMRAFT_KEEP=true streamraft run --name job --keep=false -- true",
        0,
    );
    assert!(shell.0.join("job").exists() && !shell.0.join("other").exists());
    shell.expect("streamraft run false", 1);
    for line in spellings(
        "streamraft status --name false {}",
        &[("json", ""), ("wait", "5m")],
    ) {
        let status: Value = serde_json::from_str(&shell.expect(&line, 1)).unwrap();
        assert_eq!(status["completed"]["exit_code"], 1);
    }
}

#[test]
fn run_exits_with_the_code_of_the_program_or_says_why_not() {
    let shell = Shell::initialized("codes");
    for (arguments, code) in [
        ("-- true", 0),
        ("-- sh -c 'exit 7'", 7),
        ("-- sh -c 'kill -s KILL $$'", 128 + 9),
        ("--timeout 100ms -- sleep 600", 124),
        ("--grace 100ms -- sh -c 'sleep 600 &'", 124),
        ("--grace 100ms --allow-leftovers -- sh -c 'sleep 600 &'", 0),
        ("-- /dev/null", 126),
        ("-- ./missing", 127),
    ] {
        shell.expect(
            &format!("streamraft run --name job --lifetime 1h {arguments}"),
            code,
        );
    }
}

#[test]
fn a_stop_signal_reaches_the_program_and_decides_the_exit_code() {
    let shell = Shell::initialized("signals");
    let patient = "--lifetime 1h --grace 1h --drain-timeout 1h";
    for (signal, options, trapped, code) in [
        ("TERM", "", "TERM", 143),
        ("INT", "--signal USR1", "USR1", 143),
        ("TERM", "--keep", "TERM", 0),
    ] {
        shell.write("state", "");
        let script = format!(
            "trap 'echo stopped > state; exit 1' {trapped}; echo ready > state; while :; do sleep 0.1; done"
        );
        let replica = shell.replica(&format!("{patient} {options} -- sh -c \"{script}\""));
        until(|| shell.read("state") == "ready\n");
        assert_eq!(replica.stop(signal), Some(code));
        assert_eq!(shell.read("state"), "stopped\n");
    }
}

#[test]
fn the_program_gets_a_growing_token_and_the_register_but_no_other_setting() {
    let shell = Shell::initialized("environment");
    let line = "STREAMRAFT_NAME=job STREAMRAFT_LIFETIME=1h STREAMRAFT_TLS_DIR= STREAMRAFT_REGISTER_FILE= STREAMRAFT_GRACE=1s streamraft run -- env";
    let output = shell.expect(line, 0);
    let variables = output
        .lines()
        .filter_map(|it| it.strip_prefix("STREAMRAFT_")?.split_once('='));
    let variables = std::collections::BTreeMap::from_iter(variables);
    assert!(
        ["REGISTER", "REGISTER_FILE", "LIFETIME", "TLS_DIR"]
            .iter()
            .all(|it| variables.contains_key(it)),
        "{output}"
    );
    assert!(
        !["NAME", "GRACE"]
            .iter()
            .any(|it| variables.contains_key(it)),
        "{output}"
    );
    let first = variables["TOKEN"];
    assert_eq!(shell.status("free", 1)["token"], first);

    // The log goes to standard error, so standard output is the program's alone.
    let line = "streamraft run --name job --lifetime 1h -- sh -c 'printf %s $STREAMRAFT_TOKEN'";
    let second = shell.expect(line, 0);
    assert!(has_form(&second, TOKEN) && *second > *first, "{second}");
    assert!(!shell.read("err").is_empty());
    shell.expect(&format!("RUST_LOG=off {line}"), 0);
    assert_eq!(shell.read("err"), "");
}

#[test]
fn keep_restarts_a_program_that_exits() {
    let shell = Shell::initialized("keep");
    let replica = shell.replica("--keep -- sh -c 'echo >> runs'");
    until(|| shell.read("runs").len() >= 2);
    assert_eq!(replica.stop("TERM"), Some(0));
}

#[test]
fn check_and_init_report_by_exit_code() {
    let shell = Shell::new("init");
    shell.expect("streamraft check --name job", 0);
    shell.expect(
        "streamraft check --name job --register file:./missing/job",
        1,
    );
    shell.status("no_value", 1);
    for _ in 0..2 {
        shell.expect("streamraft init --name job --confirm-stopped", 0);
    }
    shell.status("free", 1);
    shell.expect("streamraft run --name job -- sh -c 'exit 7'", 7);
    shell.expect("streamraft init --name job --confirm-stopped", 1);
    assert_eq!(shell.status("free", 1)["completed"]["exit_code"], 7);
    shell.expect("streamraft status --name job", 1);
}

#[test]
fn status_shows_the_replicas_and_whether_they_answer() {
    let shell = Shell::initialized("replicas");
    let leader = shell.replica("--id a --cron '@every 1s' -- true");
    let standby = shell.replica("--id b --cron '@every 1s' -- true");
    let status = shell.status_when("", "leading", 0, |it| {
        it["standbys"][0].is_object() && it["schedules"][0]["last_success"].is_string()
    });
    assert!(
        status["leader"]["answers"] == true && status["standbys"][0]["answers"] == true,
        "{status}"
    );
    assert!(
        status["token"].is_string() && status["lifetime_seconds"] == 2,
        "{status}"
    );
    assert_eq!(status["schedules"][0]["name"], "cron");
    drop((leader, standby));

    // This standby dials the leader, but publishes a port on which nobody answers.
    let (shell, silent) = (
        Shell::initialized("standby"),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let leader = shell.replica("--keep -- sleep 600");
    shell.status("leading", 0);
    let hidden = format!(
        "--listen 127.0.0.1:0 --address {} --keep -- sleep 600",
        silent.local_addr().unwrap()
    );
    let standby = shell.replica(&hidden);
    shell.status_when("", "standby_silent", 1, |it| {
        it["standbys"][0]["answers"] == false
    });
    drop((standby, leader));
}

#[test]
fn status_names_each_problem_of_a_leader() {
    let (shell, copy) = (Shell::initialized("leader"), Shell::new("copy"));
    let leader = shell.replica("--keep -- sleep 600");
    shell.status("leading", 0);
    copy.write("job", &shell.read("job"));
    copy.status("copied_register", 1);
    drop(leader);

    let shell = Shell::initialized("killed");
    let leader = shell.replica("--lifetime 1h --keep -- sleep 600");
    shell.status("leading", 0);
    drop(leader);
    assert_eq!(shell.status("leader_silent", 1)["leader"]["answers"], false);

    let shell = Shell::new("waiting");
    let _waiting = shell.replica("--lifetime 1h --keep -- sleep 600");
    shell.status("unknown_leader", 1);
}

#[test]
fn status_names_a_leader_that_cannot_write() {
    let shell = Shell::initialized("locked");
    let _leader = shell.replica("--lifetime 20s --keep -- sleep 600");
    shell.status("leading", 0);
    // Every release opens this file before it writes, and a directory in its place makes that fail.
    let lock = shell.0.join("job.lock");
    until(|| {
        fs::remove_file(&lock)
            .and_then(|()| fs::create_dir(&lock))
            .is_ok()
    });
    shell.status("leader_cannot_write", 1);
}

#[test]
fn status_names_each_problem_of_a_register() {
    let shell = Shell::new("register");
    // This value belongs to the service `orders`.
    shell.write("orders", STORED);
    shell.status_when("--register file:./orders", "register_error", 3, |_| true);

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = format!(
        "--register postgres://user@{}/db --wait 200ms",
        silent.local_addr().unwrap()
    );
    shell.status_when(&options, "register_silent", 3, |_| true);
}

#[test]
fn status_names_a_foreign_holder_of_a_lease() {
    let api = TcpListener::bind("127.0.0.1:0").unwrap();
    let options = format!(
        "--register kubernetes://{}/default/job",
        api.local_addr().unwrap()
    );
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": { "name": "job", "namespace": "default", "resourceVersion": "1", "uid": "1" },
        "spec": { "holderIdentity": "go-1", "leaseDurationSeconds": 15 },
    });
    thread::spawn(move || {
        for mut socket in api.incoming().flatten() {
            let mut request = BufReader::new(&socket).lines().map_while(Result::ok);
            request.find(String::is_empty);
            let _ = write!(
                socket,
                "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n{lease}"
            );
        }
    });
    Shell::new("lease").status_when(&options, "foreign_holder", 1, |_| true);
}

#[test]
fn status_shows_the_progress_of_a_schedule() {
    let shell = Shell::new("progress");
    shell.write("orders", STORED);
    let status: Value =
        serde_json::from_str(&shell.expect("streamraft status --name orders --json", 1)).unwrap();
    check_types(&status);
    let expected = json!({
        "name": "cron", "watermark": "2026-12-27T20:45:20Z", "last_success": "2026-12-27T20:45:20Z", "next_due": "2026-12-27T20:45:30Z",
        "unfinished_attempts": 2, "succeeded_since_watermark": true, "unknown_to_leader": false,
    });
    for (key, value) in expected.as_object().unwrap() {
        assert_eq!(status["schedules"][0][key], *value, "{key}");
    }

    let shell = Shell::initialized("overdue");
    let _replica = shell.replica("--cron '@every 1s' -- sleep 600");
    shell.status_when("", "leading", 0, |it| {
        it["schedules"][0]["overdue_since"].is_string()
    });
}

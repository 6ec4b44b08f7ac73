//! Scripts written against the `streamraft` command of 0.3.0 (commit 46c01af): its subcommands, options, environment variables, signals
//! and exit codes, and the fields of `status --json`. A later release may add to all of these, and may reword any text.
//!
//! These scripts change only by a step in the changelog's upgrade section. If they fail otherwise, a release breaks its users.

use std::fs;
use std::net::TcpListener;

use serde_json::Value;

use super::released::{Shell, spellings, until};

/// The command line in each spelling of these settings, which are written as `name=value switch`.
fn with(line: &str, settings: &str) -> [String; 3] {
    let settings = settings.split(' ');
    let settings = settings.map(|it| it.split_once('=').unwrap_or((it, "")));
    spellings(line, &Vec::from_iter(settings))
}

/// Waits until `status` with these options has this exit code and these fields. Each `path=text` names a field's value or its type.
#[track_caller]
#[rustfmt::skip]
fn await_status(shell: &Shell, options: &str, code: i32, fields: &str) {
    let matches = |value: &Value, text: &str| {
        let form = value.as_str().map(|it| it.replace(|c: char| c.is_ascii_digit(), "0"));
        match text {
            "STRING" => value.is_string(),
            "INTEGER" => value.is_u64(),
            "TIME" => form.as_deref() == Some("0000-00-00T00:00:00Z"),
            "TOKEN" => form == Some("0".repeat(20)),
            _ => *value == serde_json::from_str(text).unwrap_or(Value::from(text)),
        }
    };
    until(|| {
        let found = shell.start(&format!("streamraft status --name job --json {options} > out 2> err")).exit_code();
        let status: Value = serde_json::from_str(&shell.read("out")).unwrap();
        let mut fields = fields.split_whitespace().map(|it| it.split_once('=').unwrap());
        found == Some(code) && fields.all(|(path, text)| status.pointer(&format!("/{path}")).is_some_and(|it| matches(it, text)))
    });
}

#[test]
#[rustfmt::skip]
fn each_subcommand_reports_by_its_exit_code() {
    let shell = Shell::new("codes");
    for (code, arguments) in [
        (0, "--version"), (0, "--help"), (0, "run --help"), (0, "status --help"), (0, "check --help"), (0, "init --help"),
        (2, ""), (2, "unknown"), (2, "run --name job"), (2, "status --unknown"), (2, "init --name job"),
        (0, "check --name job -- touch ran"), (1, "check --name job --register file:./missing/job"),
        (0, "check --cron '30 2 * * *'"), (0, "check --cron 'CRON_TZ=Europe/Berlin 0 22-2 * * Monday'"), (2, "check --cron '0 30 2 ? * 2'"),
        (0, "init --name job --confirm-stopped"), (0, "init --name job --confirm-stopped"),
        (0, "run --name job -- true"), (0, "status --name job --check-job"), (1, "init --name job --confirm-stopped"),
        (7, "run --name job -- sh -c 'exit 7'"), (4, "status --name job --check-job"), (1, "status --name job"),
        (137, "run --name job -- sh -c 'kill -s KILL $$'"), (124, "run --name job --timeout 100ms -- sleep 600"),
        (124, "run --name job --grace 100ms -- sh -c 'sleep 600 &'"), (0, "run --name job --grace 100ms --allow-leftovers -- sh -c 'sleep 600 &'"),
        (126, "run -- /dev/null"), (127, "run -- ./missing"), (1, "run -- false"), (4, "status --name false --check-job"),
        (2, "run -- sh -c true"), (2, "run --keep --cron @daily -- true"), (2, "run --keep --max-wait 5s -- true"), (2, "run -- true < job"),
    ] {
        shell.expect(&format!("streamraft {arguments}"), code);
    }
    assert!(!shell.0.join("ran").exists());
    shell.expect("STREAMRAFT_CONFIRM_STOPPED=true streamraft init --name new", 2);
    shell.expect("STREAMRAFT_NAME=other STREAMRAFT_KEEP=true streamraft run --name job --keep=false -- true", 0);
    assert!(!shell.0.join("other").exists());
}

#[test]
#[rustfmt::skip]
fn each_option_is_also_a_variable_and_a_wrong_value_has_exit_code_2() {
    let shell = Shell::initialized("options");
    shell.write("address", &format!("file:{}", shell.0.display()));
    for (code, line, settings) in [
        (7, "streamraft run {} -- sh -c 'exit 7'", "name=job register=file:./job lifetime=1h signal=INT grace=5s drain-timeout=1m timeout=1h max-wait=1h"),
        (7, "streamraft run --name job {} -- sh -c 'exit 7'", "id=a address=localhost listen=127.0.0.1:0 service=http://localhost:8080 promise=600ms"),
        (7, "streamraft run --name job {} -- sh -c 'exit 7'", "can-lead=true no-proxies allow-leftovers forward-hup stop-before-expiry"),
        (123, "streamraft run --name job {} -- true", "can-lead=false max-wait=1s"),
        (4, "streamraft status {}", "name=job json wait=1m check-job overdue-after=2h"),
        (0, "streamraft check {} -- true", "name=job keep grace=5s"),
        (0, "streamraft check {} -- true", "cron=@daily zone=Asia/Tokyo max-attempts=2 backoff=1s max-backoff=1m move-after-failures=5"),
        (0, "streamraft check {} -- true", "cron=@daily at-most-once skip-missed=5m"),
        (4, "streamraft status --name job --check-job {}", "register-file=address"),
    ] {
        let unset = if settings.contains("register") { "-u STREAMRAFT_REGISTER" } else { "" };
        for line in with(line, settings) {
            shell.expect(&format!("{unset} {line}"), code);
        }
    }
    for (line, names) in [
        ("streamraft run --name job {} -- true", "lifetime tls-dir keep signal grace forward-hup drain-timeout stop-before-expiry timeout max-wait"),
        ("streamraft run --name job {} -- true", "allow-leftovers cron promise can-lead no-proxies corn"),
        ("streamraft run --cron @daily {} -- true", "zone max-attempts backoff max-backoff move-after-failures at-most-once skip-missed"),
        ("streamraft status --name job {}", "json wait check-job overdue-after"),
    ] {
        for name in names.split(' ') {
            for line in &spellings(line, &[(name, "wrong")])[1..] {
                shell.expect(line, 2);
            }
        }
    }
}

#[test]
#[rustfmt::skip]
fn run_takes_a_static_peer_list() {
    let (shell, secret) = (Shell::new("peers"), "0123456789abcdef".repeat(4));
    shell.write("secret", &secret);
    fs::create_dir(shell.0.join("data")).unwrap();
    let line = "streamraft run --name job --id a --keep {} -- sh -c 'echo > began; exec sleep 600'";
    let lines = |secret: &str| with(line, &format!("peers=a=127.0.0.1:0 data-dir=data {secret}")).map(|it| format!("-u STREAMRAFT_REGISTER {it}"));
    for line in [lines(&format!("peers-secret={secret}")), lines("peers-secret-file=secret")].concat() {
        shell.write("began", "");
        let replica = shell.start(&format!("{line} 2> log"));
        until(|| !shell.read("began").is_empty());
        assert_eq!(replica.stop("TERM"), Some(0), "{line}");
    }
    // A damaged vote is no mistake in the settings.
    for file in fs::read_dir(shell.0.join("data")).unwrap() {
        fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    shell.expect(&lines("peers-secret-file=secret")[0], 125);
}

#[test]
#[rustfmt::skip]
fn the_program_gets_a_growing_token_its_time_and_the_settings_of_the_register() {
    let shell = Shell::initialized("environment");
    let line = "RUST_LOG=off streamraft run --name job -- sh -c 'printf %s $STREAMRAFT_TOKEN'";
    let (first, second) = (shell.expect(line, 0), shell.expect(line, 0));
    assert!(first.len() == 20 && first < second && shell.read("err").is_empty(), "{first} {second}");

    let variables = "STREAMRAFT_NAME=job STREAMRAFT_ZONE=Asia/Tokyo STREAMRAFT_LIFETIME=1h STREAMRAFT_TLS_DIR= STREAMRAFT_REGISTER_FILE=";
    let _replica = shell.start(&format!("{variables} streamraft run --cron '* * * * * *' -- sh -c 'env > new; mv new env' 2> log"));
    until(|| !shell.read("env").is_empty());
    let found = shell.read("env");
    let mut names = Vec::from_iter(found.lines().filter_map(|it| Some(it.strip_prefix("STREAMRAFT_")?.split_once('=')?.0)));
    names.retain(|it| "LIFETIME NAME REGISTER REGISTER_FILE TIME TLS_DIR TOKEN ZONE".split(' ').any(|known| known == *it));
    names.sort_unstable();
    assert_eq!(names, ["LIFETIME", "REGISTER", "REGISTER_FILE", "TIME", "TLS_DIR", "TOKEN"]);
    let time = found.lines().find_map(|it| it.strip_prefix("STREAMRAFT_TIME=")).unwrap();
    assert!(time.len() == "2027-01-31T02:30:00+09:00".len() && time.ends_with("+09:00"), "{time}");
}

#[test]
#[rustfmt::skip]
fn signals_reach_the_program_or_stop_it() {
    let shell = Shell::initialized("signals");
    shell.write("program", "for s in USR1 USR2 ALRM WINCH HUP; do trap \"echo $s >> events\" $s; done
        for s in TERM QUIT INT; do trap \"echo $s >> events; exit 1\" $s; done; echo began >> events; while sleep 0.05; do :; done");
    // 37 is SIGRTMIN+3.
    for (options, forwarded, stop, received, code) in [
        ("--keep --forward-hup", "USR1 USR2 ALRM WINCH HUP", "TERM", "TERM", 0), ("", "", "INT", "TERM", 143), ("--signal INT", "", "TERM", "INT", 143),
        ("--keep", "", "HUP", "TERM", 0), ("--keep", "", "QUIT", "QUIT", 0), ("--keep", "", "PWR", "TERM", 0), ("--keep", "", "37", "TERM", 0),
    ] {
        shell.write("events", "");
        // A test that runs as a background job inherits an ignored SIGQUIT.
        let replica = shell.start(&format!("--default-signal streamraft run --name job --lifetime 1h --promise 1s {options} -- sh program 2> log"));
        let mut events = "began\n".to_owned();
        until(|| shell.read("events") == events);
        for signal in forwarded.split_whitespace() {
            replica.signal(signal);
            events += &format!("{signal}\n");
            until(|| shell.read("events") == events);
        }
        assert_eq!((replica.stop(stop), shell.read("events")), (Some(code), format!("{events}{received}\n")));
    }
}

#[test]
#[rustfmt::skip]
fn status_has_the_fields_of_each_mode() {
    let shell = Shell::new("fields");
    await_status(&shell, "", 1, "service=job state=no_value explanation=STRING leader=null standbys=[] token=null lifetime_seconds=null
        schedules=[] completed=null job=null last_result=null older_result=null job_problem=null");
    shell.expect("streamraft run --name job -- sh -c 'exit 7'", 7);
    await_status(&shell, "--check-job", 4, "state=free token=TOKEN lifetime_seconds=2 completed/at=TIME completed/exit_code=7 job/mode=once
        job/program=sh job/pattern=null last_result/at=TIME last_result/machine=STRING last_result/exit_code=7 last_result/failures_in_a_row=1
        job_problem/kind=failing job_problem/explanation=STRING");

    let kept = shell.replica("--keep -- true");
    until(|| shell.read("log").lines().any(|it| it.contains("WARN") && it.contains("--keep")));
    await_status(&shell, "--check-job", 0, "state=leading job/mode=keep");
    assert_eq!(kept.stop("TERM"), Some(0));

    let _replicas = ["a", "b"].map(|id| shell.replica(&format!("--id {id} --cron '@every 1s' -- sh -c '[ ! -e hang ] || sleep 600'")));
    await_status(&shell, "--check-job", 0, "state=leading leader/id=STRING leader/address=STRING leader/answers=true standbys/0/id=STRING
        standbys/0/address=STRING standbys/0/answers=true job/mode=cron job/pattern=STRING schedules/0/name=cron schedules/0/watermark=TIME
        schedules/0/last_success=TIME schedules/0/next_due=TIME schedules/0/unfinished_attempts=INTEGER
        schedules/0/succeeded_since_watermark=true schedules/0/unknown_to_leader=false");
    shell.write("hang", "");
    await_status(&shell, "--check-job --overdue-after 1s", 4, "job_problem/kind=overdue schedules/0/overdue_since=TIME");
}

#[test]
#[rustfmt::skip]
fn status_names_each_problem() {
    let (shell, copy) = (Shell::initialized("problems"), Shell::new("copy"));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    let leader = shell.replica("--lifetime 20s --keep -- sleep 600");
    await_status(&shell, "", 0, "state=leading");
    copy.write("job", &shell.read("job"));
    await_status(&copy, "", 1, "state=copied_register");
    // This standby dials the leader, but publishes a port on which nobody answers.
    let standby = shell.replica(&format!("--lifetime 20s --listen 127.0.0.1:0 --address {silent} --keep -- sleep 600"));
    await_status(&shell, "", 1, "state=standby_silent standbys/0/answers=false");
    drop(standby);
    // A replica opens this file before it writes, and a directory in its place makes that fail.
    let lock = shell.0.join("job.lock");
    until(|| fs::remove_file(&lock).and_then(|()| fs::create_dir(&lock)).is_ok());
    await_status(&shell, "", 1, "state=leader_cannot_write");
    drop(leader);
    await_status(&shell, "", 1, "state=leader_silent leader/answers=false");

    let shell = Shell::new("waiting");
    let _waiting = shell.replica("--lifetime 1h --keep -- sleep 600");
    await_status(&shell, "", 1, "state=unknown_leader");
    shell.expect("streamraft run --name other -- true", 0);
    await_status(&shell, "--register ./other", 3, "state=register_error");
    await_status(&shell, &format!("--register postgres://user@{silent}/db --wait 200ms"), 3, "state=register_silent");
}

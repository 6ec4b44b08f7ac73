//! `streamraft run`, and the settings of all commands.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::Write;
use std::process::Stdio;

use streamraft::ReplicaConfig;
use support::postgres::Server;

use super::{Shell, address, until};

#[test]
fn the_help_has_examples_exit_codes_and_every_setting_of_a_replica() {
    let shell = Shell::with_file();
    shell.expect("$S --version", 0, streamraft::__cli::VERSION);
    for command in ["", "run", "status", "check", "init"] {
        let help = shell.expect(&format!("$S {command} --help"), 0, "Example");
        assert!(help.contains("xit codes:"), "{help}");
    }
    let asked = RefCell::new(Vec::new());
    let config = ReplicaConfig::from_variables("X", |name| {
        asked
            .borrow_mut()
            .extend(name.strip_prefix("X_").map(str::to_lowercase));
        matches!(name, "X_PEERS" | "X_DATA_DIR").then(|| "a:1".to_owned())
    });
    assert!(config.is_ok());
    let (_, help) = shell.run("$S run --help");
    // The command has no replicated state.
    let of_state = ["recover_from", "accept_mismatch"];
    for field in asked
        .take()
        .iter()
        .filter(|it| !of_state.contains(&it.as_str()))
    {
        let option = format!("--{}", field.replace('_', "-")).replace("--cluster", "--name");
        assert!(
            help.contains(&option),
            "src/bin/streamraft/options.rs lacks {option}"
        );
    }
}

#[test]
fn a_doubtful_setting_is_refused_before_anything_runs() {
    let shell = Shell::with_file();
    for (line, code, text) in [
        ("$S run sh -c true", 2, "would share one leader"),
        (
            "$S run /usr/bin/python3.12 a.py",
            2,
            "--name or STREAMRAFT_NAME",
        ),
        (
            "STREAMRAFT_CLUSTER= $S run true",
            2,
            "STREAMRAFT_CLUSTER: it is empty",
        ),
        ("$S run --name ' ' true", 2, "--name: it is empty"),
        (
            "STREAMRAFT_NAME=a STREAMRAFT_CLUSTER=b $S run true",
            2,
            "remove one",
        ),
        (
            "STREAMRAFT_CORN=@daily $S run true",
            2,
            "did you mean STREAMRAFT_CRON?",
        ),
        (
            "STREAMRAFT_DRAINTIMOUT=1s $S run true",
            2,
            "STREAMRAFT_DRAIN_TIMEOUT?",
        ),
        ("STREAMRAFT_CRON= $S run true", 2, "five fields"),
        ("STREAMRAFT_REGISTER= $S run true", 2, "postgres://"),
        (
            "$S run --grace 5 true",
            2,
            "--grace: 5: a duration needs a unit",
        ),
        ("$S run --lifetime 1s true", 2, "--lifetime: 1s"),
        ("$S run --timeout 0s true", 2, "above 0"),
        ("$S run --signal STOP true", 2, "choose one of"),
        ("$S run --zone UTC true", 2, "needs --cron"),
        ("$S run --name a --keep true -- ./j.sh", 2, "--keep=true"),
        (
            "$S run --name a --allow-leftovers false ./j.sh",
            2,
            "--allow-leftovers=false",
        ),
        ("$S run --name a echo -- ./j.sh", 2, "before `--`"),
        (
            "$S run --name a echo --cron @daily",
            2,
            "OPTIONS -- PROGRAM",
        ),
        ("$S run --name a echo x --grace=1s", 2, "OPTIONS -- PROGRAM"),
        ("$S run -- echo db1", 2, "would share one leader"),
        (
            "STREAMRAFT_SCHEDULE=@daily $S run true",
            2,
            "STREAMRAFT_CRON?",
        ),
        ("STREAMRAFT_TIMEZONE=UTC $S run true", 2, "STREAMRAFT_ZONE?"),
        ("STREAMRAFT_RETRIES=1 $S run true", 2, "no such setting"),
        (
            "STREAMRAFT_SERVICE_HOST=a STREAMRAFT_PORT_80_TCP=b $S run ./missing",
            127,
            "is ignored",
        ),
        ("$S run --keep --cron @daily true", 2, "choose one"),
        ("$S run --cron '0 0 30 2 *' true", 2, "no future date"),
        (
            "$S run --cron @daily --zone Berlin true",
            2,
            "Europe/Berlin",
        ),
        ("$S run --keep ./missing", 127, "no such program"),
        ("$S run --cron @daily /dev/null", 126, "chmod"),
    ] {
        shell.expect(line, code, text);
    }
    assert_eq!(shell.folder.read_dir().unwrap().count(), 0);
}

#[test]
fn an_option_wins_over_its_variable_and_both_are_tidied() {
    let shell = Shell::with_file();
    let variables = "STREAMRAFT_NAME=a STREAMRAFT_GRACE='\"1M\" ' STREAMRAFT_KEEP=yes";
    let line = format!("{variables} $S run --name \"'b'\" --keep=no -- sh -c 'exit 7'");
    shell.expect(&line, 7, "the grace period is 60s");
    shell.expect("$S status --name b", 1, "with exit code 7");
    let line = "$S run --name b -- printf '<%s>' --name 'c  $d' --help 2> /dev/null";
    assert_eq!(shell.expect(line, 0, ""), "<--name><c  $d><--help>");
}

#[test]
fn only_a_default_name_may_have_any_character() {
    let shell = Shell::with_file();
    // The working directory is the register, in which the program would pass for a value.
    shell.run(
        "mkdir bin; cd bin; printf '#!/bin/sh\\nexit 7' > '_job (1).sh'; chmod +x '_job (1).sh'",
    );
    let run = |name: &str| format!("$S run --new-cluster always {name} -- 'bin/_job (1).sh'");
    for name in ["'_job (1).sh'", "'job-$STAGE'", "job-$UNSET"] {
        let line = run(&format!("--name {name}"));
        shell.expect(&line, 2, "--name: the value contains");
    }
    shell.expect("$S check -- 'bin/_job (1).sh'", 0, "");
    shell.expect(&run(""), 7, "");
    // The service exists now, so it keeps its name.
    shell.expect(&run("--name '_job (1).sh'"), 7, "");
}

#[test]
fn work_that_was_cut_off_is_no_success() {
    let shell = Shell::with_file();
    let run = |options: &str| format!("$S run --name job --grace 100ms {options}");
    shell.expect(&run("sh -c 'sleep 600 &'"), 124, "may be incomplete");
    let allowed = run("--allow-leftovers sh -c 'sleep 600 &'");
    shell.expect(&allowed, 0, "may be incomplete");
    let script = "trap 'echo cleaned; exit' TERM; sleep 600 & wait";
    let slow = format!("$S run --name job --timeout 2s sh -c \"{script}\"");
    shell.expect(&slow, 124, "cleaned");
}

#[test]
fn a_scheduled_program_that_exited_0_is_retried_for_its_leftovers_only_on_request() {
    for (options, script, sequel) in [
        ("", "sleep 600 &", "giving up after 1 attempt"),
        ("--max-attempts 2", "sleep 600 &", "retrying in"),
        ("", "exit 124", "retrying in"),
    ] {
        let shell = Shell::initialized();
        let limits = "--grace 100ms --backoff 100ms --cron '@every 2s'";
        let _replica = shell.start("a", &format!("{limits} {options} -- sh -c '{script}'"));
        until(|| shell.read("a.log").contains(sequel));
        assert_eq!(
            shell.read("a.log").contains("retrying"),
            sequel.contains("retrying")
        );
        shell.await_status("leading", |it| it["last_result"]["exit_code"] == 124);
    }
}

#[test]
fn a_time_zone_that_cron_would_use_causes_a_warning() {
    let shell = Shell::with_file();
    // At any date, one of the first two zones has the offset of UTC.
    for (variable, options, warns) in [
        ("TZ=Europe/London", "", true),
        ("TZ=Atlantic/Azores", "", true),
        ("TZ=Africa/Abidjan", "", false),
        ("TZ=Europe/London", "--zone UTC", false),
        ("CRON_TZ=Europe/Berlin", "", true),
        ("CRON_TZ=Europe/Berlin", "--zone Asia/Tokyo", true),
        ("CRON_TZ=\\'Europe/Berlin\\'", "--zone Europe/Berlin", false),
    ] {
        let line = format!("TZ=UTC {variable} $S check --cron @daily {options}");
        let output = shell.expect(&line, 0, "");
        assert_eq!(
            output.contains("warning time zone"),
            warns,
            "{line}: {output}"
        );
    }
    let line = "CRON_TZ=Europe/Berlin exec $S run --cron @daily true 2> log";
    let _replica = shell.harness.start(&mut shell.command(line));
    until(|| {
        shell
            .read("log")
            .contains("CRON_TZ=\"Europe/Berlin\" is ignored")
    });
}

#[test]
fn a_program_that_this_user_may_not_execute_is_refused_at_startup() {
    let shell = Shell::with_file();
    // Root without this capability is bound by the mode, too.
    let user = match support::postgres::is_root() {
        true => "setpriv --bounding-set -dac_override,-dac_read_search",
        false => "",
    };
    let setup = r"cp /bin/true other; chmod 011 other; printf '#!./other\n' > script; chmod +x script; mkdir -m 0 closed";
    shell.expect(setup, 0, "");
    for (program, cause) in [
        ("./other", "may not execute it"),
        ("./script", "may not execute the interpreter"),
        ("closed/job", "may not enter its directory"),
    ] {
        let line = format!("timeout 20 {user} $S run --cron @daily {program}");
        shell.expect(&line, 126, cause);
    }
    shell.run("rmdir closed");
}

#[test]
fn input_is_refused_even_if_it_comes_late() {
    let shell = Shell::with_file();
    shell.expect("echo data > in; $S run true < in", 2, "< /dev/null");
    let late = "until [ -e began ]; do sleep 0.1; done; echo data";
    let line = format!("({late}) | $S run --name job sh -c ': > began; sleep 600'");
    shell.expect(&line, 2, "will never see this data");
}

#[test]
fn a_pipe_gets_a_warning_and_does_not_stop_a_service() {
    let shell = Shell::with_file();
    let log = shell.expect("true | RUST_LOG=warn $S run true", 0, "is a pipe");
    assert!(!log.contains("will never see this data"), "{log}");
    let line = "exec $S run --name job --cron '@every 1s' -- sh -c 'echo >> runs' 2> log";
    let mut replica = shell
        .harness
        .start(shell.command(line).stdin(Stdio::piped()));
    until(|| !shell.read("runs").is_empty());
    writeln!(replica.stdin.as_mut().unwrap()).unwrap();
    until(|| shell.read("log").contains("will never see this data"));
    let runs = shell.read("runs").len();
    until(|| shell.read("runs").len() > runs + 1);
}

#[test]
fn the_program_inherits_the_register_but_not_the_settings_of_its_job() {
    let shell = Shell::with_file();
    let line = "STREAMRAFT_NAME=job STREAMRAFT_CRON='@every 1s' STREAMRAFT_AT_MOST_ONCE=1 \
        exec $S run -- sh -c '$S run -- true && echo done > nested' 2> log";
    let _replica = shell.harness.start(&mut shell.command(line));
    until(|| !shell.read("nested").is_empty());
    shell.expect("$S status --name true", 1, "with exit code 0");
}

#[test]
fn a_timeout_is_logged_despite_a_filter_for_the_program() {
    let shell = Shell::with_file();
    let line = "RUST_LOG=myapp=debug exec $S run --name job --cron '@every 1s' --timeout 100ms -- sleep 600 2> log";
    let _replica = shell.harness.start(&mut shell.command(line));
    // Once when the program is stopped, and once as the reason for the failure.
    until(|| shell.read("log").matches("has timed out").count() >= 4);
    assert!(!shell.read("log").contains("status 124"));
}

#[test]
fn a_completed_job_logs_no_advice_that_does_not_apply() {
    let log = Shell::with_file().expect("$S run true", 0, "has stopped");
    for advice in ["another signal", "`run`", "standard input"] {
        assert!(!log.contains(advice), "{log}");
    }
}

#[test]
fn a_script_that_cannot_start_is_refused_at_startup() {
    let shell = Shell::with_file();
    for (first, cause) in [(r"/bin/sh\r", "CRLF"), ("/missing -e", "does not exist")] {
        let line =
            format!(r"printf '#!{first}\n' > j; chmod +x j; timeout 60 $S run --cron @daily ./j");
        shell.expect(&line, 126, cause);
    }
}

#[test]
fn the_next_three_times_are_shown_in_the_zone_of_the_line() {
    let shell = Shell::with_file();
    let line = "--cron 'CRON_TZ=Asia/Tokyo 30 2 * * Monday'";
    let _replica = shell.start("a", &format!("{line} true"));
    until(|| shell.read("a.log").matches(" 02:30:00 JST").count() == 3);
    shell.expect(&format!("$S check {line}"), 0, "the next times are Mon ");
}

#[test]
fn a_failing_job_gets_three_attempts_by_default() {
    let shell = Shell::with_file();
    let _replica = shell.start(
        "a",
        "--backoff 100ms --cron '@every 6s' sh -c 'echo $STREAMRAFT_TIME >> runs; false'",
    );
    let attempts = || {
        let runs = shell.read("runs");
        let lines: Vec<&str> = runs.lines().collect();
        Vec::from_iter(lines.chunk_by(|a, b| a == b).map(<[_]>::len))
    };
    // On an overloaded host, the next time may come before the third attempt.
    until(|| attempts().iter().rev().skip(1).any(|it| *it >= 3));
    assert_eq!(attempts().iter().max(), Some(&3));
    let status = shell.await_status("leading", |it| it["schedules"][0]["next_due"].is_string());
    assert!(status["schedules"][0]["last_success"].is_null());
}

#[test]
fn each_time_runs_once_through_a_killed_leader_and_a_rolling_restart() {
    let server = Server::require("");
    let shell = Shell::new(&address(&server, "test"));
    shell.expect("$S init --name job --confirm-stopped", 0, "");
    // The long promise keeps an overloaded host from causing failovers of its own.
    let arguments = "--promise 2s --cron '@every 4s' --zone Asia/Tokyo \
        sh -c 'echo $STREAMRAFT_TIME >> began; sleep 0.5; echo $STREAMRAFT_TIME >> ended'";
    let mut replicas = ["0", "1", "2"].map(|id| shell.start(id, arguments));
    let leader = || {
        let status = shell.await_status("leading", |it| it["standbys"][1].is_object());
        let id = status["leader"]["id"].as_str().unwrap();
        id[..1].parse::<usize>().unwrap()
    };
    let await_more = |file| {
        let before = shell.read(file);
        until(|| shell.read(file) != before);
    };
    // A run that is killed, or whose success is not recorded yet, would rightly be repeated.
    let killed = leader();
    await_more("ended");
    // On a slow host, further runs begin while this waits. Only the latest one matters.
    shell.await_status("leading", |it| {
        let began = shell.read("began");
        let last = began.lines().last().unwrap().parse::<jiff::Timestamp>();
        it["schedules"][0]["watermark"] == last.unwrap().to_string()
    });
    replicas[killed].kill().unwrap();
    replicas[killed] = shell.start(&killed.to_string(), arguments);

    for _ in 0..3 {
        let stopped = leader();
        await_more("began");
        replicas[stopped].signal("TERM");
        assert!(replicas[stopped].wait().success());
        replicas[stopped] = shell.start(&stopped.to_string(), arguments);
    }
    await_more("ended");
    let (ended, began) = (shell.read("ended"), shell.read("began"));
    assert!(began.starts_with(&ended), "{began}\n{ended}");
    let times = BTreeSet::from_iter(began.lines());
    assert_eq!(times.len(), began.lines().count(), "{began}");
    assert!(times.iter().all(|it| it.ends_with("+09:00")), "{began}");
}

#[test]
fn a_program_can_be_stopped_gracefully_before_an_outage_ends_the_lease() {
    let server = Server::require("");
    let shell = Shell::new(&address(&server, "test"));
    shell.expect("$S init --name job --confirm-stopped", 0, "");
    // With this grace period, the notice comes as soon as a write has failed.
    let arguments = "--keep --lifetime 15s --grace 30s --stop-before-expiry \
        sh -c 'trap \"echo stopped >> events; exit\" TERM; echo began >> events; while sleep 0.1; do :; done'";
    let _replica = shell.start("0", arguments);
    until(|| shell.read("events") == "began\n");
    server.crash_while(|| until(|| shell.read("events") == "began\nstopped\n"));
    until(|| shell.read("events") == "began\nstopped\nbegan\n");
}

#[test]
fn a_bare_port_works_on_a_kernel_without_ipv6() {
    const NO_IPV6: &str =
        "#include <errno.h>\n#include <sys/socket.h>\n#include <sys/syscall.h>\n#include <unistd.h>
        int socket(int family, int type, int protocol) {
            if (family != AF_INET6) return syscall(SYS_socket, family, type, protocol);
            errno = EAFNOSUPPORT;
            return -1;
        }";
    let shell = Shell::with_file();
    std::fs::write(shell.folder.join("no_ipv6.c"), NO_IPV6).unwrap();
    shell.expect("cc -shared -fPIC -o no_ipv6.so no_ipv6.c", 0, "");
    let run = "LD_PRELOAD=$PWD/no_ipv6.so $S run --name job --listen";
    shell.expect(&format!("{run} [::1]:0 true"), 2, "not supported");
    shell.expect(&format!("{run} 0 true"), 0, "");
}

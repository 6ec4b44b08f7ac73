//! `streamraft check` and `streamraft init`, and that only `init` changes a register.

use std::time::Duration;

use streamraft::Register;
use streamraft::register::open;
use support::postgres::Server;
use support::reserved_port::ReservedPort;

use super::{Shell, address, sql, until};
use crate::objects::stand_ins;
use crate::servers::{self, Kind};

const CHECK: &str = "$S check --name job";
const INIT: &str = "$S init --name job --confirm-stopped";

/// Takes a service from no value to a record. `stored` returns all that the store holds.
fn only_init_and_run_write(shell: &Shell, stored: impl Fn() -> String) {
    let look = |state: &str| {
        let before = stored();
        shell.expect(CHECK, 0, "conditional writes: tested");
        shell.expect("$S status --name job", 1, state);
        shell.expect("$S init --name job", 2, "--confirm-stopped");
        assert_eq!(stored(), before);
    };
    look("no_value");
    shell.expect(INIT, 0, "now has an empty value");
    shell.expect(INIT, 0, "already has an empty value");
    look("free");
    // Without the empty value, this would wait for an hour.
    shell.expect("timeout 100 $S run --name job --lifetime 1h true", 0, "");
    look("with exit code 0");
    let before = stored();
    shell.expect(INIT, 1, "left unchanged");
    assert_eq!(stored(), before);
}

#[test]
fn a_file_is_checked_and_created() {
    let shell = Shell::with_file();
    only_init_and_run_write(&shell, || shell.run("ls -A; cat job").1);
    shell.expect("$S check --register ./missing/job", 1, "missing");
}

#[test]
fn a_name_cannot_lead_out_of_the_directory() {
    let shell = Shell::with_file();
    shell.run("mkdir inner");
    for name in ["../esc", "$PWD/esc", "a/../../esc", ".."] {
        for command in ["init --confirm-stopped", "check", "status", "run true"] {
            let line = format!("STREAMRAFT_NAME={name} $S --register file:$PWD/inner {command}");
            shell.expect(&line, 2, "choose a plain name");
        }
    }
    assert_eq!(shell.run("find . -mindepth 1").1, "./inner\n");
}

#[test]
fn an_ambiguous_cron_line_is_refused_with_a_form_that_works() {
    let shell = Shell::with_file();
    for (line, code, text) in [
        ("'0 0 */2 * 1'", 2, "+MON"),
        ("'0 0 1 * */2'", 2, "+MON"),
        ("'0 0 */2 * +Monday'", 0, "times are Mon "),
        ("'0 0 1-31/2 * MON'", 0, "times are "),
        ("'*/60 * * * *'", 0, "times are "),
        ("'0 30 2 ? * 2'", 2, "as names"),
        ("'0 30 2 ? * 6#3 *'", 2, "as names"),
        ("'0 30 2 ? * MON#2'", 0, "times are Mon "),
        ("'30 2 ? * 1'", 0, "times are Mon "),
        ("'0 12 * * ? *'", 2, "five fields"),
        ("'*/90 * * * *'", 2, "@every"),
        ("'0 0 */36 * * *'", 2, "@every"),
        ("@daily --zone localtime", 2, "Europe/Berlin"),
        ("'TZ=LocalTime @daily'", 2, "Europe/Berlin"),
    ] {
        shell.expect(&format!("$S check --cron {line}"), code, text);
    }
}

#[test]
fn postgres_is_checked_without_creating_a_table() {
    let server = Server::require("");
    only_init_and_run_write(&Shell::new(&address(&server, "test")), || {
        match &*sql(&server, "select to_regclass('streamraft_registers')") {
            "" => String::new(),
            _ => "table ".to_owned() + &sql(&server, "select xmin, * from streamraft_registers"),
        }
    });
}

#[test]
fn missing_rights_in_postgres_are_named_with_their_fix() {
    let server = Server::require("");
    let role = "create role jobs login; revoke create on schema public from public";
    sql(&server, role);
    let shell = Shell::new(&address(&server, "jobs"));
    shell.expect(CHECK, 1, "create table if not exists");
    Shell::new(&address(&server, "test")).expect(INIT, 0, "");
    sql(&server, "grant select on streamraft_registers to jobs");
    shell.expect("$S status --name job", 1, "free");
    shell.expect(CHECK, 1, "grant select, insert, update");
    sql(&server, "grant update on streamraft_registers to jobs");
    shell.expect(CHECK, 0, "could not recreate the value");
    Shell::new(&address(&server, "nobody")).expect(CHECK, 1, "FAILED  read");
}

#[test]
fn settings_that_run_refuses_fail_the_check() {
    let shell = Shell::with_file();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = format!("{CHECK} --listen {}", taken.local_addr().unwrap());
    for (line, code, text) in [
        ("STREAMRAFT_GRACE=5 $S check", 2, "STREAMRAFT_GRACE: 5"),
        ("STREAMRAFT_PROMISE=1h $S check", 2, "STREAMRAFT_PROMISE"),
        ("$S check --name job --tls-dir missing", 2, "--tls-dir"),
        ("$S check --keep --cron @daily -- true", 2, "choose one"),
        ("$S check -- sh -c true", 2, "would share one leader"),
        ("$S check -- ./missing", 1, "FAILED  program"),
        ("$S check --name job -- touch ran", 0, "ok      program"),
        ("$S check --zone UTC", 0, "`run` would refuse --zone"),
        (&listen, 0, "`run` would refuse --listen"),
    ] {
        shell.expect(line, code, text);
    }
    assert_eq!(shell.folder.read_dir().unwrap().count(), 0);
}

#[test]
fn data_that_is_no_register_is_never_quoted() {
    let shell = Shell::with_file();
    for content in [
        "hunter2",
        "postgres://u:hunter2@h/d",
        "/hunter2/x+y",
        r#"{"form":"hunter2"}"#,
    ] {
        std::fs::write(shell.folder.join("job"), content).unwrap();
        let mut lines = vec![
            "$S status --name job",
            CHECK,
            INIT,
            "$S run --name job --max-wait 300ms true",
        ];
        if !content.contains('@') {
            lines.push("STREAMRAFT_REGISTER= $S check --register-file job");
        }
        for line in lines {
            let (code, output) = shell.run(line);
            assert!(code != 0 && !output.contains("hunter2"), "{line}: {output}");
        }
    }
}

#[test]
fn a_second_host_that_is_an_asynchronous_standby_causes_a_warning() {
    let primary = Server::require("");
    sql(
        &primary,
        "create role jobs login; grant create on schema public to jobs",
    );
    let standby = primary.standby("-c cluster_name=second");
    let hosts = format!("{},{}", primary.folder.display(), standby.folder.display());
    let ports = format!("{},{}", primary.port(), standby.port());
    // Only the first user may see the state of a standby.
    let shells = ["test", "jobs"].map(|user| {
        Shell::new(&format!(
            "host={hosts} port={ports} user={user} dbname=postgres"
        ))
    });
    for (names, text) in [
        ("", "warning standbys: the address names several hosts, but"),
        ("other", "these standbys are asynchronous: \"second\""),
        ("any 1 (other, \"Second\")", "ok      standbys"),
    ] {
        sql(
            &primary,
            &format!("alter system set synchronous_standby_names = '{names}'"),
        );
        sql(&primary, "select pg_reload_conf()");
        for shell in &shells {
            until(|| matches!(shell.run(CHECK), (0, output) if output.contains(text)));
        }
    }
    let output = Shell::new(&address(&primary, "test")).expect(CHECK, 0, "");
    assert!(!output.contains("standbys"), "{output}");
}

#[test]
fn a_second_row_in_postgres_is_reported() {
    let server = Server::require("");
    for role in ["a", "b"] {
        let setup = format!(
            "create user {role}; create schema authorization {role}; set role {role};
            create table streamraft_registers (name text primary key, version text not null, value bytea not null);
            insert into streamraft_registers values ('job', 'new', '')"
        );
        sql(&server, &setup);
    }
    let [a, b, admin] = ["a", "b", "test"].map(|user| Shell::new(&address(&server, user)));
    let both = "\"job\" in a.streamraft_registers and b.streamraft_registers";
    admin.expect("$S check", 0, both);
    admin.expect(CHECK, 1, "has a row in several tables");
    b.expect(CHECK, 0, "warning rows: this user cannot tell");
    b.expect("$S check", 1, "Add --name");

    // Without the right to read the other table, a lock or a comment still reveals the row.
    let apparent = "apparently a second one in a.streamraft_registers";
    let replica = a.start("a", "--keep sleep 600");
    a.await_status("leading", |_| true);
    b.expect(CHECK, 1, apparent);
    drop(replica);
    let list = r#"insert into b.streamraft_registers values ('mail', 'new', '');
        comment on column a.streamraft_registers.name is 'streamraft services: ["mail"]'"#;
    sql(&server, list);
    b.expect("$S check --name mail", 1, apparent);

    sql(&server, "delete from b.streamraft_registers");
    admin.expect(CHECK, 0, "ok      rows");
}

#[test]
fn few_free_connections_cause_a_warning() {
    let server = Server::require("-c max_connections=14");
    let shell = Shell::new(&address(&server, "test"));
    until(|| {
        shell
            .run(CHECK)
            .1
            .contains("ok      connections: 11 of 11 are free")
    });
    // The manual's formula: one job keeps a connection on each of up to four machines.
    shell.expect(INIT, 0, "");
    let _replicas = ["a", "b", "c", "d", "e"].map(|id| shell.start(id, "--keep sleep 600"));
    shell.await_status("leading", |it| it["standbys"][2].is_object());
    until(|| {
        shell
            .run(CHECK)
            .1
            .contains("warning connections: only 7 of 11")
    });
    sql(
        &server,
        "create role jobs login connection limit 3 in role test",
    );
    let limited = Shell::new(&address(&server, "jobs"));
    limited.expect(CHECK, 0, "raise the connection limit of the role");
}

fn check_a_server(kind: Kind) {
    let server = servers::Server::start(kind);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let register = open(&server.address("job"), "job").unwrap();
    let stored = || format!("{:?}", runtime.block_on(register.read()).unwrap());
    only_init_and_run_write(&Shell::new(&server.address("job")), stored);
    let bucket = server.folder.join("data/votes").read_dir();
    assert!(bucket.into_iter().flatten().count() <= 1);
}

#[test]
fn an_object_is_checked_and_created() {
    check_a_server(Kind::Minio);
}

#[test]
fn a_lease_is_checked_and_created() {
    check_a_server(Kind::Kubernetes);
}

#[test]
fn a_store_that_ignores_conditions_fails_the_check_and_keeps_its_value() {
    let server = servers::Server::start(Kind::S3rver);
    let shell = Shell::new(&server.address("job"));
    shell.expect(INIT, 0, "now has");
    shell.expect(CHECK, 1, "use a store with conditional writes");
    shell.expect("$S status --name job", 1, "free");
}

#[test]
fn a_store_with_one_write_per_second_passes_and_keeps_no_temporary_object() {
    for (store, address) in stand_ins() {
        store.throttle(Duration::from_secs(1));
        let output = Shell::new(&address).expect(CHECK, 0, "conditional writes: tested");
        assert!(store.paths().is_empty(), "{output}");
    }
}

#[test]
fn a_slow_store_passes_with_the_promise_that_suits_it() {
    let [(store, address), _] = stand_ins();
    store.slow_down(Duration::from_millis(150));
    let shell = Shell::new(&address);
    let output = shell.expect(CHECK, 0, "warning latency: a write took ");
    // On a loaded machine, the write takes longer, and the promise is longer than 1 s.
    let (_, promise) = output.split_once("set the promise to ").expect(&output);
    assert!(!promise.starts_with("500ms"), "{output}");
    let line = format!("STREAMRAFT_PROMISE=15s {CHECK}");
    shell.expect(&line, 0, "ok      latency: a write took ");
}

#[test]
fn a_variable_of_libpq_counts_if_it_demands_tls() {
    let port = ReservedPort::new().unwrap();
    let server = Server::require(&format!("-h 127.0.0.1 -p {}", port.address().port()));
    let url = format!("postgres://test@{}/postgres", port.address());
    let (plain, socket) = (format!("{url}?sslmode=disable"), address(&server, "test"));
    let verified = format!("{url}?sslmode=verify-full");
    let waived = format!("{verified}&require_auth=&sslcrl=");
    let waived_by_keyword = format!("{socket} require_auth=''");
    let socket_with_tls = format!("{socket} sslmode=require");
    let unbound = format!("{url}?channel_binding=prefer");
    let both = socket.replace(" port=", ",127.0.0.1 port=");
    for (address, variable, code, text) in [
        (
            &url,
            "PGSSLMODE=require",
            1,
            "The environment adds PGSSLMODE=require",
        ),
        (
            &url,
            "PGCHANNELBINDING=require",
            1,
            "adds PGCHANNELBINDING=require",
        ),
        (
            &url,
            "PGSSLMODE=requier",
            2,
            "PGSSLMODE: \"requier\" is unknown",
        ),
        (&url, "PGSSLMODE=verify-ca PGSSLCRL=list", 2, "PGSSLCRL: "),
        (
            &url,
            "PGSSLROOTCERT=ca.pem",
            0,
            "ignored: add sslrootcert=ca.pem",
        ),
        (&url, "PGHOST=/missing PGDATABASE=missing", 0, ""),
        (&url, "PGREQUIRESSL=1", 1, "adds PGREQUIRESSL=1"),
        (&url, "PGREQUIRESSL=0", 0, ""),
        (&url, "PGSSLMODE=prefer PGREQUIRESSL=1", 0, ""),
        (&url, "PGSSLMODE=Off PGGSSENCMODE=disable", 0, ""),
        (&url, "PGSSLROOTCERT=system", 1, "adds PGSSLROOTCERT=system"),
        (&url, "PGREQUIREAUTH=md5", 2, "PGREQUIREAUTH: "),
        (&verified, "PGREQUIREAUTH=md5", 2, "`require_auth=!gss`"),
        (
            &waived,
            "PGREQUIREAUTH=md5 PGSSLCRL=list",
            1,
            "does not support TLS",
        ),
        (&url, "PGCHANNELBINDING=disable", 0, ""),
        (&unbound, "PGCHANNELBINDING=require", 0, ""),
        (&plain, "PGSSLMODE=require", 0, ""),
        (&socket, "PGSSLMODE=require", 0, ""),
        (&both, "PGSSLMODE=require", 0, ""),
        (&socket_with_tls, "", 0, ""),
        (&waived_by_keyword, "PGREQUIREAUTH=md5", 0, ""),
        (&url, "PGREQUIREAUTH='!gss,!sspi'", 0, ""),
        (&url, "PGREQUIREAUTH='!gss,!md5'", 2, "PGREQUIREAUTH: "),
        (&url, "PGSSLCERTMODE=allow", 0, ""),
        (&url, "PGSSLCERTMODE=required", 2, "PGSSLCERTMODE: "),
        (
            &url,
            "PGSSLCERTMODE=require",
            1,
            "adds PGSSLCERTMODE=require",
        ),
        (
            &socket,
            "PGSSLCERTMODE=require",
            1,
            "without a client certificate",
        ),
    ] {
        Shell::new(address).expect(&format!("{variable} {CHECK}"), code, text);
    }
}

#[test]
fn no_command_creates_a_service_with_a_doubtful_name() {
    let shell = Shell::with_file();
    for command in [
        "init --confirm-stopped",
        "check",
        "run --new-cluster always true",
    ] {
        let line = format!("STREAMRAFT_NAME='job # nightly' $S {command}");
        shell.expect(&line, 2, "STREAMRAFT_NAME: the value contains a comment");
    }
    assert_eq!(shell.folder.read_dir().unwrap().count(), 0);
}

#[test]
fn both_remedies_end_a_first_wait_that_has_begun() {
    // Without a remedy, this would wait for an hour.
    let run = "timeout 100 $S run --name job --lifetime 1h";
    for remedy in [
        format!("{INIT} && {run} true"),
        format!("{run} --new-cluster $(date -u +%F) true"),
    ] {
        let shell = Shell::with_file();
        let waiting = shell.start("a", "--lifetime 1h true");
        shell.await_status("unknown_leader", |_| true);
        drop(waiting);
        shell.expect(&remedy, 0, "");
    }
}

#[test]
fn a_misplaced_secret_is_never_quoted() {
    let shell = Shell::with_file();
    for (arguments, code) in [
        ("check postgres://u:hunter2@127.0.0.1/db", 1),
        ("status postgres://u:hunter2@127.0.0.1/db", 2),
        ("postgres://u:hunter2@127.0.0.1/db", 2),
        ("run postgres://u:hunter2@127.0.0.1", 127),
        ("run postgres://u:hunter2@127.0.0.1/db true", 2),
        ("run postgres://u:hunter2@127.0.0.1/db -- true", 2),
        ("run true --register=postgres://u:hunter2@127.0.0.1/db", 2),
        ("run --name s -- PGPASSWORD=hunter2 pg_dump", 127),
        ("run -- 'mysqldump -phunter2'", 127),
        ("run --cron '30 2 * * * mysqldump -phunter2' true", 2),
        ("run --cron '@every 5m mysqldump -phunter2' true", 2),
        ("check --cron 'PGPASSWORD=hunter2 @daily'", 2),
    ] {
        let output = shell.expect(&format!("$S {arguments}"), code, "...");
        assert!(!output.to_lowercase().contains("hunter2"), "{output}");
    }
}

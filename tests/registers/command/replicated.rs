//! `status`, `backup` and `transfer` for a replicated state whose nodes are processes.

mod members;
mod service;

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde_json::Value;
use streamraft::replicated::RemoteClient;
use support::until;
use tokio::runtime::Runtime;

use self::service::{CLIENT_SECRET, IDS, Notes, PEERS_SECRET, Service, leader, member, others};

/// Sets its flag even if the test panics, so that the writer ends.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Runs `task` while a client writes. It gets a function that returns how many notes the last acknowledged write has left. Also
/// returns the number of acknowledged writes.
fn under_load<T>(
    client: &RemoteClient<Notes>,
    task: impl FnOnce(&dyn Fn() -> usize) -> T,
) -> (T, usize) {
    let (is_done, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let mut writes = 0;
    let output = std::thread::scope(|scope| {
        scope.spawn(|| {
            Runtime::new().unwrap().block_on(async {
                while !is_done.load(SeqCst) {
                    // The first notes make the state larger than one chunk of a backup.
                    let len = if count.load(SeqCst) < 10 { 100_000 } else { 1 };
                    count.store(client.write("x".repeat(len)).await.unwrap(), SeqCst);
                    writes += 1;
                }
            });
        });
        let _done = SetOnDrop(&is_done);
        until(|| count.load(SeqCst) > 10);
        task(&|| count.load(SeqCst))
    });
    (output, writes)
}

fn count_notes(service: &Service) -> usize {
    let (runtime, client) = (Runtime::new().unwrap(), service.client());
    runtime.block_on(client.read(())).unwrap()
}

fn find_lagging_node(service: &Service, slow: &str) {
    service.set_file(slow, "stuck", true);
    let client = service.client();
    let client = client.with_timeout(std::time::Duration::from_secs(5));
    // The stuck node does not answer a write, but the cluster commits it.
    let _ = Runtime::new()
        .unwrap()
        .block_on(client.write(String::new()));
    let status = service.await_status("not_ready", |it| {
        let reason = member(it, slow)["reason"].as_str();
        reason.is_some_and(|it| it.contains("not applying commands"))
            && others(slow).iter().all(|id| member(it, id)["lag"] == 0)
    });
    let lagging = member(&status, slow);
    assert!(lagging["lag"].as_u64() > Some(0), "{status:#}");
    assert_eq!(lagging["ready"], false);
    let line = service.in_pod("$S status");
    service.eventually(&line, 1, &format!("\n{slow}: this node's state machine"));
    service.set_file(slow, "stuck", false);
    service.await_status("leading", |it| member(it, slow)["lag"] == 0);
}

#[test]
fn a_backup_that_is_streamed_through_gzip_under_load_restores() {
    let (mut service, _) = Service::founded();
    let ((before, after), _) = under_load(&service.client(), |count| {
        let before = count();
        let line = "{ $S backup - --wait 120s 2>summary; echo $? >code; } | gzip >bank.gz";
        assert_eq!(service.shell.expect(&service.in_pod(line), 0, ""), "");
        let then = count();
        until(|| count() > then + 1);
        (before, then + 1)
    });
    let shell = &service.shell;
    assert!(shell.read("code") == "0\n" && shell.read("summary").contains("checksum  correct"));
    let inspect = "gunzip <bank.gz | tee bank | $S backup --inspect -";
    shell.expect(inspect, 0, "stale     no\nrules     1\n");
    shell.expect(
        "head -c 500000 bank | $S backup --inspect -",
        1,
        "truncated",
    );
    assert!(!shell.folder.join("-").exists());
    for id in IDS {
        service.lose_disk(id);
    }
    for id in IDS {
        service.start(id, &[("RESTORE", "bank")]);
    }
    service.await_status("leading", |_| true);
    assert!((before..=after).contains(&count_notes(&service)));
}

#[cfg(target_os = "linux")]
#[test]
fn only_complete_output_is_a_success_and_a_signal_leaves_no_part() {
    let (service, _) = Service::founded();
    under_load(&service.client(), |_| ());
    let expect = |line: &str, code, text| service.shell.expect(&service.in_pod(line), code, text);
    service.eventually(
        &service.in_pod("$S status --json >/dev/full"),
        125,
        "cannot write to standard output",
    );
    expect("$S backup - --wait 120s >/dev/full", 1, "No space left");
    expect(
        "$S backup /dev/stdout --wait 120s 2>/dev/null | $S backup --inspect /dev/stdin",
        0,
        "correct",
    );
    expect(
        "mkfifo pipe; cat pipe >copy & $S backup pipe --wait 120s && wait && test -p pipe",
        0,
        "correct",
    );
    expect("$S backup --inspect copy", 0, "correct");
    // On a fast machine, the backup can finish before the signal arrives.
    let interrupt = "mkdir out; $S backup out/bank --wait 120s & p=$!; until ls out | grep -q .; do :; done; kill -TERM $p; wait $p";
    let (code, output) = service.shell.run(&service.in_pod(interrupt));
    let files = Vec::from_iter(
        fs::read_dir(service.shell.folder.join("out"))
            .unwrap()
            .flatten(),
    );
    assert!(files.iter().all(|it| it.file_name() == "bank"), "{files:?}");
    assert!(
        code == 0 || code == 1 && output.contains("interrupted"),
        "{code}: {output}"
    );
}

fn back_up_and_restore(service: &mut Service) {
    let ((before, output, after), _) = under_load(&service.client(), |count| {
        let before = count();
        let line = service.in_pod("$S backup nightly --json --wait 120s 2>backup.log");
        let output = service.shell.expect(&line, 0, "");
        let then = count();
        until(|| count() > then + 1);
        (before, output, then + 1)
    });
    let info: Value = serde_json::from_str(&output).unwrap();
    let size = fs::metadata(service.shell.folder.join("nightly")).unwrap();
    assert!(info["size"] == size.len() && size.len() > 800_000, "{info}");
    let shown = service
        .shell
        .expect("$S backup --inspect nightly", 0, "service   bank\n");
    for (label, key) in [("date", "time"), ("index", "index"), ("size", "size")] {
        let row = format!("{label:<10}{}", info[key].to_string().trim_matches('"'));
        assert!(shown.contains(&row), "{row}: {shown}");
    }
    let cut = "head -c 500000 nightly > cut; $S backup --inspect cut";
    service.shell.expect(cut, 1, "truncated");
    let line = service.in_pod("echo text > letter; $S backup --wait 120s letter");
    service.shell.expect(&line, 1, "letter");
    assert_eq!(service.shell.read("letter"), "text\n");

    for id in IDS {
        service.lose_disk(id);
    }
    service.await_status("unreachable", |it| it["members"] == serde_json::json!([]));
    for id in IDS {
        service.start(id, &[("RESTORE", "nightly")]);
    }
    service.await_status("leading", |_| true);
    assert!((before..=after).contains(&count_notes(service)));
}

/// Returns the new leader.
fn move_leader(service: &Service) -> &'static str {
    // A loaded machine can cause an election at any time, which ends the transfer.
    until(|| {
        let old = leader(&service.await_status("leading", |_| true));
        let [new, _] = others(old);
        let drains = || {
            (service.shell.read(&format!("{old}.log")))
                .matches("is draining")
                .count()
        };
        let before = drains();
        service.set_file(old, "busy", true);
        let line = service.in_pod(&format!("exec $S transfer {new} --wait 120s"));
        let mut transfer = service
            .shell
            .harness
            .start(&mut service.shell.command(&line));
        until(|| drains() > before || transfer.is_closed());
        count_notes(service);
        let has_waited = !transfer.is_closed();
        service.set_file(old, "busy", false);
        let (exit, output) = transfer.finish();
        match (has_waited, exit.success(), output) {
            (true, true, output) if output == format!("{new} leads\n") => Ok(()),
            found => Err(format!("{found:?}")),
        }
        .map(|()| new)
    })
}

fn recover(service: &mut Service, survivor: &'static str) {
    let (count, lost) = (count_notes(service), others(survivor));
    service.await_status("leading", |it| member(it, survivor)["lag"] == 0);
    for id in lost {
        service.lose_disk(id);
    }
    let status = service.await_status("no_majority", |_| true);
    assert_eq!(member(&status, lost[0])["role"], "voter");
    let line = service.in_pod("$S backup outage --wait 100ms");
    service.eventually(&line, 1, "no leader");
    let line = service.in_pod("$S backup outage --stale");
    service.eventually(&line, 0, "lacks all writes after");

    for id in lost {
        service.start(id, &[]);
    }
    let is_joining = |status: &Value, id| member(status, id)["role"] == "joining";
    service.await_status("no_majority", |it| lost.iter().all(|id| is_joining(it, id)));
    let table = service.eventually(&service.in_pod("$S status"), 1, "recover from");
    let value = table.lines().find_map(|it| it.strip_prefix("recover from"));
    service.kill(survivor);
    service.start(survivor, &[("BANK_RECOVER_FROM", value.unwrap().trim())]);
    service.await_status("leading", |_| true);
    assert_eq!(count_notes(service), count);
}

#[test]
fn an_operator_finds_a_lagging_node_backs_up_restores_moves_the_leader_and_recovers() {
    let (mut service, first) = Service::founded();
    find_lagging_node(&service, others(first)[0]);
    back_up_and_restore(&mut service);
    let second = move_leader(&service);
    recover(&mut service, second);
}

#[test]
fn a_frozen_node_is_named_and_hinders_neither_a_backup_nor_a_transfer() {
    let (service, first) = Service::founded();
    let [frozen, healthy] = others(first);
    service.signal(frozen, "STOP");
    let status = service.await_status("node_silent", |it| member(it, healthy)["ready"] == true);
    let reason = member(&status, frozen)["reason"].as_str().unwrap();
    assert!(reason.contains("no answer within 1.5s"), "{reason}");
    service.eventually(&service.in_pod("$S backup nightly"), 0, "checksum");
    let line = service.in_pod(&format!("$S transfer {frozen}"));
    service.eventually(&line, 1, "remains the leader");
    let line = service.in_pod("$S transfer nobody");
    service.eventually(&line, 1, "\"nobody\" is not a voter");
    let line = service.in_pod("$S transfer --json");
    service.eventually(&line, 0, &format!("\"id\": \"{healthy}\""));
}

#[test]
fn the_clients_secret_allows_only_the_status() {
    let (service, _) = Service::founded();
    let (peers, clients) = (service.peers(), service.client_addresses());
    let with_options = |command: &str, name: &str, secret: &str| {
        format!("$S {command} --name {name} --peers {peers} --peers-secret {secret}")
    };
    let status = format!("$S status --client-addresses {clients}");
    let line = format!("{status} --name bank --client-secret {CLIENT_SECRET}");
    service.eventually(&line, 0, "all nodes are ready");
    let line = service.in_pod(&format!("BANK_CLIENT_SECRET={CLIENT_SECRET} {status}"));
    service.eventually(&line, 0, "all nodes are ready");
    service.eventually(&with_options("status", "bank", PEERS_SECRET), 0, "leading");
    let line = with_options("status", "shop", PEERS_SECRET);
    service.eventually(&line, 3, "belongs to the service \"bank\"");
    for (command, code) in [
        ("status", 3),
        ("backup stolen", 1),
        ("transfer", 1),
        ("members remove a --wait 100ms", 1),
    ] {
        let line = with_options(command, "bank", CLIENT_SECRET);
        let output = service.eventually(&line, code, "does not accept the secret");
        assert!(!output.contains(CLIENT_SECRET), "{output}");
        let line = format!("BANK_PEERS={peers} $S {command}");
        service.eventually(&line, code, "check the secret");
    }
    assert!(!service.shell.folder.join("stolen").exists());
}

#[test]
fn a_single_node_needs_no_setting() {
    let service = Service::new();
    let line = |command: &str| format!("BANK_DATA_DIR=solo HOSTNAME=laptop $S {command}");
    let unstarted = line("status --prefix BANK");
    service.shell.expect(&unstarted, 3, "local.node/operator");
    let mut program = service.program("solo");
    program.env("BANK_NEW_CLUSTER", "always");
    let _node = service.shell.harness.start_as_is(&mut program);
    service.eventually(&line("status"), 0, "local   leader");
    service.eventually(&line("backup nightly"), 0, "checksum");
    service.eventually(&line("transfer"), 1, "has no successor");
    // Other local users can find the port, but cannot read the secret.
    let file = "solo/local.node/operator";
    service
        .shell
        .expect(&format!("ls -l {file}"), 0, "-rw-------");
    let line = format!("$S backup stolen --name bank --peers local=$(head -n 1 {file})");
    service.eventually(&line, 1, "check the secret");
}

#[test]
fn a_missing_or_ambiguous_service_is_a_wrong_setting() {
    let service = Service::new();
    let shell = &service.shell;
    shell.expect("$S transfer", 2, "--name");
    shell.expect("$S backup file --prefix SHOP", 2, "SHOP_PEERS");
    shell.expect("BANK_PEERS=a $S status", 2, "BANK_PEERS");
    let two = |line| service.in_pod(&format!("SHOP_PEERS={} {line}", service.peers()));
    shell.expect(&two("$S status"), 2, "--prefix");
    shell.expect(&two("$S status --prefix SHOP"), 3, "service       shop");
    shell.expect(&two("$S status --name bank"), 3, "service       bank");
    shell.expect(&two("$S status --prefix BANK --peers a"), 2, "--peers");
    shell.expect(&two("$S status --name job"), 2, "REGISTER");
    // A register decides, because a job can run beside a service.
    let line = two("$S status --name job --register file:.");
    shell.expect(&line, 1, "no_value");
}

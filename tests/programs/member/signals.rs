use std::env;
use std::process::Stdio;

use support::process::Process;
use support::program::own_test;

use super::*;

/// Set in the replica's process. The value is its folder.
const REPLICA: &str = "STREAMRAFT_TEST_FOLDER";

/// A replica whose job runs forever and never checks its `Term`.
#[tokio::main]
async fn replica(folder: String) {
    tracing_subscriber::fmt().init();
    let config = ReplicaConfig::new("orders", ["a=127.0.0.1:7000"], folder);
    let config = config.id("a").listen("127.0.0.1:0");
    let member = Replica::new(config.drain_timeout(PATIENCE)).expect("good settings");
    let job = member.leadership().each(async |_term| {
        println!("it begins");
        pending::<()>().await;
    });
    let ended = member.run(job, Replica::stop_signal()).await;
    ended.expect("the folder can be written");
}

#[test]
fn the_first_signal_says_what_is_waited_for_and_the_second_ends_at_once() {
    if let Ok(folder) = env::var(REPLICA) {
        return replica(folder);
    }
    let folder = Folder::new();
    let test = "the_first_signal_says_what_is_waited_for_and_the_second_ends_at_once";
    let mut command = own_test(module_path!(), test);
    let mut child = Process::start(command.env(REPLICA, &*folder).stdout(Stdio::piped()));
    let mut lines = child.lines().into_iter();
    assert!(lines.any(|line| line.contains("it begins")));
    child.signal("TERM");
    let first = lines.find(|line| line.contains("stopping"));
    let first = first.expect("a line about the first signal");
    assert!(first.contains("at most 120s"), "{first}");
    // Signals that arrive together count as one.
    std::thread::sleep(Duration::from_millis(300));
    let began = std::time::Instant::now();
    child.signal("INT");
    assert!(child.wait().expect("it has ended").success());
    assert!(began.elapsed() < PATIENCE / 2, "{:?}", began.elapsed());
}

#[test]
fn a_signal_ends_a_process_that_hangs_after_its_replica_has_stopped() {
    if let Ok(folder) = env::var(REPLICA) {
        replica(folder);
        return std::thread::sleep(PATIENCE);
    }
    let folder = Folder::new();
    let test = "a_signal_ends_a_process_that_hangs_after_its_replica_has_stopped";
    let mut command = own_test(module_path!(), test);
    let mut child = Process::start(command.env(REPLICA, &*folder).stdout(Stdio::piped()));
    let mut lines = child.lines().into_iter();
    assert!(lines.any(|line| line.contains("it begins")));
    while child.try_wait().expect("a child").is_none() {
        child.signal("TERM");
        std::thread::sleep(Duration::from_millis(300));
    }
    assert!(lines.any(|line| line.contains("has stopped")));
    assert_eq!(child.wait().expect("it has ended").code(), Some(143));
}

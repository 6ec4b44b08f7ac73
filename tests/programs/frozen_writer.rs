//! The register in a file, with a writer that is frozen in the middle of its writes.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use streamraft::register::{self, Opened, Register};
use support::folder::Folder;
use support::process::Process;
use support::program::own_test;
use support::{PATIENCE, until};
use tokio::time::timeout;

fn open(path: &Path) -> Opened {
    register::open(&format!("file:{}", path.display()), "orders").unwrap()
}

/// Adds one to the number in the register, and returns the sum. `None`: a conflict.
async fn add_one(file: &Opened) -> Option<u64> {
    let found = file.read().await.unwrap().unwrap();
    let sum = u64::from_le_bytes(found.value.try_into().unwrap()) + 1;
    let swapped = file.swap(Some(found.version), sum.to_le_bytes().into());
    swapped.await.unwrap().map(|_| sum)
}

/// The test starts itself as the other writer. Both count, and each number must be confirmed to exactly one of them.
#[tokio::test]
async fn a_frozen_writer_blocks_nobody_and_overwrites_nothing() {
    const REGISTER: &str = "STREAMRAFT_TEST_REGISTER";
    if let Some(path) = std::env::var_os(REGISTER) {
        let file = open(path.as_ref());
        let end = std::thread::spawn(|| std::io::stdin().lines().count());
        while !end.is_finished() {
            if let Some(sum) = add_one(&file).await {
                eprintln!("{sum}");
            }
        }
        return;
    }
    let (folder, output) = (Folder::new(), Folder::new());
    let (path, output) = (folder.join("orders"), output.join("sums"));
    let file = open(&path);
    file.swap(None, vec![0; 8]).await.unwrap();
    let test = "a_frozen_writer_blocks_nobody_and_overwrites_nothing";
    let mut writer = Process::start(
        own_test(module_path!(), test)
            .env(REGISTER, &path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::create(&output).unwrap()),
    );
    let mut sums = Vec::new();
    // The folder of drafts exists only during a write.
    let is_in_a_write = || folder.join("orders.tmps").exists();
    let mut frozen_in_a_write = 0;
    // The limit is a number of tries and not a time, because a starved writer needs long for each write.
    for _ in 0..10_000 {
        until(is_in_a_write);
        writer.signal("STOP");
        // If the signal has come too late, a write from here would only make the writer's next one a conflict.
        if is_in_a_write() {
            for _ in 0..2 {
                let sum = timeout(PATIENCE, add_one(&file)).await;
                sums.extend(sum.expect("the frozen writer blocks nobody"));
            }
            frozen_in_a_write += 1;
        }
        writer.signal("CONT");
        if frozen_in_a_write == 20 {
            break;
        }
    }
    assert_eq!(frozen_in_a_write, 20);
    // This closes the writer's input.
    let status = writer.wait().unwrap();
    let theirs = std::fs::read_to_string(output).unwrap();
    assert!(status.success() && !sums.is_empty(), "{theirs}");
    sums.extend(theirs.lines().map(|sum| sum.parse::<u64>().unwrap()));
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..add_one(&file).await.unwrap()));
    assert_eq!(folder.read_dir().unwrap().count(), 2, "with the lock");
}

//! A real sync that fails: ext4 on a loop device whose backing store is full for a while.
//!
//! Linux then keeps the unwritten pages in its cache, and marks them as clean. A node that is restarted without a reboot must not build
//! on them.

use std::fs;
use std::path::Path;
use std::process::Command;

use streamraft::raft::{LogStore, LogStoreError};
use support::program::name_of_test;

use crate::disk::disks::DISK;
use crate::disk::tools::{NodeFolder, Store, batch, noise};

fn shell(directory: &Path, script: &str) {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .output();
    assert!(
        output.as_ref().unwrap().status.success(),
        "{script}: {output:?}"
    );
}

#[test]
#[ignore = "run by `a_log_does_not_build_on_the_pages_of_a_failed_sync`"]
fn child_process_restarts_after_a_failed_sync() {
    let Ok(root) = std::env::var(DISK) else {
        return;
    };
    let root = Path::new(&root);
    // Only the free blocks are holes, so that the file system itself stays healthy.
    shell(
        root,
        "mkdir backing disk && mount -t tmpfs -o size=96m none backing && truncate -s 64m backing/image
         mkfs.ext4 -q -b 4096 backing/image && fallocate -l 64m backing/image
         mount -o loop backing/image disk && mkdir disk/node && sync -f disk && fstrim disk",
    );
    let (folder, ballast) = (root.join("disk/node"), root.join("backing/ballast"));
    let append = |store: &mut Store, index: u64, len: usize| {
        store.log.append(&batch(index, 1, &[noise(len)]));
        store.try_flush()
    };
    let mut store = Store::open(&folder);
    append(&mut store, 1, 20_000).unwrap();
    fs::write(&ballast, vec![1; 96 << 20]).unwrap_err();
    let failure = append(&mut store, 2, 900_000).unwrap_err();
    assert!(matches!(failure, LogStoreError::Broken(_)), "{failure}");
    drop(store);
    fs::remove_file(ballast).unwrap();

    let mut acknowledged = 1;
    match Store::open_when_free(&folder) {
        Ok(mut store) => {
            acknowledged = store.log.recovered().last + 1;
            append(&mut store, acknowledged, 20_000).unwrap();
        }
        // Some kernels refuse to read such a page.
        Err(error) => assert!(error.to_string().contains("check the disk"), "{error}"),
    }
    // This empties the cache, as a reboot does.
    shell(root, "umount disk && mount -o loop backing/image disk");
    assert_eq!(Store::open(&folder).log.recovered().last, acknowledged);
    eprintln!("done");
}

#[test]
#[ignore = "needs a loop device: `tests/evidence` runs it"]
fn a_log_does_not_build_on_the_pages_of_a_failed_sync() {
    let is_possible = Command::new("losetup").arg("--find").output();
    if !is_possible.is_ok_and(|it| it.status.success()) {
        return support::skip("loop", "it needs root, a free loop device and mkfs.ext4");
    }
    let (root, child) = (
        NodeFolder::new(),
        "child_process_restarts_after_a_failed_sync",
    );
    let output = Command::new("unshare")
        .arg("-m")
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            &name_of_test(module_path!(), child),
            "--ignored",
            "--nocapture",
        ])
        .env(DISK, &*root)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("done"), "{text}");
}

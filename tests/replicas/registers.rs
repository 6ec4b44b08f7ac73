//! The register in a file. `tests/registers` tests those that need a database or a cloud.

use std::fs::File;
use std::path::Path;

use streamraft::register::{self, Opened, Register};
use support::folder::Folder;

#[tokio::test]
async fn a_file_is_a_register() {
    let folder = Folder::new();
    let path = folder.join("orders");
    let registers: Vec<_> = (0..6).map(|_| open(&path)).collect();
    let delete = async || std::fs::remove_file(&path).unwrap();
    // Under Wine, one check has missed a lost write more often than not.
    for _ in 0..if cfg!(windows) { 8 } else { 1 } {
        register::check(&registers, delete).await.unwrap();
    }
    // A file emptied by hand counts as missing. It does not state that there is no leader.
    std::fs::write(&path, "\r\n").unwrap();
    assert_eq!(registers[0].read().await.unwrap(), None);
    drop(folder);
    let error = registers[0].read().await.unwrap_err().to_string();
    assert!(error.contains("create the directory"), "{error}");
}

#[tokio::test]
async fn a_file_of_an_earlier_release_opens() {
    let folder = Folder::new();
    let path = folder.join("orders");
    let sample = support::root().join("tests/data/store/register.file");
    std::fs::copy(sample, &path).unwrap();
    let file = register::open(&format!("file:{}", path.display()), "orders").unwrap();
    let found = file.read().await.unwrap().unwrap();
    assert_eq!(found.value, b"{\"format\":1}");
    let new = file
        .swap(Some(found.version), vec![7])
        .await
        .unwrap()
        .unwrap();
    let stored = [b"streamraft register 1 ", new.as_bytes(), b"\n\x07"].concat();
    assert_eq!(std::fs::read(&path).unwrap(), stored);

    // The value of a witness, from a program with its own file register.
    std::fs::write(&path, [1, 2]).unwrap();
    let found = file.read().await.unwrap().unwrap();
    assert_eq!(found.value, [1, 2]);
    assert!(
        file.swap(Some(found.version), vec![3])
            .await
            .unwrap()
            .is_some()
    );
}

fn open(path: &Path) -> Opened {
    register::open(&format!("file:{}", path.display()), "orders").unwrap()
}

/// The test takes the lock as a writer does on Windows, and stalls after the comparison.
#[cfg(windows)]
#[tokio::test]
async fn a_frozen_writer_blocks_only_writes_and_the_error_says_so() {
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::time::timeout;

    async fn soon<T>(work: impl Future<Output = T>) -> T {
        let limited = timeout(support::PATIENCE, work);
        limited.await.expect("nothing blocks it")
    }

    let folder = Folder::new();
    let path = folder.join("orders");
    let file = open(&path);
    let lock = File::create(folder.join("orders.lock")).unwrap();
    lock.lock().unwrap();
    let temp = folder.join("orders.tmp");
    std::fs::write(&temp, "streamraft register 1 old\nvalue").unwrap();

    for _ in 0..100 {
        let _ = file.swap(None, vec![1]).now_or_never();
        assert_eq!(soon(file.read()).await.unwrap(), None);
    }
    // Even a caller with little patience gets the error.
    let error = soon(async {
        loop {
            if let Ok(ended) = timeout(Duration::from_millis(200), file.swap(None, vec![1])).await {
                break ended.unwrap_err().to_string();
            }
        }
    })
    .await;
    for part in ["orders.lock", "a paused replica", "terminate that process"] {
        assert!(error.contains(part), "{error}");
    }

    std::fs::rename(temp, path).unwrap();
    // Wine reports an error although it unlocks the file. The writes below show that the lock is gone.
    let _ = lock.unlock();
    assert_eq!(file.swap(None, vec![2]).await.unwrap(), None);
    let swapped = file.swap(Some("old".into()), vec![2]).await;
    assert!(swapped.unwrap().is_some());
    assert_eq!(folder.read_dir().unwrap().count(), 2, "with the lock");
}

#[cfg(unix)]
#[tokio::test]
async fn a_file_is_open_only_to_those_who_may_write_its_lock() {
    use std::os::unix::fs::PermissionsExt;

    for (lock, value) in [
        (0o644, 0o640),
        (0o600, 0o600),
        (0o664, 0o660),
        (0o666, 0o666),
    ] {
        let folder = Folder::new();
        let file = File::create(folder.join("orders.lock")).unwrap();
        file.set_permissions(PermissionsExt::from_mode(lock))
            .unwrap();
        let path = folder.join("orders");
        open(&path).swap(None, vec![1]).await.unwrap().unwrap();
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, value, "{lock:o}");
    }
}

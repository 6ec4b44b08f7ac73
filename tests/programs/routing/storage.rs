//! The storage of the example `routing` rejects former owners, and accepts any customer name.

#[path = "../../../examples/routing/storage.rs"]
mod example;

use std::collections::HashMap;
use std::fs::{self, File};

use example::Storage;
use streamraft::Token;
use support::folder::Folder;

fn token(number: u64) -> Token {
    number.to_string().parse().unwrap()
}

fn counts(rows: &[(&str, u64)]) -> HashMap<String, u64> {
    let rows = rows.iter().map(|(name, count)| ((*name).into(), *count));
    rows.collect()
}

async fn open(folder: &Folder) -> Storage {
    Storage::open(folder.join("visits")).await.unwrap()
}

#[tokio::test]
async fn a_load_fences_out_the_former_owner_of_its_customers_only() {
    let folder = Folder::new();
    let (old, new) = (open(&folder).await, open(&folder).await);
    for name in ["alice", "bob"] {
        assert_eq!(old.add(name.into(), token(1)).await.unwrap(), 1);
    }
    let loaded = new.load(|it| it == "bob", token(2)).await.unwrap();
    assert_eq!(loaded, counts(&[("bob", 1)]));

    assert_eq!(old.add("alice".into(), token(1)).await.unwrap(), 2);
    let late = old.add("bob".into(), token(1));
    assert!(late.await.unwrap_err().to_string().contains("outdated"));
    assert!(old.load(|it| it == "bob", token(1)).await.is_err());
    let all = new.load(|_| true, token(3)).await.unwrap();
    assert_eq!(all, counts(&[("alice", 2), ("bob", 1)]));
}

#[tokio::test]
async fn no_customer_name_becomes_a_path() {
    let (folder, long) = (Folder::new(), "x".repeat(5_000));
    let names = ["../out", "a/b", "..", "", "\0\n\"", "A", "a", "ü", &long];
    let saved = counts(&names.map(|it| (it, 1)));
    let storage = open(&folder).await;
    for name in names {
        storage.add(name.into(), token(1)).await.unwrap();
    }
    assert_eq!(storage.load(|_| true, token(2)).await.unwrap(), saved);
    assert_eq!(fs::read_dir(&*folder).unwrap().count(), 1);
    assert_eq!(fs::read_dir(folder.join("visits")).unwrap().count(), 2);
}

#[tokio::test]
async fn a_damaged_file_is_reported_and_not_overwritten() {
    let folder = Folder::new();
    let (storage, file) = (open(&folder).await, folder.join("visits/visits.json"));
    fs::write(&file, "{").unwrap();
    assert!(storage.load(|_| true, token(1)).await.is_err());
    assert!(storage.add("a".into(), token(1)).await.is_err());
    assert_eq!(fs::read_to_string(file).unwrap(), "{");
}

#[tokio::test]
async fn waiting_for_another_replica_does_not_block_the_runtime() {
    let folder = Folder::new();
    let storage = open(&folder).await;
    let lock = File::create(folder.join("visits/lock")).unwrap();
    lock.lock().unwrap();
    let mut save = Box::pin(storage.add("alice".into(), token(1)));
    assert!(futures::poll!(&mut save).is_pending());
    lock.unlock().unwrap();
    save.await.unwrap();
}

//! A stand-in for a database table with the columns `customer`, `count` and `token`, kept in one JSON file that all replicas share.
//!
//! Rows are stored by customer, not by share, so that the number of shares can change. Customer names come from clients, so they
//! appear only inside the file, and never in a path.
//!
//! Only existing rows have a token. So a former owner that resumes after a freeze can still store a new customer's first visit, which
//! the current owner's cache then lacks until that customer's next one. The guide's fence per share closes that gap.
//!
//! Unlike a database, each transaction locks and rewrites the whole table. That is too slow for many customers, and a replica that
//! freezes during a transaction blocks all other replicas until it resumes or is killed.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use streamraft::Token;
use tokio::sync::Mutex;

const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

type Table = BTreeMap<String, Row>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Row {
    count: u64,
    /// The highest token that has loaded or changed this row.
    token: Token,
}

/// The stored counts. Clones take turns, so that a hundred shares that move at once occupy only one thread.
#[derive(Clone)]
pub(crate) struct Storage {
    directory: Arc<Mutex<PathBuf>>,
}

impl Storage {
    /// Creates the directory if it is missing.
    pub(crate) async fn open(directory: PathBuf) -> io::Result<Self> {
        let created = tokio::fs::create_dir_all(&directory).await;
        created.map_err(|error| with_path(&directory, &error))?;
        let directory = Arc::new(Mutex::new(directory));
        Ok(Self { directory })
    }

    /// Returns the counts of the selected customers, and raises their token, so that a late write by a former owner is rejected.
    pub(crate) async fn load(
        &self,
        is_selected: impl Fn(&str) -> bool + Send + 'static,
        token: Token,
    ) -> io::Result<HashMap<String, u64>> {
        self.transaction(move |table| {
            let mut counts = HashMap::new();
            for (customer, row) in table.iter_mut().filter(|(it, _)| is_selected(it)) {
                row.raise_token(token)?;
                counts.insert(customer.clone(), row.count);
            }
            Ok(counts)
        })
        .await
    }

    /// Adds a visit unless the customer has a higher token, and returns the new count.
    pub(crate) async fn add(&self, customer: String, token: Token) -> io::Result<u64> {
        self.transaction(move |table| {
            let row = table.entry(customer).or_insert(Row { count: 0, token });
            row.raise_token(token)?;
            row.count += 1;
            Ok(row.count)
        })
        .await
    }

    /// Applies `change` atomically. It runs on another thread, because blocking the replica's task would stop its heartbeats.
    ///
    /// That thread continues if the caller is canceled, and may finish after the next owner has loaded. The tokens make this safe.
    async fn transaction<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Table) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = Arc::clone(&self.directory).lock_owned().await;
        let work = move || update(&directory, change).map_err(|it| with_path(&directory, &it));
        tokio::task::spawn_blocking(work).await?
    }
}

impl Row {
    fn raise_token(&mut self, token: Token) -> io::Result<()> {
        if token < self.token {
            let newer = self.token;
            let problem = format!("token {token} is outdated: a newer owner has token {newer}");
            return Err(io::Error::other(problem));
        }
        self.token = token;
        Ok(())
    }
}

fn update<T>(directory: &Path, change: impl FnOnce(&mut Table) -> io::Result<T>) -> io::Result<T> {
    let _lock = lock(&directory.join("lock"))?;
    let path = directory.join("visits.json");
    let before: Table = match fs::read(&path) {
        Ok(json) => serde_json::from_slice(&json)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Table::new(),
        Err(error) => return Err(error),
    };
    let mut after = before.clone();
    let result = change(&mut after)?;
    if after != before {
        // Renaming is atomic, so a crash leaves either the old table or the new one.
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec_pretty(&after)?)?;
        file.sync_all()?;
        // Some FUSE mounts defer the rename of an open file, and so hide its failure.
        drop(file);
        fs::rename(temporary, path)?;
        #[cfg(unix)]
        File::open(directory)?.sync_all()?;
    }
    Ok(result)
}

/// Excludes other processes until the returned file is closed. The wait is limited, because the holder may be frozen.
fn lock(path: &Path) -> io::Result<File> {
    let (file, deadline) = (File::create(path)?, Instant::now() + LOCK_TIMEOUT);
    while Instant::now() < deadline {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => thread::sleep(Duration::from_millis(1)),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    let problem = format!("still locked by another replica after {LOCK_TIMEOUT:?}");
    Err(io::Error::new(io::ErrorKind::TimedOut, problem))
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

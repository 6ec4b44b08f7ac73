//! Carries watermarks between a node and the jobs that need them.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::sync::{mpsc, watch};

use crate::register_election::progress::{MAX_NAME_LEN, MAX_WATERMARKS, Progress, is_name};
use crate::register_election::record::Rank;
use crate::register_election::{Election, ReplicaId};

/// What a replica has seen of one watermark in the register.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) progress: Progress,
    /// A write of this replica stored the watermark.
    pub(super) is_own: bool,
    /// The record names another replica as leader, and shows no sign that it has this schedule.
    pub(super) is_unknown_to_leader: bool,
    /// See [`Election::failover_at`].
    pub(super) failover_at: Option<Instant>,
    /// See [`Election::drains_without_register`].
    pub(super) skips_register: bool,
}

/// `None`: the register has not answered yet.
type Published = watch::Sender<Option<Seen>>;

/// The arguments of [`Election::save_progress`].
type Request = (String, (Progress, bool));

/// One watermark, as its job sees it.
#[derive(Debug)]
pub(crate) struct WatermarkHandle {
    pub(super) name: Arc<str>,
    published: Published,
    /// `None` in a test, which has no node.
    requests: Option<mpsc::Sender<Request>>,
}

impl WatermarkHandle {
    pub(super) fn without_node(name: &str) -> Self {
        Self {
            name: name.into(),
            published: Published::new(Some(Seen::default())),
            requests: None,
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Seen>> {
        self.published.subscribe()
    }

    pub(crate) fn get(&self) -> Option<u64> {
        self.published.borrow().map(|it| it.progress.mark)
    }

    /// Waits until the register is known to hold at least this value, and returns the value that it holds.
    pub(crate) async fn reached(&self, min: u64) -> u64 {
        let mut published = self.subscribe();
        let found = published.wait_for(|it| it.is_some_and(|it| it.progress.mark >= min));
        let found = found.await.ok().and_then(|it| *it);
        found.map_or(min, |it| it.progress.mark)
    }

    /// Waits until the register has this value, or a greater one. Only a leader can write it.
    pub(crate) async fn raise(&self, value: u64) {
        self.save((Progress::at(value), true)).await;
        self.reached(value).await;
    }

    /// Asks the node to store this progress: at once if the flag is set, and otherwise with its next write.
    pub(super) async fn save(&self, wanted: (Progress, bool)) {
        match &self.requests {
            // Sending fails only if the node was dropped, and then the job is about to be dropped too.
            Some(node) => drop(node.send((self.name.to_string(), wanted)).await),
            None => drop(self.published.send_replace(Some(Seen {
                progress: wanted.0,
                is_own: true,
                ..Seen::default()
            }))),
        }
    }
}

/// The node's side of all watermarks.
#[derive(Debug)]
pub(super) struct Watermarks {
    all: Vec<(String, Published)>,
    sender: mpsc::Sender<Request>,
    requests: mpsc::Receiver<Request>,
    /// The version of the record that the jobs have seen, the rank of the one that this replica follows, and [`Seen::skips_register`].
    version: Option<(Option<Arc<str>>, Rank, bool)>,
}

impl Watermarks {
    pub(super) fn new() -> Self {
        let (sender, requests) = mpsc::channel(MAX_WATERMARKS);
        Self {
            all: Vec::new(),
            sender,
            requests,
            version: None,
        }
    }

    /// The error says what is wrong with this name, and how to fix it.
    pub(super) fn add(&mut self, name: &str) -> Result<WatermarkHandle, String> {
        if !is_name(name) {
            return Err(format!(
                "{name:?}: a name has 1 to {MAX_NAME_LEN} ASCII characters, without spaces, `=`, `\"` and `\\`, such as nightly-backup"
            ));
        }
        if self.all.iter().any(|(other, _)| other == name) {
            return Err(format!(
                "{name:?} already exists: give each schedule its own name"
            ));
        }
        if self.all.len() >= MAX_WATERMARKS {
            return Err(format!(
                "{name:?}: there can be {MAX_WATERMARKS} schedules at most: combine several into one"
            ));
        }
        let published = Published::new(None);
        self.all.push((name.to_owned(), published.clone()));
        self.version = None;
        Ok(WatermarkHandle {
            name: name.into(),
            published,
            requests: Some(self.sender.clone()),
        })
    }

    pub(super) fn poll_request(&mut self, cx: &mut Context<'_>) -> Option<Request> {
        match self.requests.poll_recv(cx) {
            Poll::Ready(request) => request,
            Poll::Pending => None,
        }
    }

    /// Passes the watermarks of a new record to the jobs.
    pub(super) fn publish(&mut self, election: &Election<ReplicaId>) {
        let (Some(known), Some(followed)) =
            (election.versioned_record(), election.followed_record())
        else {
            return;
        };
        let skips_register = election.drains_without_register();
        let version = Some((known.version.clone(), followed.rank(), skips_register));
        if self.all.is_empty() || self.version == version {
            return;
        }
        self.version = version;
        let is_follower = followed.leader.is_some() && !election.leads();
        let of_leader = followed.watermarks().filter(|it| !it.is_unknown_to_leader);
        let of_leader: Vec<&str> = of_leader.map(|it| it.name).collect();
        for (name, published) in &self.all {
            let seen = election.progress(name).map(|(progress, is_own)| Seen {
                progress,
                is_own,
                is_unknown_to_leader: is_follower && !of_leader.contains(&name.as_str()),
                failover_at: election.failover_at(),
                skips_register,
            });
            published.send_if_modified(|before| std::mem::replace(before, seen) != seen);
        }
    }
}

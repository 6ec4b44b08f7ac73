//! Carries watermarks between a node and the jobs that need them.

use std::task::{Context, Poll};

use tokio::sync::{mpsc, watch};

use crate::register_election::watermarks::{MAX_NAME_LEN, MAX_WATERMARKS, is_name};
use crate::register_election::{Election, Input, ReplicaId};

/// Carries the result of [`Election::watermark`].
type Published = watch::Sender<Option<(u64, bool)>>;

/// One watermark, as its job sees it.
#[derive(Debug)]
pub(crate) struct WatermarkHandle {
    pub(super) name: String,
    published: Published,
    /// `None` in a test, which has no node.
    requests: Option<mpsc::Sender<Input<ReplicaId>>>,
}

impl WatermarkHandle {
    pub(super) fn without_node(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            published: Published::new(Some((0, false))),
            requests: None,
        }
    }

    pub(crate) fn get(&self) -> Option<(u64, bool)> {
        *self.published.borrow()
    }

    /// Waits until the register is known to hold at min this value, and returns the value that it holds.
    pub(crate) async fn reached(&self, min: u64) -> u64 {
        let mut published = self.published.subscribe();
        let found = published.wait_for(|it| it.is_some_and(|(value, _)| value >= min));
        let found = found.await.ok().and_then(|it| *it);
        found.map_or(min, |(value, _)| value)
    }

    /// Waits until the register has this value, or a greater one. Only a leader can write it.
    pub(crate) async fn raise(&self, value: u64) {
        match &self.requests {
            // Sending fails only if the node was dropped, and then the job is about to be dropped too.
            Some(node) => drop(node.send(Input::RaiseMark(self.name.clone(), value)).await),
            None => drop(self.published.send_replace(Some((value, true)))),
        }
        self.reached(value).await;
    }
}

/// The node's side of all watermarks.
#[derive(Debug)]
pub(super) struct Watermarks {
    all: Vec<(String, Published)>,
    sender: mpsc::Sender<Input<ReplicaId>>,
    requests: mpsc::Receiver<Input<ReplicaId>>,
    /// The version of the record that the jobs have seen.
    version: Option<Option<std::sync::Arc<str>>>,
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

    /// The error says what is wrong with this name, and the remedy.
    pub(super) fn add(&mut self, name: &str) -> Result<WatermarkHandle, String> {
        if !is_name(name) {
            return Err(format!(
                "{name:?}: a name has 1 to {MAX_NAME_LEN} ASCII characters, without spaces, `=`, `\"` and `\\`, such as nightly-backup"
            ));
        }
        if self.all.iter().any(|(other, _)| other == name) {
            return Err(format!("{name:?} exists already: give each its own name"));
        }
        if self.all.len() >= MAX_WATERMARKS {
            return Err(format!(
                "{name:?}: there can be {MAX_WATERMARKS}: let one do the work of several"
            ));
        }
        let (name, published) = (name.to_owned(), Published::new(None));
        self.all.push((name.clone(), published.clone()));
        self.version = None;
        Ok(WatermarkHandle {
            name,
            published,
            requests: Some(self.sender.clone()),
        })
    }

    pub(super) fn poll_request(&mut self, cx: &mut Context<'_>) -> Option<Input<ReplicaId>> {
        match self.requests.poll_recv(cx) {
            Poll::Ready(request) => request,
            Poll::Pending => None,
        }
    }

    /// Passes the watermarks of a new record to the jobs.
    pub(super) fn publish(&mut self, election: &Election<ReplicaId>) {
        let Some(known) = election.versioned_record() else {
            return;
        };
        if self.version.replace(known.version.clone()).as_ref() != Some(&known.version) {
            for (name, published) in &self.all {
                let value = election.watermark(name);
                published.send_if_modified(|before| std::mem::replace(before, value) != value);
            }
        }
    }
}

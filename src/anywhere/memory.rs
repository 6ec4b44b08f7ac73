//! Carries [marks](super::marks) between a node and the jobs that need them.

use std::task::{Context, Poll};

use tokio::sync::{mpsc, watch};

use super::marks::{LONGEST_NAME, MOST_MARKS, is_name};
use super::{Election, Input, Seat};

/// See [`Election::mark`].
type Shown = watch::Sender<Option<(u64, bool)>>;

/// One mark, as its job sees it.
#[derive(Debug)]
pub(crate) struct Memory {
    pub(super) name: String,
    shown: Shown,
    /// `None`: a test has no node.
    requests: Option<mpsc::Sender<Input<Seat>>>,
}

impl Memory {
    pub(super) fn without_node(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            shown: Shown::new(Some((0, false))),
            requests: None,
        }
    }

    pub(crate) fn get(&self) -> Option<(u64, bool)> {
        *self.shown.borrow()
    }

    /// Waits until the register has shown at least this value, and returns the one that it has shown.
    pub(crate) async fn reached(&self, least: u64) -> u64 {
        let mut shown = self.shown.subscribe();
        let found = shown.wait_for(|it| it.is_some_and(|(value, _)| value >= least));
        let found = found.await.ok().and_then(|it| *it);
        found.map_or(least, |(value, _)| value)
    }

    /// Waits until the register has this value, or a greater one. That needs leadership.
    pub(crate) async fn raise(&self, value: u64) {
        match &self.requests {
            // An error: the node was dropped, so the job is, too.
            Some(node) => drop(node.send(Input::RaiseMark(self.name.clone(), value)).await),
            None => drop(self.shown.send_replace(Some((value, true)))),
        }
        self.reached(value).await;
    }
}

/// The node's side of all marks.
#[derive(Debug)]
pub(super) struct Memories {
    all: Vec<(String, Shown)>,
    sender: mpsc::Sender<Input<Seat>>,
    requests: mpsc::Receiver<Input<Seat>>,
    /// The version of the record that the jobs have seen.
    version: Option<Option<std::sync::Arc<str>>>,
}

impl Memories {
    pub(super) fn new() -> Self {
        let (sender, requests) = mpsc::channel(MOST_MARKS);
        Self {
            all: Vec::new(),
            sender,
            requests,
            version: None,
        }
    }

    /// The error says what is wrong with this name, and the cure.
    pub(super) fn add(&mut self, name: &str) -> Result<Memory, String> {
        if !is_name(name) {
            return Err(format!(
                "{name:?}: a name has 1 to {LONGEST_NAME} ASCII characters, without spaces, `=`, `\"` and `\\`, such as nightly-backup"
            ));
        }
        if self.all.iter().any(|(other, _)| other == name) {
            return Err(format!("{name:?} exists already: give each its own name"));
        }
        if self.all.len() >= MOST_MARKS {
            return Err(format!(
                "{name:?}: there can be {MOST_MARKS}: let one do the work of several"
            ));
        }
        let (name, shown) = (name.to_owned(), Shown::new(None));
        self.all.push((name.clone(), shown.clone()));
        self.version = None;
        Ok(Memory {
            name,
            shown,
            requests: Some(self.sender.clone()),
        })
    }

    pub(super) fn poll_request(&mut self, cx: &mut Context<'_>) -> Option<Input<Seat>> {
        match self.requests.poll_recv(cx) {
            Poll::Ready(request) => request,
            Poll::Pending => None,
        }
    }

    /// Call it before the views show a lease, so that no job begins with an old mark.
    pub(super) fn show(&mut self, election: &Election<Seat>) {
        let Some((known, _)) = &election.known else {
            return;
        };
        if self.version.replace(known.version.clone()).as_ref() != Some(&known.version) {
            for (name, shown) in &self.all {
                let mark = election.mark(name);
                shown.send_if_modified(|before| std::mem::replace(before, mark) != mark);
            }
        }
    }
}

//! A register as a node of the simulator. Like any node, it can be slow, unreachable or down, and its answers can get lost.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;

use super::protocol::{Output, first_word};

/// How many earlier contents a register keeps as backups.
const BACKUPS: usize = 20;

/// The content of a register.
#[derive(Clone, Debug, Hash)]
pub(super) struct Stored<C> {
    pub(super) content: Option<C>,
    /// Someone other than a node has changed the content.
    pub(super) was_edited: bool,
    /// Nobody may know the newest token any more.
    pub(super) has_forgotten: bool,
}

impl<C: Hash> Stored<C> {
    /// A digest of the content, as in S3. So a version comes back if a content does.
    pub(super) fn version(&self) -> Option<u64> {
        let mut hasher = DefaultHasher::new();
        self.content.as_ref()?.hash(&mut hasher);
        Some(hasher.finish())
    }
}

/// A message between nodes that share a register, or between a node and the register.
#[derive(Clone, Debug, Hash)]
pub(super) enum Letter<M, C> {
    Peer(M),
    Operation(Operation<C>),
    Done(Done<C>),
}

/// `number` and `before` come from the sender: the number of the operation, and the version that must still be there.
#[derive(Clone, Debug, Hash)]
pub(super) struct Operation<C> {
    pub(super) number: u64,
    pub(super) before: Option<u64>,
    /// `None`: read.
    pub(super) write: Option<C>,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Done<C> {
    pub(super) number: u64,
    pub(super) version: Option<u64>,
    pub(super) outcome: Outcome<C>,
}

#[derive(Clone, Debug, Hash)]
pub(super) enum Outcome<C> {
    Read(Option<C>),
    Swapped,
    Conflict,
    /// An error.
    Failed,
}

impl<M: Debug, C: Debug> Letter<M, C> {
    pub(super) fn label(&self, peer: impl FnOnce(&M) -> String) -> String {
        match self {
            Self::Peer(message) => peer(message),
            Self::Operation(Operation { write: None, .. }) => "Read".to_owned(),
            Self::Operation(Operation { before, .. }) => format!("Swap after {before:?}"),
            Self::Done(done) => format!("{} of {:?}", first_word(&done.outcome), done.version),
        }
    }
}

#[derive(Debug)]
pub(super) struct Register<I, C> {
    stored: Stored<C>,
    /// The value is not on disk yet. No answer leaves before it is.
    is_unsaved: bool,
    answers: Vec<(I, Done<C>)>,
    /// The sender and the number of the last operation, if it has written.
    pub(super) written: Option<(I, u64)>,
    /// How many of the next operations fail. Every second one takes effect all the same.
    failures: u64,
    /// Earlier contents, the oldest first.
    backups: Vec<C>,
    cut_off: Option<I>,
    /// The next node that sends an operation is cut off.
    cuts_off_next: bool,
}

impl<I: PartialEq, C: Clone + Hash> Register<I, C> {
    /// `stored`: what is on its disk.
    pub(super) fn new(stored: Option<&Stored<C>>, first: Option<C>) -> Self {
        Self {
            stored: stored.cloned().unwrap_or(Stored {
                content: first,
                was_edited: false,
                has_forgotten: false,
            }),
            // Saved at once, so that the disk shows that this node is the register.
            is_unsaved: true,
            answers: Vec::new(),
            written: None,
            failures: 0,
            backups: Vec::new(),
            cut_off: None,
            cuts_off_next: false,
        }
    }

    pub(super) fn operate(&mut self, from: &I, operation: Operation<C>)
    where
        I: Clone,
    {
        self.written = None;
        if mem::take(&mut self.cuts_off_next) {
            self.cut_off.get_or_insert_with(|| from.clone());
        }
        if self.cut_off.as_ref() == Some(from) {
            return;
        }
        let fails = self.failures > 0;
        self.failures = self.failures.saturating_sub(1);
        let mut outcome = match operation.write {
            None => Outcome::Read(self.stored.content.clone()),
            Some(_) if fails && self.failures.is_multiple_of(2) => Outcome::Failed,
            Some(_) if self.stored.version() != operation.before => Outcome::Conflict,
            Some(content) => {
                self.backups.extend(self.stored.content.replace(content));
                if self.backups.len() > BACKUPS {
                    self.backups.remove(0);
                }
                self.written = Some((from.clone(), operation.number));
                self.is_unsaved = true;
                Outcome::Swapped
            }
        };
        if fails {
            outcome = Outcome::Failed;
        }
        let done = Done {
            number: operation.number,
            version: self.stored.version(),
            outcome,
        };
        self.answers.push((from.clone(), done));
    }

    pub(super) const fn content(&self) -> Option<&C> {
        self.stored.content.as_ref()
    }

    pub(super) fn version(&self) -> Option<u64> {
        self.stored.version()
    }

    /// Another program writes. Unlike an edit, that excuses no broken invariant.
    pub(super) fn replace(&mut self, content: C) {
        (self.stored.content, self.is_unsaved) = (Some(content), true);
    }

    /// Lets the next operations fail.
    pub(super) fn fail(&mut self, operations: u64) {
        self.failures = operations;
    }

    /// From now on, the next node that sends an operation never reaches the register again. There is at most one such node.
    pub(super) fn cut_off_next(&mut self) {
        self.cuts_off_next = true;
    }

    /// The node whose operations do not arrive any more.
    pub(super) const fn cut_off(&self) -> Option<&I> {
        self.cut_off.as_ref()
    }

    /// Someone changes or deletes the content. Returns whether there was any. `forgets`: the nodes do not find the newest token again.
    pub(super) fn edit(&mut self, content: Option<C>, forgets: bool) -> bool {
        if self.stored.content.is_none() {
            return false;
        }
        self.stored.content = content;
        self.stored.was_edited = true;
        self.stored.has_forgotten |= forgets;
        self.is_unsaved = true;
        true
    }

    /// Someone puts the oldest backup back. Returns whether there was any.
    pub(super) fn restore(&mut self) -> bool {
        if self.backups.is_empty() {
            return false;
        }
        self.stored.content = Some(self.backups.remove(0));
        (self.stored.was_edited, self.stored.has_forgotten) = (true, true);
        self.is_unsaved = true;
        true
    }

    pub(super) fn poll_output<M>(&mut self) -> Option<Output<I, Letter<M, C>, Stored<C>>> {
        if mem::take(&mut self.is_unsaved) {
            return Some(Output::Save(self.stored.clone()));
        }
        let (to, done) = self.answers.pop()?;
        Some(Output::Send(to, Letter::Done(done)))
    }
}

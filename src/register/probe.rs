//! [`Probe`]: finds out whether a register keeps the conditions of a write, before a leader relies on it.
//!
//! It sends two writes that the register must refuse: one that creates a value although there is one, and one from a version that was
//! replaced. Both normally come from what the register has shown, because a client may refuse a made-up version without asking its server.
//!
//! Someone may delete the value just then, and a good register accepts the write. So a probe writes only what is as safe as a
//! deletion, and a rule counts as broken only after the second time.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::{Register, swap_or_restore};
use crate::runtime::clock::now;

const CREATES_AGAIN: &str = "the store ignores the condition of a write: a create-only write (If-None-Match) replaced an existing value. This \
     could result in two leaders, so this replica will not lead through it: use a store with conditional writes, and \
     restart this replica";

const IGNORES_VERSIONS: &str = "the store ignores the condition of a write: it accepted a write from an old version (If-Match). This could \
     result in two leaders, so this replica will not lead through it: use a store with conditional writes, and \
     restart this replica";

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// An operation on a register that has begun.
pub(crate) type Operation<T> = Pin<Box<dyn Future<Output = Result<T, BoxError>> + Send>>;

/// How far a probe has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Create,
    Replace,
    Passed,
    Broken(&'static str),
}

/// The proof that one process has of its register.
pub(crate) struct Probe {
    /// Writes from this version, and says whether the register has accepted it.
    write: Box<dyn Fn(Option<String>) -> Operation<bool> + Send>,
    step: Step,
    /// The register has accepted the write of this step once.
    was_accepted: bool,
    /// A version that the register has replaced.
    old: Option<String>,
    /// The running write, and from when on it counts as lost.
    running: Option<(Operation<bool>, Instant)>,
    patience: Duration,
}

impl Probe {
    /// `blank` makes a value that gives nobody any rights.
    pub(crate) fn new<R: Register>(
        register: Arc<R>,
        blank: impl Fn() -> Vec<u8> + Send + 'static,
    ) -> Self {
        Self {
            write: Box::new(move |before| {
                let (register, value) = (Arc::clone(&register), blank());
                Box::pin(
                    async move { Ok(swap_or_restore(&*register, before, value).await?.is_some()) },
                )
            }),
            step: Step::Create,
            was_accepted: false,
            old: None,
            running: None,
            patience: Duration::from_secs(1),
        }
    }

    /// Whether the register has refused both writes.
    pub(crate) fn has_passed(&self) -> bool {
        self.step == Step::Passed
    }

    #[cfg(all(feature = "tcp", feature = "register-election"))]
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Supplies an outdated version, so that the probe need not wait until the register has replaced one.
    #[cfg(all(feature = "tcp", feature = "register-election"))]
    pub(crate) fn assume_outdated(&mut self, version: &str) {
        self.old.get_or_insert_with(|| version.to_owned());
    }

    /// The rule that the register breaks, with the remedy.
    pub(crate) fn broken_rule(&self) -> Option<&'static str> {
        match self.step {
            Step::Broken(rule) => Some(rule),
            _ => None,
        }
    }

    /// The register holds a value of this service, which may have replaced the version `old`.
    ///
    /// Only this repeats a write that has failed, so a probe adds nothing to the load of a register that is down.
    pub(crate) fn on_value(&mut self, old: Option<&str>) {
        if self.old.is_none() {
            self.old = old.map(ToOwned::to_owned);
        }
        if self.running.take_if(|(_, at)| *at <= now()).is_some() {
            self.patience = (self.patience * 4).min(Duration::from_secs(16));
        }
        if self.running.is_none() {
            self.begin();
        }
    }

    fn begin(&mut self) {
        let before = match self.step {
            Step::Create => None,
            Step::Replace if self.old.is_some() => self.old.clone(),
            _ => return,
        };
        self.running = Some(((self.write)(before), now() + self.patience));
    }

    /// Drives the writes. Ready: one has failed, or has shown a broken rule.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<BoxError> {
        while let Some((write, _)) = &mut self.running
            && let Poll::Ready(done) = write.as_mut().poll(cx)
        {
            self.running = None;
            let is_accepted = match done {
                Ok(is_accepted) => is_accepted,
                // Somebody else may have made the value, and this replica has no right to create one. To go on is safe in any case,
                // because a value that is created twice does no more harm than a deletion.
                Err(_) if self.step == Step::Create && !self.was_accepted => false,
                Err(error) => return Poll::Ready(error),
            };
            let (next, rule) = match self.step {
                Step::Create => (Step::Replace, CREATES_AGAIN),
                _ => (Step::Passed, IGNORES_VERSIONS),
            };
            if !is_accepted {
                self.step = next;
            } else if self.was_accepted {
                self.step = Step::Broken(rule);
                return Poll::Ready(rule.into());
            }
            self.was_accepted = is_accepted;
            self.begin();
        }
        Poll::Pending
    }
}

//! The releases of the service, each with a type of its own, and one handle for all of them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::panic::resume_unwind;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::LocalBoxStream;
use futures::{FutureExt, StreamExt};
use serde::{Deserialize, Serialize};
use streamraft::Term;
use streamraft::raft::Raft;
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};

use super::state::{Registers, Write};
use super::troubled::Troubled;

type Answer = <Registers as StateMachine>::Answer;

thread_local! {
    /// The nodes whose digests and snapshots fail, and how often that has happened.
    pub(super) static FAILING: RefCell<BTreeSet<u64>> = const { RefCell::new(BTreeSet::new()) };
    pub(super) static FAILURES: Cell<u64> = const { Cell::new(0) };
    /// How many of the first commands the bad release applies in another way.
    pub(super) static REWRITTEN: Cell<u64> = const { Cell::new(0) };
}

tokio::task_local! {
    /// The node whose state machine is running.
    static NODE: u64;
}

/// Each digest and snapshot begins with a call of `cheap_copy`. Unlike `panic!`, this failure prints nothing.
pub(super) fn copy_unless_failing<T>() -> Option<T> {
    if FAILING.with_borrow(|it| !it.is_empty() && it.contains(&NODE.get())) {
        FAILURES.set(FAILURES.get() + 1);
        resume_unwind(Box::new(()));
    }
    None
}

/// Follows the guide, and adds a field and a command.
#[derive(Serialize, Deserialize)]
pub(super) struct New {
    #[serde(flatten)]
    registers: Registers,
    #[serde(default = "quota")]
    quota: u64,
}

fn quota() -> u64 {
    100
}

impl Default for New {
    fn default() -> Self {
        let (registers, quota) = (Registers::default(), quota());
        Self { registers, quota }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum NewWrite {
    Known(Write),
    SetQuota { quota: u64 },
}

impl StateMachine for New {
    type Command = NewWrite;
    type Answer = Answer;
    const NO_SIDE_EFFECTS: bool = true;

    fn apply(&mut self, command: NewWrite, rules: u32) -> Answer {
        match command {
            NewWrite::Known(command) => return self.registers.apply(command, rules),
            NewWrite::SetQuota { quota } => self.quota = quota,
        }
        (self.registers.count, None)
    }

    fn cheap_copy(&self) -> Option<Self> {
        copy_unless_failing()
    }
}

/// Changes the effect of commands that were acknowledged before it was deployed.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Bad {
    registers: Registers,
}

impl StateMachine for Bad {
    type Command = Write;
    type Answer = Answer;
    const NO_SIDE_EFFECTS: bool = true;

    fn apply(&mut self, command: Write, rules: u32) -> Answer {
        self.registers.surcharge += u64::from(self.registers.count < REWRITTEN.get());
        self.registers.apply(command, rules)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Release {
    Old,
    New,
    Bad,
}

impl Release {
    pub(super) fn replicate(
        self,
        id: u64,
        raft: &mut Raft<Troubled, u64>,
    ) -> (Handle, LocalBoxFuture<'static, ()>) {
        macro_rules! replicate {
            ($release:path) => {{
                let (handle, applying) = raft.replicate();
                ($release(handle), NODE.scope(id, applying).boxed_local())
            }};
        }
        match self {
            Self::Old => replicate!(Handle::Old),
            Self::New => replicate!(Handle::New),
            Self::Bad => replicate!(Handle::Bad),
        }
    }

    /// Only a bad release may exit with an error, which must name the way out.
    pub(super) fn check_exit<T>(self, result: Result<T, impl Debug>) {
        if let Err(error) = result {
            let error = format!("{error:?}");
            let is_refusal = error.contains("start the release that ran before");
            assert!(
                self == Self::Bad && is_refusal,
                "{self:?} has exited: {error}"
            );
        }
    }
}

#[derive(Clone)]
pub(super) enum Handle {
    Old(ReplicatedHandle<Registers>),
    New(ReplicatedHandle<New>),
    Bad(ReplicatedHandle<Bad>),
}

/// Evaluates `$body` with the handle of any release. `$wrap` is its variant, and `$view` leads from its state to the registers.
macro_rules! any {
    ($handle:expr, |$it:ident, $wrap:pat, $view:pat_param| $body:expr) => {
        match $handle {
            Handle::Old($it) => {
                let ($wrap, $view): (_, fn(&Registers) -> &Registers) = (Handle::Old, |it| it);
                $body
            }
            Handle::New($it) => {
                let ($wrap, $view): (_, fn(&New) -> &Registers) = (Handle::New, |it| &it.registers);
                $body
            }
            Handle::Bad($it) => {
                let ($wrap, $view): (_, fn(&Bad) -> &Registers) = (Handle::Bad, |it| &it.registers);
                $body
            }
        }
    };
}

impl Handle {
    pub(super) fn unfenced(&self) -> Self {
        any!(self, |it, wrap, _| wrap(it.unfenced()))
    }

    pub(super) fn with_timeout(&self, timeout: Duration) -> Self {
        any!(self, |it, wrap, _| wrap(it.with_timeout(timeout)))
    }

    pub(super) fn during<I>(&self, term: &Term<I>) -> Self {
        any!(self, |it, wrap, _| wrap(it.during(term)))
    }

    pub(super) async fn write(&self, command: Write) -> Result<Answer, RequestError> {
        match self {
            Self::Old(it) => it.write(command).await,
            Self::New(it) => it.write(NewWrite::Known(command)).await,
            Self::Bad(it) => it.write(command).await,
        }
    }

    pub(super) async fn read<R>(
        &self,
        read: impl FnOnce(&Registers) -> R,
    ) -> Result<R, RequestError> {
        any!(self, |it, _, view| it.read(|it| read(view(it))).await)
    }

    pub(super) async fn read_stale<R>(&self, read: fn(&Registers) -> R) -> Result<R, RequestError> {
        any!(self, |it, _, view| it.read_stale(|it| read(view(it))).await)
    }

    pub(super) fn changes(&self, select: fn(&Registers) -> u64) -> LocalBoxStream<'static, u64> {
        any!(self, |it, _, view| it
            .changes(move |it| select(view(it)))
            .boxed_local())
    }

    pub(super) async fn ended(&self) {
        any!(self, |it, _, _| it.ended().await);
    }

    pub(super) fn is_ready(&self) -> bool {
        any!(self, |it, _, _| it.is_ready())
    }

    pub(super) fn is_caught_up(&self) -> bool {
        any!(self, |it, _, _| it.is_caught_up())
    }
}

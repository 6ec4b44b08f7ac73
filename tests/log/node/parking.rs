//! The contract of every future and stream of a handle or client: whatever its owner does with it, nobody else is blocked.
//!
//! A [`Row`] describes one method. [`check`] polls its future up to each point at which it returns `Pending`, and then parks it, drops it,
//! or moves it to another task. The node and other callers must make progress, and the future itself must still complete.

mod bytes;
mod election;
mod remote;
mod typed;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, MaybeDone, join_all, maybe_done};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, unconstrained};
use tokio::time::{sleep, timeout};

use crate::ms;

/// A running node with its handles.
trait World: Clone + Send + 'static {
    /// Whether a command calls [`on_command`] on the test's thread.
    const HAS_COMMANDS: bool = false;

    async fn start(tasks: &mut Tasks) -> Self;

    /// Makes one round of requests, and asserts that they succeed.
    async fn work(&self);
}

/// The tasks of a world. They end when this value is dropped.
#[derive(Default)]
struct Tasks(Vec<AbortHandle>);

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output: Send> + Send + 'static) {
        self.0.push(tokio::spawn(task).abort_handle());
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(AbortHandle::abort);
    }
}

/// One method of a handle. Its future asserts its own result.
struct Row<W> {
    name: &'static str,
    call: Box<dyn Fn(W) -> BoxFuture<'static, ()>>,
    /// How many calls are made at once in a second run. Choose more than the node's queues can hold.
    crowd: usize,
    /// The call completes only when the node stops.
    awaits_stop: bool,
}

fn row<W: 'static, F>(name: &'static str, crowd: usize, call: fn(W) -> F) -> Row<W>
where
    F: Future<Output = ()> + Send + 'static,
{
    Row {
        name,
        call: Box::new(move |world| unconstrained(call(world)).boxed()),
        crowd,
        awaits_stop: false,
    }
}

impl<W> Row<W> {
    fn until_stop(self) -> Self {
        Self {
            awaits_stop: true,
            ..self
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Fate {
    Parked,
    Dropped,
    Moved,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    copies: usize,
    /// Each poll happens in the middle of a command, as it can on another thread.
    is_during_command: bool,
    polls: usize,
    fate: Fate,
}

#[derive(Clone, Copy)]
struct Limits {
    /// A future that is not woken within this time waits for other callers.
    wake: Duration,
    /// Work that takes longer is blocked.
    progress: Duration,
}

/// For a paused clock. No timeout of the crate may be what ends a wait.
const VIRTUAL: Limits = Limits {
    wake: Duration::from_millis(1),
    progress: Duration::from_millis(1_500),
};

/// For sockets and threads, however busy the machine is.
const REAL: Limits = Limits {
    wake: Duration::from_secs(120),
    progress: Duration::from_secs(120),
};

thread_local! {
    static ON_COMMAND: RefCell<Option<Box<dyn FnOnce()>>> = const { RefCell::new(None) };
}

/// A state machine calls this while it has locked its state.
fn on_command() {
    if let Some(hook) = ON_COMMAND.take() {
        hook();
    }
}

/// The copies of a call. The first one tells how far they have come.
#[derive(Clone)]
struct Calls {
    futures: Rc<RefCell<Vec<MaybeDone<BoxFuture<'static, ()>>>>>,
    first_woken: Arc<Woken>,
}

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Calls {
    fn poll(&self) {
        let first = Waker::from(Arc::clone(&self.first_woken));
        for (index, future) in self.futures.borrow_mut().iter_mut().enumerate() {
            let waker = if index == 0 { &first } else { Waker::noop() };
            let _ = future.poll_unpin(&mut Context::from_waker(waker));
        }
    }

    async fn is_woken_within(&self, limit: Duration) -> bool {
        timeout(limit, self.first_woken.0.notified()).await.is_ok()
    }

    /// Polls the calls as the case says. Returns `false` if they complete first, or are not woken often enough.
    async fn advance(&self, world: &impl World, case: Case, limits: Limits) -> bool {
        for poll in 0..case.polls {
            if poll > 0 && !self.is_woken_within(limits.wake).await {
                world.work().await;
                if !self.is_woken_within(limits.wake).await {
                    return false;
                }
            }
            if case.is_during_command {
                let calls = self.clone();
                ON_COMMAND.set(Some(Box::new(move || calls.poll())));
                world.work().await;
                assert!(ON_COMMAND.take().is_none(), "the work has run no command");
            } else {
                self.poll();
            }
            if !matches!(self.futures.borrow()[0], MaybeDone::Future(_)) {
                return false;
            }
        }
        true
    }
}

/// Keeps other callers working until `future` completes.
async fn beside_work<T>(world: &impl World, future: impl Future<Output = T>) -> T {
    let work = async {
        loop {
            sleep(ms(1)).await;
            world.work().await;
        }
    };
    tokio::select! { biased; output = future => output, never = work => never }
}

/// Returns `false` if the future has no such point.
async fn run<W: World>(row: &Row<W>, case: Case, limits: Limits) -> bool {
    let mut tasks = Tasks::default();
    let world = W::start(&mut tasks).await;
    let futures = (0..case.copies).map(|_| maybe_done((row.call)(world.clone())));
    let calls = Calls {
        futures: Rc::new(RefCell::new(futures.collect())),
        first_woken: Arc::default(),
    };
    let test = async {
        if !calls.advance(&world, case, limits).await {
            return false;
        }
        let futures = calls.futures.take();
        let rest = match case.fate {
            Fate::Parked => join_all(futures).map(drop).boxed(),
            Fate::Dropped => {
                drop(futures);
                async {}.boxed()
            }
            Fate::Moved => tokio::spawn(join_all(futures))
                .map(|ended| drop(ended.unwrap()))
                .boxed(),
        };
        world.work().await;
        world.work().await;
        if row.awaits_stop {
            drop((tasks, world));
            rest.await;
        } else {
            beside_work(&world, (row.call)(world.clone())).await;
            beside_work(&world, rest).await;
        }
        true
    };
    let has_point = timeout(limits.progress, test).await;
    has_point.unwrap_or_else(|_| panic!("`{}` blocks or is blocked: {case:?}", row.name))
}

/// Returns `false` if the future has no such point.
async fn run_all_fates<W: World>(row: &Row<W>, case: Case, limits: Limits) -> bool {
    for fate in [Fate::Parked, Fate::Dropped, Fate::Moved] {
        if !run(row, Case { fate, ..case }, limits).await {
            return false;
        }
    }
    true
}

/// A future that other callers' work keeps waking has no last point, and the later ones repeat the earlier ones.
const MAX_POLLS: usize = 6;

async fn check<W: World>(limits: Limits, rows: impl IntoIterator<Item = Row<W>>) {
    for row in rows {
        let mut variants = vec![(1, false), (row.crowd, false)];
        variants.extend(W::HAS_COMMANDS.then_some((1, true)));
        for (copies, is_during_command) in variants {
            for polls in 1..=MAX_POLLS {
                let case = Case {
                    copies,
                    is_during_command,
                    polls,
                    fate: Fate::Parked,
                };
                if !run_all_fates(&row, case, limits).await {
                    let is_untested = polls == 1 && !is_during_command;
                    assert!(!is_untested, "`{}` never waits", row.name);
                    break;
                }
            }
        }
    }
}

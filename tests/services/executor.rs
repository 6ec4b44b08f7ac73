//! Runs the tasks of simulated processes in a fixed order, and freezes or kills all tasks of one process.
//!
//! tokio's own scheduler will not do, because a `watch` channel wakes its receivers in random order.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use tokio::time::Instant;

/// Identifies one start of a replica.
pub(crate) type Pid = usize;

/// The polls at one instant after which a task counts as spinning.
const MAX_POLLS: u32 = 100_000;

struct Task {
    /// `None` for the network, the clients and the script.
    process: Option<Pid>,
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

#[derive(Default)]
struct Queue {
    woken: Mutex<BTreeSet<u64>>,
    runtime: AtomicWaker,
}

struct TaskWaker(u64, Arc<Queue>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.woken.lock().unwrap().insert(self.0);
        self.1.runtime.wake();
    }
}

#[derive(Default)]
struct State {
    tasks: BTreeMap<u64, Task>,
    spawned: u64,
    /// A process is listed once for each stall, because stalls can overlap.
    frozen: Vec<Pid>,
    dead: BTreeSet<Pid>,
    is_finished: bool,
}

#[derive(Default)]
pub(crate) struct Executor {
    state: RefCell<State>,
    queue: Arc<Queue>,
}

impl Executor {
    pub(crate) fn spawn(&self, process: Option<Pid>, future: impl Future<Output = ()> + 'static) {
        let mut state = self.state.borrow_mut();
        state.spawned += 1;
        let number = state.spawned;
        let waker = Waker::from(Arc::new(TaskWaker(number, Arc::clone(&self.queue))));
        waker.wake_by_ref();
        let future = Box::pin(future);
        let task = Task {
            process,
            future,
            waker,
        };
        state.tasks.insert(number, task);
    }

    pub(crate) fn freeze(&self, process: Pid) {
        self.state.borrow_mut().frozen.push(process);
    }

    pub(crate) fn thaw(&self, process: Pid) {
        let mut state = self.state.borrow_mut();
        let at = state.frozen.iter().position(|it| *it == process);
        state.frozen.remove(at.expect("the process is frozen"));
        drop(state);
        self.wake(process);
    }

    /// Drops the tasks of the process, without polling them again.
    pub(crate) fn end(&self, process: Pid) {
        self.state.borrow_mut().dead.insert(process);
        self.wake(process);
    }

    pub(crate) fn is_alive(&self, process: Pid) -> bool {
        !self.state.borrow().dead.contains(&process)
    }

    pub(crate) fn is_frozen(&self, process: Pid) -> bool {
        self.state.borrow().frozen.contains(&process)
    }

    pub(crate) fn finish(&self) {
        self.state.borrow_mut().is_finished = true;
    }

    fn wake(&self, process: Pid) {
        let state = self.state.borrow();
        let tasks = state.tasks.values();
        for task in tasks.filter(|it| it.process == Some(process)) {
            task.waker.wake_by_ref();
        }
    }

    /// Runs until [`finish`](Self::finish). Calls `after` with the process of each task that it has polled or dropped.
    pub(crate) async fn run(&self, after: impl Fn(Option<Pid>)) {
        let (mut instant, mut polls, mut last) = (Instant::now(), 0, 0);
        let run = poll_fn(|cx| {
            self.queue.runtime.register(cx.waker());
            while let Some(number) = self.next_after(last) {
                last = number;
                if std::mem::replace(&mut instant, Instant::now()) != instant {
                    polls = 0;
                }
                polls += 1;
                assert!(polls < MAX_POLLS, "a task spins");
                after(self.step(number));
                if self.state.borrow().is_finished {
                    return Poll::Ready(());
                }
            }
            Poll::Pending
        });
        tokio::task::coop::unconstrained(run).await;
    }

    /// Takes turns, so that a task that wakes itself starves no other.
    fn next_after(&self, last: u64) -> Option<u64> {
        let mut woken = self.queue.woken.lock().unwrap();
        let next = *woken.range(last + 1..).next().or(woken.first())?;
        woken.take(&next)
    }

    fn step(&self, number: u64) -> Option<Pid> {
        let mut task = self.state.borrow_mut().tasks.remove(&number)?;
        let process = task.process;
        if process.is_some_and(|it| !self.is_alive(it)) {
            return process;
        }
        let is_frozen = process.is_some_and(|it| self.is_frozen(it));
        let mut cx = Context::from_waker(&task.waker);
        if is_frozen || task.future.as_mut().poll(&mut cx).is_pending() {
            self.state.borrow_mut().tasks.insert(number, task);
        }
        process
    }

    /// Drops all tasks, which refer to their world.
    pub(crate) fn clear(&self) {
        let tasks = std::mem::take(&mut self.state.borrow_mut().tasks);
        drop(tasks);
    }
}

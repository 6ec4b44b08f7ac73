//! Blocking work on threads of its own.
//!
//! tokio's pool for blocking work belongs to the whole program. A service can fill it for seconds, and a vote that waits there
//! costs the cluster its leader. The end of a runtime also waits for that pool.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::runtime::clock::is_paused;

/// The result of blocking work. An error: the work has panicked. Nothing of it is visible then, so its owner stays unwind safe.
pub(crate) type Answer<T> = AssertUnwindSafe<oneshot::Receiver<T>>;

/// Runs work on a new thread. Dropping the answer does not stop the work.
#[expect(clippy::disallowed_methods, reason = "the home of blocking work")]
pub(crate) fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Answer<T>> {
    let (answer, answered) = oneshot::channel();
    let work = move || {
        // Nobody may wait any more.
        let _ = answer.send(work());
    };
    thread::Builder::new().name(name.to_owned()).spawn(work)?;
    Ok(AssertUnwindSafe(answered))
}

/// Polls a future that computes for long on a new thread. Dropping the call drops the future.
///
/// The future may use the sockets of the caller's runtime. It must use no timer, because a timer panics if the runtime ends first.
#[cfg(feature = "postgres")]
#[expect(clippy::disallowed_methods, reason = "the home of blocking work")]
pub(crate) async fn drive<T: Send + 'static>(
    name: &str,
    work: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    use std::task::Poll;

    let runtime = Handle::try_current().map_err(io::Error::other)?;
    let (mut caller, _waiting) = oneshot::channel::<()>();
    let mut work = Box::pin(work);
    let work = std::future::poll_fn(move |cx| match caller.poll_closed(cx) {
        Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::Interrupted.into())),
        Poll::Pending => work.as_mut().poll(cx).map(Ok),
    });
    let answer = run(name, move || runtime.block_on(work))?;
    answer.await.map_err(io::Error::other)?
}

/// Runs a future on a new thread with a runtime of its own, so that it can block without delaying any other task. Dropping the answer
/// does not stop the future.
#[cfg(feature = "replicated")]
#[expect(clippy::disallowed_methods, reason = "the home of blocking work")]
pub(crate) fn isolate(
    name: &str,
    work: impl Future<Output = ()> + Send + 'static,
) -> io::Result<Answer<io::Result<()>>> {
    use tracing::Instrument;

    let work = work.in_current_span();
    run(name, move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(work);
        Ok(())
    })
}

/// Makes `work` run with the caller's tokio runtime and tracing span, on whichever thread. The user's code may spawn tasks and log.
#[cfg(feature = "raft")]
pub(crate) fn with_context<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let (runtime, span) = (Handle::try_current(), tracing::Span::current());
    move || {
        let _runtime = runtime.as_ref().map(Handle::enter);
        span.in_scope(work)
    }
}

/// Lets blocking work wait. Never call it in a future.
#[expect(clippy::disallowed_methods, reason = "the home of blocking work")]
pub(crate) fn pause(time: std::time::Duration) {
    thread::sleep(time);
}

type Task = Box<dyn FnOnce() + Send>;

/// How many tasks can wait for a [`Worker`]. Its owner waits for an answer before it begins another task of the same kind.
const QUEUE: usize = 4;

/// A thread that does one task after the other. It ends after its last task when this value was dropped.
#[derive(Debug)]
pub(crate) struct Worker(SyncSender<Task>);

impl Worker {
    pub(crate) fn start(name: &str) -> io::Result<Self> {
        let (tasks, queue) = sync_channel::<Task>(QUEUE);
        run(name, move || queue.into_iter().for_each(|task| task()))?;
        Ok(Self(tasks))
    }

    /// Starts a worker that also calls `check` once per `period`, between tasks and while it is idle.
    #[cfg(feature = "raft-redb")]
    pub(crate) fn with_check(
        name: &str,
        period: std::time::Duration,
        mut check: impl FnMut() + Send + 'static,
    ) -> io::Result<Self> {
        use std::sync::mpsc::RecvTimeoutError;

        use crate::runtime::clock::now;

        let (tasks, queue) = sync_channel::<Task>(QUEUE);
        run(name, move || {
            loop {
                let due = now() + period;
                while let Some(left) = due.checked_duration_since(now()) {
                    match queue.recv_timeout(left) {
                        Ok(task) => task(),
                        Err(RecvTimeoutError::Timeout) => break,
                        Err(RecvTimeoutError::Disconnected) => return,
                    }
                }
                check();
            }
        })?;
        Ok(Self(tasks))
    }

    /// Begins a task, or gives an error as the answer if the thread has ended by a panic.
    #[expect(clippy::disallowed_methods, reason = "the home of blocking work")]
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Answer<T> {
        let (answer, answered) = oneshot::channel();
        let task = Box::new(move || {
            let _ = answer.send(work());
        });
        if is_paused()
            && let Ok(runtime) = Handle::try_current()
        {
            // In a test, a paused clock jumps ahead when all tasks are idle. Only work in tokio's own blocking pool holds it back.
            runtime.spawn_blocking(task);
        } else {
            let _ = self.0.try_send(task);
        }
        AssertUnwindSafe(answered)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use tokio::runtime::Builder;

    use super::*;

    /// For how long anything is waited for. Nothing takes that long, however busy the machine is.
    const PATIENCE: Duration = Duration::from_secs(120);

    #[test]
    fn work_neither_needs_the_shared_pool_nor_delays_the_end_of_the_runtime() {
        let (stop, stopped) = channel::<()>();
        let (end, ended) = channel();
        let program = thread::spawn(move || {
            let runtime = Builder::new_current_thread()
                .max_blocking_threads(1)
                .build()
                .unwrap();
            let (go, gone) = channel::<()>();
            runtime.spawn_blocking(move || gone.recv());
            let worker = Worker::start("test").unwrap();
            assert_eq!(runtime.block_on(worker.run(|| 7)), Ok(7));
            let _hangs = worker.run(move || stopped.recv());
            go.send(()).unwrap();
            drop(runtime);
            end.send(()).unwrap();
        });
        ended.recv_timeout(PATIENCE).unwrap();
        stop.send(()).unwrap();
        program.join().unwrap();
    }

    #[test]
    fn a_dropped_worker_finishes_its_tasks_and_ends() {
        let worker = Worker::start("test").unwrap();
        let (done, all_done) = channel();
        for number in 0..QUEUE {
            let done = done.clone();
            drop(worker.run(move || done.send(number)));
        }
        drop((worker, done));
        let all: Vec<_> = all_done.iter().collect();
        assert_eq!(all, Vec::from_iter(0..QUEUE));
    }

    #[test]
    fn a_panic_is_an_error_for_this_task_and_all_later_ones() {
        let worker = Worker::start("test").unwrap();
        for _ in 0..2 {
            let answer = worker.run(|| panic!("on purpose"));
            assert!(answer.0.blocking_recv().is_err());
        }
    }
}

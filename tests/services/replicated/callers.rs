//! The users of the handles: callers that write and read, and one watcher of the changes in each process.

use std::rc::Rc;

use futures::{FutureExt, StreamExt};
use stateright::semantics::SequentialSpec;
use streamraft::replicated::RequestError;
use tokio::time::{sleep, timeout};

use super::ms;
use super::order::Began;
use super::process::Process;
use super::releases::Handle;
use super::state::Write;
use super::world::{Event, Phase, World};
use crate::linear::book::Key;
use crate::linear::history::{Op, Register, Ret, Value};

/// Makes one request after the other, each on a random node, until the run is over.
pub(super) async fn call(world: &World) {
    while world.phase.get() != Phase::Over {
        let is_stable = world.phase.get() == Phase::Stable;
        let process = world.process(world.any_node());
        request(world, &process, is_stable).await;
        sleep(ms(1 + world.up_to(if is_stable { 100 } else { 60 }))).await;
    }
}

/// Makes a random request, and records its outcome. If `is_stable`, only a crashed node may fail it, and a stopping one refuse it.
pub(super) async fn request(world: &World, process: &Process, is_stable: bool) {
    let (key, op, number) = {
        let (mut book, mut rng) = (world.book.borrow_mut(), world.rng.borrow_mut());
        let key = book.pick(&mut rng);
        let (op, number) = book.ask(key, 450, &mut rng);
        (key, op, number)
    };
    let (mut handle, mut dropped_after) = (process.handle.clone(), ms(60_000));
    if process.holds_terms.get() {
        handle = handle.unfenced();
    }
    if !is_stable {
        handle = handle.with_timeout(ms(world.pick(&[5, 100, 400, 1_000, 3_000])));
        if world.chance(80) {
            dropped_after = ms(world.up_to(20));
        }
    }
    let was_stopping = process.is_stopping();
    let result = timeout(dropped_after, perform(world, &handle, key, op)).await;
    if is_stable && world.executor.is_alive(process.pids[0]) {
        let is_refused = was_stopping && result == Ok(Err(RequestError::Stopped));
        assert!(
            is_refused || matches!(result, Ok(Ok(_))),
            "node {} has a quorum, but failed {op:?}: {result:?}",
            process.id
        );
    }
    let (mut book, asked) = (world.book.borrow_mut(), (key, op, number));
    match (result, op.value()) {
        (Ok(Ok(ret)), None) => {
            world.count(Event::Read);
            book.told(asked, ret);
        }
        (Ok(Ok(ret)), Some(_)) => {
            world.count(match process.is_stopping() {
                true => Event::WriteAnsweredWhileStopping,
                false => Event::Write,
            });
            book.told(asked, ret);
        }
        (_, None) => world.count(Event::ReadFailed),
        (Ok(Err(error)), Some(value)) if !error.may_have_been_applied() => {
            world.count(match error {
                RequestError::Stopped => Event::WriteRefused,
                RequestError::Unavailable(_) => Event::WriteNeverSent,
                _ => panic!("{error}"),
            });
            world.order.borrow_mut().on_refused(value);
            book.given_up(asked, false);
        }
        (result, Some(_)) => {
            world.count(result.map_or(Event::WriteDropped, |_| Event::WriteUnknown));
            book.given_up(asked, true);
        }
    }
}

async fn perform(world: &World, handle: &Handle, key: Key, op: Op) -> Result<Ret, RequestError> {
    let began = world.order.borrow().begin();
    let write = async |command: Write, value: Value| {
        if value.is_multiple_of(32) {
            // Behind this many writes that were dropped at once, the state machine's task encodes the command.
            for _ in 0..128 {
                handle.write(Write::Put(key, value)).now_or_never();
            }
        }
        let (position, previous) = handle.write(command).await?;
        world.order.borrow_mut().on_write(began, value, position);
        Ok(Register(previous).invoke(&op))
    };
    match op {
        Op::Put(value) => write(Write::Put(key, value), value).await,
        Op::Cas(expected, value) => write(Write::Cas(key, expected, value), value).await,
        Op::Get => {
            let read = handle.read(|state| (state.count, state.values.get(&key).copied()));
            let (count, value) = read.await?;
            world.order.borrow_mut().on_read(began, count);
            Ok(Ret::Got(value))
        }
    }
}

/// Checks that the changes include everything from before the start of the process, and never go backwards.
pub(super) async fn watch(world: Rc<World>, process: Rc<Process>, started: Began) {
    let mut counts = process.handle.changes(|state| state.count);
    while let Some(count) = counts.next().await {
        let last = process.watched.replace(Some(count));
        assert!(last < Some(count), "changes went from {last:?} to {count}");
        world.order.borrow_mut().on_read(started, count);
    }
}

//! The leader's job, which reads the last invoice number and then writes the next one. `Registers` checks the order of those writes.

use std::cell::Cell;
use std::rc::Rc;

use futures::StreamExt;
use streamraft::replicated::RequestError;
use streamraft::{Id, Leadership, Term};
use tokio::time::sleep;

use super::ms;
use super::process::Process;
use super::releases::Handle;
use super::state::Write;
use super::world::{Event, Phase, World};
use crate::linear::history::Value;

thread_local! {
    /// Identifies the last write of any job. These values lie far above those of the callers.
    pub(super) static LAST_VALUE: Cell<Value> = const { Cell::new(0) };
}

/// Runs the job of one process, in one of the forms whose writes are bound.
pub(super) async fn run<I: Id>(world: Rc<World>, process: Rc<Process>, view: Leadership<I>) {
    let handle = &process.handle;
    let (form, tasks) = (world.up_to(3), Rc::new(()));
    let spawn = |handle: Handle, term| {
        let (own, process, tasks) = (Rc::clone(&world), Rc::clone(&process), Rc::clone(&tasks));
        let pid = process.pids[0];
        // The executor is one task to tokio, so a plain handle is bound to the oldest term that any of these tasks still holds.
        let shares_task = move || form == 2 && Rc::strong_count(&tasks) > 2;
        let task = async move { bill(&own, &process, &handle, term, shares_task).await };
        world.executor.spawn(Some(pid), task);
    };
    process.holds_terms.set(form > 0);
    match form {
        0 => {
            view.each(async |term| bill(&world, &process, handle, term, || false).await)
                .await;
        }
        // Nothing cancels the tasks of the other forms when the lease is lost.
        1 => view.each(async |term| spawn(handle.clone(), term)).await,
        2 => {
            view.terms()
                .for_each(async |term| spawn(handle.clone(), term))
                .await;
        }
        _ => {
            view.terms()
                .for_each(async |term| spawn(handle.during(&term), term))
                .await;
        }
    }
}

/// Works until the term ends, or until the first error, after which the last number is uncertain.
async fn bill<I: Id>(
    world: &World,
    process: &Process,
    handle: &Handle,
    mut term: Term<I>,
    shares_task: impl Fn() -> bool,
) {
    while term.tick(world.job_interval.get()).await {
        let Ok(last) = handle.read(|state| state.invoice).await else {
            return;
        };
        let is_stuck = world.chance(50) && world.job_gets_stuck.get();
        // The longer pause outlasts a failover, and the drain timeout.
        sleep(ms(world.up_to(if is_stuck { 800 } else { 5 }))).await;
        if world.phase.get() == Phase::Over {
            return;
        }
        let (token, value) = (
            term.token(),
            (1 << 40) + LAST_VALUE.replace(LAST_VALUE.get() + 1),
        );
        let (began, is_bound_to_older) = (world.order.borrow().begin(), shares_task());
        let result = handle
            .write(Write::Invoice(token.get(), last + 1, value))
            .await;
        let has_ended = process.leadership.token() != Some(token);
        match result {
            Ok((position, _)) => {
                world.count(if has_ended {
                    Event::JobWriteOutlivedTerm
                } else {
                    Event::JobWrite
                });
                world.order.borrow_mut().on_write(began, value, position);
            }
            Err(error) if error.may_have_been_applied() => return,
            Err(error) => {
                if error == RequestError::TermEnded {
                    assert!(
                        has_ended || is_bound_to_older,
                        "a write was refused during its term {token}"
                    );
                    world.count(Event::JobWriteFenced);
                }
                return world.order.borrow_mut().on_refused(value);
            }
        }
    }
}

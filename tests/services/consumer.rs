//! A consumer that takes batches from a queue through a gate, beside the other features of a plan.

use std::cell::Cell;
use std::pin::pin;

use futures::future::{LocalBoxFuture, select};
use futures::prelude::*;
use streamraft::Term;
use tokio::time::sleep;

use crate::application::App;
use crate::ledger::{Subject, Unit};
use crate::plan::{Plan, Work};
use crate::rules::Safety;
use crate::timeline::ms;

/// Where the consumer gets its terms.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Consumer {
    Each,
    Terms,
}

/// Adds a consumer to a quarter of the plans.
pub(crate) fn add(mut plan: Plan) -> Plan {
    plan.features.consumer = match plan.seed % 16 {
        0 | 4 => Some(Consumer::Each),
        8 | 12 => Some(Consumer::Terms),
        _ => None,
    };
    plan
}

/// An endless queue of numbered items. A subscription begins after the last committed item.
#[derive(Default)]
pub(crate) struct Queue {
    committed: Cell<u64>,
    delivered: Cell<u64>,
}

impl App {
    pub(crate) fn consumer(&self) -> Option<LocalBoxFuture<'static, ()>> {
        let (view, app) = (self.process.leadership.named("consumer"), self.clone());
        Some(match self.world.plan.features.consumer? {
            Consumer::Each => view
                .each(async move |term| app.consume(term).await)
                .boxed_local(),
            Consumer::Terms => {
                // A stream cannot cancel the work, so the application does.
                let consume = move |term: Term| {
                    let (app, token) = (app.clone(), term.token());
                    async move {
                        let lost = app.process.leadership.lost(token);
                        select(pin!(lost), pin!(app.consume(term))).await;
                    }
                };
                view.terms().for_each(consume).boxed_local()
            }
        })
    }

    /// A batch is almost always incomplete when a handover begins, and holds no `Term`.
    async fn consume(&self, term: Term) {
        let (world, pid, token) = (&self.world, self.process.pid, term.token());
        let queue = &world.queue;
        // The source reports an error before every fifth item, and the consumer keeps going.
        let error = |item| (item % 5 == 0).then_some(Err(()));
        let items = (queue.committed.get()..).flat_map(|it| error(it).into_iter().chain([Ok(it)]));
        let items = stream::iter(items).and_then(async |item| {
            sleep(ms(150)).await;
            if queue.delivered.replace(item + 1) > item && world.plan.is_gentle() {
                let text = format!("p{pid} gets item {item} again");
                world.ledger.fail(Safety::RepeatedItem, text);
            }
            Ok(item)
        });
        let items = term.try_gate(items).map_ok(|(_, item)| item);
        let batches = items.flat_map(stream::iter).chunks(4);
        drop(term);
        let commit = async |batch: Vec<u64>| {
            // A batch that the database refuses goes to a dead-letter queue, so it is committed too.
            let unit = Unit::of_leader(Subject::Consumer);
            let _ = self.work(unit, token, Work::Quick).await;
            for item in batch {
                let expected = queue.committed.replace(item + 1);
                if item != expected {
                    let text = format!("p{pid} commits item {item} instead of {expected}");
                    world.ledger.fail(Safety::LostItem, text);
                }
            }
        };
        batches.for_each(commit).await;
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn planned_handovers_repeat_no_item_and_faults_lose_none() {
    use crate::plan::{Event, Features, Target};
    use crate::scenarios::{SECOND, plan};

    let restart = (2, Event::Restart(Target::Leader));
    let faults = [
        (2, Event::Kill(Target::Leader, SECOND)),
        (4, Event::Stall(Target::Leader, 2 * SECOND)),
    ];
    for consumer in [Consumer::Each, Consumer::Terms] {
        let features = Features {
            consumer: Some(consumer),
            ..Features::default()
        };
        crate::check(&plan(features.clone(), &[restart, restart]));
        crate::check(&plan(features, &faults));
    }
}

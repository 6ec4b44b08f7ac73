//! Requests and jobs that write through a cache. Their writes can fail, be cancelled and arrive late, and none may be lost.
//!
//! Each write stores an absolute count, and the database checks only its token. So a stale cache or a late write destroys a change.

use std::pin::pin;
use std::rc::Rc;

use futures::channel::oneshot;
use futures::future::{Either, select};
use rand::RngExt;
use streamraft::{StateGuard, Token};
use tokio::time::{sleep, timeout};

use crate::application::{App, Counters, Failure};
use crate::ledger::{Subject, Unit};
use crate::plan::{Event, Features, Plan, Target, Work, millis};
use crate::rules::Safety;
use crate::scenarios::{QUICK, SECOND, plan};
use crate::timeline::Key;

/// Makes the state of a third of the plans a cache.
pub(crate) fn add(mut plan: Plan) -> Plan {
    plan.features.is_cache = plan.features.state.is_some() && plan.seed % 3 == 2;
    plan
}

impl App {
    /// Adds one to this counter, and returns whether that was acknowledged.
    pub(crate) async fn write_through(
        &self,
        guard: &StateGuard<Counters>,
        share: Option<u32>,
        key: Key,
    ) -> bool {
        let (ledger, id) = (&self.world.ledger, (self.process.pid, share, guard.token()));
        let write = pin!(async {
            let (subject, keys, began) = (Subject::Write, vec![key], ledger.now());
            let entry = ledger.begin(
                id.0,
                Unit {
                    subject,
                    share,
                    keys,
                },
                id.2,
            );
            let _turn = guard.state().turn.lock().await;
            let write = guard.write_through(async {
                let count = guard.state().counts.borrow()[&key] + 1;
                self.send(key, id.2, count).await?;
                guard.state().counts.borrow_mut().insert(key, count);
                ledger.on_write(id, key, count, began);
                Ok(())
            });
            // A client that disconnects cancels its request.
            let is_stored = matches!(timeout(SECOND, write).await, Ok(Ok(())));
            if !is_stored {
                (ledger.timeline().lease(id, began).stale_at).get_or_insert(ledger.now());
            }
            entry.finish(is_stored);
            is_stored
        });
        matches!(
            select(pin!(guard.lost()), write).await,
            Either::Right((true, _))
        )
    }

    /// The database carries on with a statement whose caller has gone.
    async fn send(&self, key: Key, token: Token, count: u64) -> Result<(), Failure> {
        let (world, features) = (Rc::clone(&self.world), &self.world.plan.features);
        let (is_hit, is_sent): (bool, bool) =
            world.random(|rng| (rng.random_bool(0.1), rng.random()));
        let (most, is_broken) = match features.saves.or(features.state) {
            _ if features.shares_database && self.process.register.is_down() => (3_000, true),
            Some(Work::Slow) if is_hit => (200, false),
            _ if !world.is_troubled.get() => (20, false),
            Some(Work::Broken) => (3_000, true),
            Some(Work::Failing) if is_hit => (3_000, true),
            Some(Work::Hanging) if is_hit => (3_000, false),
            _ => (20, false),
        };
        let (answer, answered) = oneshot::channel();
        self.world.executor.spawn(None, async move {
            sleep(world.random(|rng| millis(rng, 1, most))).await;
            if is_broken && !is_sent {
                return;
            }
            let before = world.database.count(key);
            let result = world.database.update(key, (token, 0), Some(count));
            if result.is_ok() && count != before + 1 {
                let text = format!("{token} has replaced {before} with {count} for {key:?}");
                world.ledger.fail(Safety::LostWrite, text);
            }
            let _ = answer.send(result);
        });
        if is_broken {
            return Err("the connection was reset".into());
        }
        answered.await?.map(drop)
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_cache_loses_nothing_in_a_crash_whether_its_writes_work_or_fail_or_are_cancelled() {
    for writes in [Work::Quick, Work::Failing, Work::Hanging] {
        let features = Features {
            job: QUICK,
            leader_requests: QUICK,
            key_requests: QUICK,
            state: QUICK,
            saves: Some(writes),
            is_cache: true,
            jobs_use_state: true,
            ..Features::default()
        };
        let ledger = crate::check(&plan(
            features,
            &[(15, Event::Kill(Target::Leader, SECOND))],
        ));
        let history = ledger.history();
        let has_reloaded = history.contains("until the state is loaded again");
        assert_eq!(has_reloaded, writes != Work::Quick, "{writes:?}\n{history}");
    }
}

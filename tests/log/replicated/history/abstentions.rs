//! A node that cannot compute its digest abstains from the comparison, and tries again.

use std::cell::Cell;

use serde::ser::Error;
use serde::{Deserialize, Serialize, Serializer};
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use support::traces::listen;
use tracing::Level;

use super::{Lenient, order};
use crate::ms;
use crate::replicated::{short_log, start, three};

thread_local! {
    static FAILS: Cell<bool> = const { Cell::new(false) };
}

/// Like `Orders`, but it cannot be encoded while [`FAILS`] is set.
#[derive(Default, Serialize, Deserialize)]
struct Flaky<const MIN: u64> {
    #[serde(serialize_with = "unless_failing")]
    amounts: Vec<u64>,
}

fn unless_failing<S: Serializer>(amounts: &[u64], to: S) -> Result<S::Ok, S::Error> {
    match FAILS.get() {
        true => Err(S::Error::custom("the test wants it")),
        false => amounts.serialize(to),
    }
}

impl<const MIN: u64> StateMachine for Flaky<MIN> {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, _: u32) {
        self.amounts.extend((amount >= MIN).then_some(amount));
    }
}

#[tokio::test(start_paused = true)]
async fn failed_digests_outvote_nobody() {
    let (log, _guard) = listen(Level::WARN);
    let (mut group, [_, b, c], [leader, ..]) = three::<Lenient>(short_log()).await;
    let followers = [b, c].map(|id| start::<Flaky<0>>(&mut group, id));
    order(&mut group, &leader).await;
    FAILS.set(true);
    group.run(ms(20_000)).await;
    FAILS.set(false);
    assert!(leader.is_ready() && followers.iter().all(ReplicatedHandle::is_ready));
    assert_ne!(log.count("the state cannot be compared"), 0);
    assert_eq!(log.count("ERROR"), 0, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_failed_digest_is_repeated_although_nobody_writes() {
    for role in [0, 1] {
        let (mut group, ids, [.., orders]) = three::<Lenient>(short_log()).await;
        let wrong = start::<Flaky<10>>(&mut group, ids[role]);
        order(&mut group, &orders).await;
        FAILS.set(true);
        group.run(ms(8_000)).await;
        FAILS.set(false);
        assert!(wrong.is_ready());
        group.run(ms(12_000)).await;
        assert!(!wrong.is_ready() && orders.is_ready(), "role {role}");
    }
}

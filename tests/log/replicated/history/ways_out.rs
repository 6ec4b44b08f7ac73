//! Each way out that a refusal names, on real disks. `history.rs` has the rollback of a changed `apply`.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use streamraft::ReplicaConfig;
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use support::folder::Folder;
use support::traces::listen_everywhere;
use tokio::sync::Barrier;
use tracing::Level;

use super::edits::Counting;
use super::{Lenient, run};
use crate::replicated::nodes::{alone, cluster};

fn value_in(error: &str) -> &str {
    error.split('"').nth(1).unwrap()
}

/// Writes these amounts, and reads. If the node refuses its data, the result is its error.
async fn visit<T: StateMachine<Command = u64>, R>(
    config: ReplicaConfig,
    amounts: std::ops::Range<u64>,
    read: fn(&T) -> R,
    all: &Barrier,
) -> Result<R, String> {
    let work = async |handle: ReplicatedHandle<T>| {
        if handle.caught_up().await.is_err() {
            pending::<()>().await;
        }
        for amount in amounts {
            handle.write(amount).await.unwrap();
        }
        all.wait().await;
        let found = handle.read(read).await.unwrap();
        all.wait().await;
        found
    };
    run(config, work).await
}

#[tokio::test]
async fn a_single_node_rolls_back_a_new_field_only_with_the_value_in_its_error() {
    if !support::program::in_own_process(256) {
        return;
    }
    let (folder, one, log) = (
        Folder::new(),
        Barrier::new(1),
        listen_everywhere(Level::WARN),
    );
    let old = |config, amounts| visit(config, amounts, Lenient::count, &one);
    let new = |config, amounts| {
        visit(
            config,
            amounts,
            |it: &Counting| (it.amounts.len(), it.count),
            &one,
        )
    };
    let config = alone(&folder);
    assert_eq!(old(config.clone(), 0..20).await, Ok(20));
    assert_eq!(new(config.clone(), 0..1).await, Ok((21, 1)));
    let error = old(config.clone(), 0..0).await.unwrap_err();
    assert!(error.contains("the field `count`"), "{error}");
    assert_eq!(new(config.clone(), 0..0).await, Ok((21, 1)));

    let accepting = config.clone().accept_mismatch(value_in(&error));
    assert_eq!(old(accepting.clone(), 0..1).await, Ok(22));
    assert_eq!(log.count("loads the snapshot although"), 1);
    assert_eq!(old(config.clone(), 0..0).await, Ok(22));
    // The value accepts no later loss.
    assert_eq!(new(config, 0..1).await, Ok((23, 1)));
    old(accepting, 0..0).await.unwrap_err();
}

/// `Lenient` with a new field, whose default is not empty.
#[derive(Serialize, Deserialize)]
#[serde(default)]
struct Limited {
    amounts: Vec<u64>,
    limit: u64,
}

impl Default for Limited {
    fn default() -> Self {
        let (amounts, limit) = (Vec::new(), 100);
        Self { amounts, limit }
    }
}

impl StateMachine for Limited {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, _: u32) {
        self.amounts.push(amount);
    }
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_new_field_is_deployed_and_rolled_back_after_a_checkpoint_of_release_0_2() {
    if !support::program::in_own_process(256) {
        return;
    }
    let (folder, all) = (Folder::new(), Barrier::new(3));
    let (configs, _ports) = cluster(&folder);
    for round in 1..=3 {
        let visits = configs.clone().map(async |config| match round {
            2 => visit(config, 0..3, |it: &Limited| it.amounts.len(), &all).await,
            _ => visit(config, 0..3, Lenient::count, &all).await,
        });
        assert_eq!(
            futures::future::try_join_all(visits).await,
            Ok(vec![9 * round; 3])
        );
        if round > 1 {
            continue;
        }
        for node in ["a.node", "b.node", "c.node"] {
            // That release wrote no more of the file.
            let file = std::fs::File::options()
                .write(true)
                .open(folder.join(node).join("commit"));
            file.unwrap().set_len(57).unwrap();
        }
    }
}

/// Unless it is fixed, its total differs on each node and in each run.
#[derive(Default, Serialize, Deserialize)]
struct Stock<const IS_FIXED: bool> {
    prices: Vec<u64>,
    total: u64,
}

impl<const IS_FIXED: bool> StateMachine for Stock<IS_FIXED> {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, price: u64, _: u32) {
        static NOISE: AtomicU64 = AtomicU64::new(1);
        self.prices.push(price);
        self.total = self.prices.iter().sum::<u64>()
            + u64::from(!IS_FIXED) * NOISE.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn nodes_that_are_all_down_after_a_nondeterministic_apply_come_back_with_every_write() {
    async fn visit_all<const IS_FIXED: bool>(
        configs: &[ReplicaConfig; 3],
        count: u64,
    ) -> Vec<Result<(usize, u64), String>> {
        let (all, read) = (Barrier::new(3), |it: &Stock<IS_FIXED>| {
            (it.prices.len(), it.total)
        });
        join_all(configs.clone().map(|it| visit(it, 0..count, read, &all))).await
    }

    if !support::program::in_own_process(256) {
        return;
    }
    // The nodes must stop before their first comparison, or they store no digest.
    support::clock::ignore_stalls();
    let folder = Folder::new();
    let (configs, _ports) = cluster(&folder);
    assert!(
        visit_all::<false>(&configs, 3)
            .await
            .iter()
            .all(Result::is_ok)
    );
    let errors = visit_all::<false>(&configs, 0).await.into_iter();
    let errors = Vec::from_iter(errors.map(Result::unwrap_err));
    for error in &errors {
        assert!(
            error.contains("same executable") && error.contains("not deterministic"),
            "{error}"
        );
        assert!(!error.contains("release that ran before"), "{error}");
    }
    let values = Vec::from_iter(errors.iter().map(|it| value_in(it))).join(",");
    let accepting = configs.map(|it| it.accept_mismatch(&values));
    assert_eq!(visit_all::<true>(&accepting, 0).await, vec![Ok((9, 9)); 3]);
}

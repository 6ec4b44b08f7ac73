//! Releases with different types in one cluster, and the stored formats.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use streamraft::raft::LogLimits;
use streamraft::replicated::StateMachine;
use support::traces::listen;
use tracing::Level;

use super::{Bank, deposit, pad, restart, short_log, start, three};
use crate::ms;
use crate::node::Group;

/// The next release of [`Bank`]: its fields are reordered, and rules 2 add fees.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NewBank {
    #[serde(default)]
    fees: u64,
    notes: Vec<String>,
    #[serde(default = "usual_limit")]
    limit: u64,
    pub(super) accounts: BTreeMap<String, u64>,
}

fn usual_limit() -> u64 {
    100
}

impl Default for NewBank {
    fn default() -> Self {
        Self {
            fees: 0,
            notes: Vec::new(),
            limit: usual_limit(),
            accounts: BTreeMap::new(),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum NewCommand {
    Pad(String),
    Deposit {
        amount: u64,
        #[serde(default)]
        fee: u64,
        to: String,
    },
}

impl StateMachine for NewBank {
    type Command = NewCommand;
    type Answer = u64;
    const RULES: u32 = 2;

    fn apply(&mut self, command: NewCommand, rules: u32) -> u64 {
        if let NewCommand::Deposit { amount, fee, to } = command {
            *self.accounts.entry(to).or_default() += amount;
            self.fees += if rules >= 2 { fee } else { 0 };
        }
        self.accounts.values().sum()
    }
}

pub(super) fn with_fee(fee: u64) -> NewCommand {
    let to = "alice".to_owned();
    NewCommand::Deposit { amount: 1, fee, to }
}

fn upgrade(group: &mut Group, id: u64) -> streamraft::replicated::ReplicatedHandle<NewBank> {
    let store = group.nodes.remove(&id).unwrap().into_store();
    restart(group, id, store)
}

#[tokio::test(start_paused = true)]
async fn a_rolling_update_adds_fields_without_an_error_and_can_be_rolled_back() {
    let (log, _guard) = listen(Level::ERROR);
    let (mut group, ids, [old, ..]) = three::<Bank>(short_log()).await;
    group.until(old.write(deposit(1))).await.unwrap();
    let new = upgrade(&mut group, ids[1]);
    assert_eq!(group.until(new.write(with_fee(0))).await, Ok(2));
    group.until(old.write(pad(1_040_000))).await.unwrap();
    group.until(old.write(pad(20_000))).await.unwrap();
    group.run(ms(12_000)).await;
    assert!(
        group.nodes[&ids[1]]
            .log()
            .snapshot()
            .unwrap()
            .position
            .index
            > 5
    );
    assert_eq!(new.rules(), 1, "two members lack rules 2");

    // The old release reads the snapshot that the new one has written.
    let store = group.nodes.remove(&ids[1]).unwrap().into_store();
    let rolled_back = restart::<Bank>(&mut group, ids[1], store);
    assert_eq!(group.until(rolled_back.read(Bank::total)).await, Ok(2));

    let mut upgraded = Vec::new();
    for id in ids {
        upgraded.push(upgrade(&mut group, id));
        group.run(ms(2_000)).await;
    }
    assert_eq!(upgraded[0].rules(), 2);
    assert_eq!(group.until(upgraded[0].write(with_fee(7))).await, Ok(3));
    let read = upgraded[2].read(|bank| (bank.fees, bank.limit));
    assert_eq!(group.until(read).await, Ok((7, 100)));
    assert_eq!(log.lines(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_down_and_would_drop_a_field_stops_and_continues_after_its_upgrade() {
    let (mut group, [first, second, old], _) = three::<Bank>(short_log()).await;
    let store = group.nodes[&old].store().shared();
    let away = group.nodes.remove(&old).unwrap().into_store();
    let [new, _] = [first, second].map(|id| upgrade(&mut group, id));
    assert_eq!(group.until(new.write(with_fee(7))).await, Ok(1));
    restart::<Bank>(&mut group, old, away);
    group.run(ms(500)).await;
    let [(id, error)] = &group.failures[..] else {
        panic!("{:?}", group.failures)
    };
    let error = error.to_string();
    assert!(
        *id == old
            && error.contains("`fee`")
            && error.contains("start the release that wrote the command"),
        "{error}"
    );
    let upgraded = restart::<NewBank>(&mut group, old, store);
    assert_eq!(group.until(upgraded.write(with_fee(0))).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn the_first_command_of_a_new_cluster_runs_under_the_newest_rules() {
    let mut group = Group::new(3, LogLimits::default());
    let banks = [1, 2, 3].map(|id| start::<NewBank>(&mut group, id));
    let writes = futures::future::try_join_all(banks.iter().map(|bank| bank.write(with_fee(1))));
    group.until(writes).await.unwrap();
    assert_eq!(group.until(banks[0].read(|bank| bank.fees)).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_replica_with_another_state_is_named() {
    /// Ignores the amount.
    #[derive(Default, Serialize, Deserialize)]
    struct Wrong(Bank);
    impl StateMachine for Wrong {
        type Command = super::Command;
        type Answer = u64;
        fn apply(&mut self, _: super::Command, rules: u32) -> u64 {
            self.0.apply(deposit(1), rules)
        }
    }
    let (mut group, [leader, wrong, _], [bank, ..]) = three::<Bank>(short_log()).await;
    let _wrong = start::<Wrong>(&mut group, wrong);
    group.until(bank.write(deposit(2))).await.unwrap();
    group.run(ms(12_000)).await;
    let differing: Vec<_> = group.nodes[&leader]
        .differing()
        .map(|(id, _)| *id)
        .collect();
    assert_eq!(differing, [wrong]);
}

#[tokio::test(start_paused = true)]
async fn json_values_are_stored_in_commands_and_snapshots() {
    #[derive(Default, Serialize, Deserialize)]
    struct Settings(BTreeMap<String, Value>);
    impl StateMachine for Settings {
        type Command = (String, Value);
        type Answer = Option<Value>;
        fn apply(&mut self, (key, value): (String, Value), _: u32) -> Option<Value> {
            self.0.insert(key, value)
        }
    }
    let (mut group, [_, follower, _], [settings, ..]) = three::<Settings>(short_log()).await;
    let theme = |round: u64| json!({"css": "x".repeat(100_000), "sizes": [round, null, 0.5]});
    for round in 0..25 {
        let before = group
            .until(settings.write(("theme".into(), theme(round))))
            .await;
        assert_eq!(before, Ok(round.checked_sub(1).map(theme)));
    }
    group.run(ms(1_000)).await;
    assert!(group.nodes[&follower].log().purged().index > 10);
    let restarted = start::<Settings>(&mut group, follower);
    let read = restarted.read(|settings| settings.0["theme"].clone());
    assert_eq!(group.until(read).await, Ok(theme(24)));
}

#[tokio::test(start_paused = true)]
async fn a_log_of_the_other_api_stops_the_node_instead_of_being_skipped() {
    let mut group = Group::new(1, LogLimits::default());
    group.run(ms(200)).await;
    group.until(group.client(1).session()).await.unwrap();
    let bank = start::<Bank>(&mut group, 1);
    group.until(bank.ended()).await;
    assert!(group.failures[0].1.to_string().contains("byte-level API"));

    let mut group = Group::new(1, LogLimits::default());
    let bank = start::<Bank>(&mut group, 1);
    group.until(bank.write(deposit(1))).await.unwrap();
    let (_, applying) = group
        .nodes
        .get_mut(&1)
        .unwrap()
        .state_machine(0_u8, |_, _| "");
    group.until(applying).await;
    assert_eq!(group.ended, [1]);
}

//! Mistakes of an owner are refused. The error names the field, the value and the rule, and nothing changes.

use std::time::Duration;

use futures::{FutureExt, SinkExt};
use streamraft::groups::{Elections, Groups};
use streamraft::{Command, Config, ConfigError, Error};

use crate::cluster::ms;
use crate::groups::hand::{Core, ELECTION, Machine, busy, config, config_of};
use crate::groups::world::{World, now};
use crate::node::hand::drain;

/// A setting that differs from the common ones, and the start of its error.
type Differing = (fn(Config<u64>) -> Config<u64>, &'static str);

const DIFFERING: [Differing; 8] = [
    (
        |config| config.cluster("bills"),
        "cluster: a different name: ",
    ),
    (
        |config| config.election_timeout(2 * ELECTION),
        "election_timeout: 2s: ",
    ),
    (
        |config| config.random_timeout(ms(301)),
        "random_timeout: 301ms: ",
    ),
    (
        |config| config.heartbeat_interval(ms(101)),
        "heartbeat_interval: 101ms: ",
    ),
    (
        |config| config.leadership_timeout(ms(999)),
        "leadership_timeout: 999ms: ",
    ),
    (
        |config| config.max_clock_drift(0.2),
        "max_clock_drift (shown as the lease): 400ms: ",
    ),
    (
        |config| config.lease_duration(ms(999)),
        "lease_duration: 999ms: ",
    ),
    (|config| config.witness(9), "witness: Some(9): "),
];

/// Inserts a group that must be refused. Returns the error's text.
fn refused(machine: &mut Machine, key: u64, config: Config<u64>) -> String {
    let before: Core = machine.get_ref().clone();
    let error = machine.insert(key, config).expect_err("it must be refused");
    assert!(*machine.get_ref() == before, "{error}: nothing has changed");
    error.to_string()
}

#[tokio::test(start_paused = true)]
async fn insert_names_the_setting_that_differs_from_other_groups() {
    let mut machine = busy();
    for (differ, field) in DIFFERING {
        let words = refused(&mut machine, 9, differ(config(1, 3)));
        println!("{words}");
        let rule = "it must be the same in all groups, as it was given to Groups::new (";
        assert!(words.starts_with(&format!("{field}{rule}")), "{words}");
    }
    let words = refused(&mut machine, 9, config(2, 3));
    assert!(words.starts_with("node_id: "), "{words}");
    let taken = refused(&mut machine, 7, config(1, 3));
    assert_eq!(taken, "group 7: the key is already in use");
    // Settings that a single node refuses give the same error here.
    let bad = config(1, 3).heartbeat_interval(Duration::ZERO);
    let words = refused(&mut machine, 9, bad.clone());
    assert_eq!(
        Some(words),
        bad.check().err().map(|error| error.to_string())
    );
    machine
        .insert(9, config_of(1, [1, 5, 6]).leader_priority(3).seed(1))
        .expect("these may differ");
    machine.stop();
    let words = refused(&mut machine, 10, config(1, 3));
    assert_eq!(words, "the groups were stopped: no group can be added");
}

#[test]
fn groups_new_rejects_invalid_settings() {
    let bad = config(1, 3).heartbeat_interval(2 * ELECTION);
    let expected = bad.check().expect_err("longer than the election timeout");
    assert_eq!(Groups::<u64, u64>::new(&bad).err(), Some(expected.clone()));
    assert_eq!(Elections::<u64, u64>::new(&bad, 1).err(), Some(expected));
    let error: Box<dyn std::error::Error> = Box::new(ConfigError::GroupsStopped);
    assert!(error.source().is_none());
}

/// A command that cannot be carried out, and its error.
type Refused = (&'static str, u64, Command<u64>, &'static str);

#[tokio::test(start_paused = true)]
async fn a_rejected_command_gives_its_reason_and_changes_nothing() {
    let cases: [Refused; 6] = [
        (
            "no such group",
            99,
            Command::Resign,
            "group 99: this node has no such group",
        ),
        (
            "twice",
            8,
            Command::SetNodes(vec![1, 1, 2]),
            "nodes: 1 is listed twice",
        ),
        ("nobody", 8, Command::SetNodes(vec![]), "nodes: "),
        ("not leading", 7, Command::Transfer(2), "transfer: "),
        ("to itself", 8, Command::Transfer(1), "transfer: "),
        ("to a stranger", 8, Command::Transfer(5), "transfer: "),
    ];
    for (what, key, command, words) in cases {
        let mut machine = busy();
        let before = machine.get_ref().clone();
        let error = machine
            .send((key, command).into())
            .now_or_never()
            .expect("ready")
            .expect_err(what);
        println!("{what}: {error}");
        assert!(error.to_string().starts_with(words), "{what}: {error}");
        assert!(*machine.get_ref() == before, "{what}: nothing has changed");
        assert_eq!(drain(&mut machine), [], "{what}");
    }
    let mut machine = busy();
    let unknown = Error::UnknownGroup {
        group: "99".to_owned(),
    };
    assert_eq!(machine.set_nodes(&99, [1]), Err(unknown.clone()));
    assert_eq!(machine.transfer(&99, 2), Err(unknown));
    assert_eq!(
        (
            machine.remove(&99),
            machine.state(&99),
            machine.is_leader(&99)
        ),
        (None, None, false)
    );
}

#[tokio::test(start_paused = true)]
async fn invalid_calls_do_not_disturb_idle_groups() {
    let mut world = World::with(3, 0..9);
    world.rest(0..9).await;
    world.spoke.clear();
    for _ in 0..10 {
        for id in 1..=3 {
            let machine = world.machine(id);
            assert!(machine.insert(4, config(id, 3)).is_err());
            assert!(machine.insert(9, config(id, 3).cluster("bills")).is_err());
            assert!(machine.set_nodes(&4, [1, 1]).is_err());
            assert!(machine.transfer(&4, 77).is_err());
        }
        world.run(ELECTION / 3).await;
        assert_eq!(world.led(now(), 0..9), 9);
    }
    assert!(world.spoke.is_empty(), "{:?}", world.spoke);
}

//! A leader is elected whenever one is possible.

use std::time::Duration;

use streamraft::{Command, Config, ConfigError, Election, LogPosition, NodeType};

use crate::cluster::{Failed, delay, ms, set_position, state, tuned};
use crate::one::{One, ask_vote_marked, heartbeat, heartbeat_response, is_pre_vote_request, saved};
use support::seeds::seeds;

/// etcd-io/etcd#8501: with pre-vote, a node of a high term and a short log and one of a low term and a long log dropped
/// each other's messages and never elected anyone.
#[test]
fn etcd_8501_a_short_log_in_a_high_term_does_not_block_an_election() -> Result<(), Failed> {
    for seed in seeds(5) {
        let nodes = tuned(1..=3, |config| match config.node_id() {
            1 => config.restore(saved(9, Some(3), 3)),
            _ => config.restore(saved(3, None, 3)),
        });
        let mut cluster = nodes.conditions(delay(1, 10)).build(seed)?;
        cluster.lose_power(&3)?;
        set_position(&mut cluster, &[1], LogPosition::new(1, 1))?;
        set_position(&mut cluster, &[2], LogPosition::new(2, 5))?;

        let leader = cluster.settle(ms(4_000))?;

        assert_eq!(leader, 2, "only its log is long enough");
        assert_eq!(state(&cluster, 2).term(), 10);
    }
    Ok(())
}

/// In an older crate, a leader that stepped down never campaigned again.
#[test]
fn a_leader_that_stepped_down_campaigns_again() {
    let step_downs = [
        "no quorum",
        "a newer term",
        "a newer leader",
        "resigned",
        "handed over",
    ];
    for reason in step_downs {
        let mut node = One::leader_with_lease(3);
        match reason {
            "no quorum" => drop(node.wait(ms(1_000))),
            "a newer term" => drop(node.receive(2, 5, heartbeat_response(0))),
            "a newer leader" => drop(node.receive(2, 5, heartbeat(0))),
            "resigned" => drop(node.command(Command::Resign).expect("it leads")),
            _ => drop(node.receive(2, 2, ask_vote_marked())),
        }
        assert_ne!(node.state().node_type(), NodeType::Leader, "{reason}");

        let out = node.wait(ms(2_000));

        let asked = out.receivers(is_pre_vote_request);
        assert!(asked.contains(&2) && asked.contains(&3), "{reason}");
    }
}

/// In an older crate, a random timeout under a millisecond ended the node silently.
#[test]
fn a_random_timeout_of_any_size_elects_a_leader() -> Result<(), Failed> {
    for nanos in [1, 2, 999, 1_000, 999_999, 1_000_000] {
        let spread = Duration::from_nanos(nanos);
        let nodes = tuned(1..=3, move |config| config.random_timeout(spread));
        let mut cluster = nodes.conditions(delay(0, 3)).build(nanos)?;
        cluster.settle(ms(20_000))?;
        assert_eq!(cluster.world().running().count(), 3);
    }
    let none = Config::with_id(1, [1, 2, 3])
        .expect("good so far")
        .random_timeout(Duration::ZERO);
    let refused = Election::new(none, std::time::Instant::now()).expect_err("it says so at once");
    assert_eq!(
        refused,
        ConfigError::RandomTimeout {
            value: Duration::ZERO
        }
    );
    Ok(())
}

/// In an older crate, a cluster of one never elected itself.
#[test]
fn a_cluster_of_one_elects_itself() {
    let config = Config::with_id(1, [1]).expect("good settings");
    let mut node = One::new(config);
    let out = node.wait(Duration::ZERO);
    let shown = out.states();
    let last = shown.last().expect("it says so");
    assert_eq!((last.node_type(), last.term()), (NodeType::Leader, 1));
    assert!(last.is_leader_at(node.now));
    assert_eq!(last.hard_state().voted_for(), Some(&1));

    let out = node.wait(ms(60_000));
    assert!(node.leads());
    assert_eq!(out.0, [], "nobody to tell, and nothing new");
}

//! Saved states that no node can have written.

use futures::StreamExt;
use streamraft::store::MemoryStore;
use streamraft::{Config, ConfigError, HardState, Membership, TinyRaft};

use crate::config::{config, explains, refusal};

#[test]
fn a_restored_term_too_close_to_the_maximum_is_refused() {
    let membership = Membership::initial(["a", "b", "c"].map(|name| name.parse().expect("a name")));
    for term in [u64::MAX, u64::MAX - 1, u64::MAX - (1 << 40) + 1] {
        let saved = HardState::new(term, None, membership.clone());
        let error = refusal(
            &config().restore(saved),
            [
                "restore",
                &term.to_string(),
                "no cluster can reach this term",
            ],
        );
        assert_eq!(error, ConfigError::RestoredTerm { term });
    }
}

/// The node has only the list of its first start, and would wait for a cluster that may never be founded.
#[tokio::test(start_paused = true)]
async fn a_node_whose_cluster_was_never_founded_must_be_in_its_list() {
    let disk = MemoryStore::new();
    let start = |nodes: [u64; 3]| Config::with_id(1, nodes).expect("good settings");
    let mut node = TinyRaft::new(start([1, 2, 3]))
        .expect("good settings")
        .durable(disk.clone());
    node.next().await;
    let saved = disk.saved().expect("a state");
    assert_eq!(saved.membership().cluster_id, 0);
    let error = TinyRaft::new(start([2, 3, 4]).restore(saved)).expect_err("it lacks itself");
    let node_id = "1".to_owned();
    assert_eq!(error, ConfigError::SelfMissing { node_id });
}

#[test]
fn a_restored_membership_that_no_node_could_have_saved_is_refused() {
    let good = Membership::initial([1_u64, 2, 3]);
    let changed = |change: fn(&mut Membership<u64>)| {
        let mut membership = good.clone();
        change(&mut membership);
        membership
    };
    let bad = [
        changed(|of| of.voters = vec![2, 1, 3]),
        changed(|of| of.voters = vec![1, 1, 2]),
        changed(|of| of.learners = vec![5, 4]),
        changed(|of| of.learners = vec![1]),
        changed(|of| of.target = vec![2, 1]),
        changed(|of| of.voters = (0..1_025).collect()),
        changed(|of| of.learners = (10..1_032).collect()),
        changed(|of| of.target = (0..1_025).collect()),
        // Newer than the term that it was saved with.
        changed(|of| of.version.term = 8),
    ];
    for membership in bad {
        let config = Config::with_id(1, [1, 2, 3]).expect("good settings");
        let membership_version = membership.version;
        let error = TinyRaft::new(config.restore(HardState::new(7, None, membership)))
            .expect_err("it breaks a rule");
        assert_eq!(
            error,
            ConfigError::RestoredMembership { membership_version }
        );
        explains(
            &error,
            [
                "restore",
                &membership_version.to_string(),
                "no node can have saved",
            ],
        );
    }
}

/// The version could not grow any more, so two lists of voters would have the same version.
#[test]
fn a_restored_version_too_close_to_the_maximum_is_refused() {
    for version in [u64::MAX, u64::MAX - 1] {
        let mut membership = Membership::initial([1_u64, 2, 3]);
        membership.version.number = version;
        let membership_version = membership.version;
        let config = Config::with_id(1, [1, 2, 3]).expect("good settings");
        let made = TinyRaft::new(config.restore(HardState::new(7, None, membership)));
        let error = made.expect_err("it breaks a rule");
        assert_eq!(
            error,
            ConfigError::RestoredMembership { membership_version }
        );
    }
}

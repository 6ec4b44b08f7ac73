//! Settings and requests that are accepted, but can cost the cluster its majority later.

use streamraft::groups::Groups;
use streamraft::raft::{LogLimits, LogStore, MemoryLog, Raft};
use streamraft::{Config, HardState, Membership, TinyRaft};
use support::traces::listen;
use tracing::Level;

use super::status_log::assert_count;
use super::world::{Kind, WITNESS, World};

#[tokio::test(start_paused = true)]
async fn only_groups_warn_once_if_they_are_restored_with_bootstrap() {
    let saved = HardState::new(7, None, Membership::initial([1_u64]));
    let plain = Config::with_id(1, [1]).unwrap();
    for (config, saved, warnings) in [
        (plain.clone().bootstrap(), None, 0),
        (plain.clone(), Some(saved.clone()), 0),
        (plain.bootstrap(), Some(saved), 1),
    ] {
        let (log, _guard) = listen(Level::WARN);
        let mut store = MemoryLog::new();
        saved.iter().for_each(|it| store.save(it));
        let _with_log = Raft::new(config.clone(), LogLimits::default(), store).unwrap();
        let config = config.restore(saved);
        let _node = TinyRaft::new(config.clone()).unwrap();
        let mut groups = Groups::new(&config).unwrap();
        (0..100_u64).for_each(|key| groups.insert(key, config.clone()).unwrap());
        assert_count(&log, "`bootstrap` is still set", warnings);
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_without_the_witness_gets_one_warning_whose_remedy_works() {
    for id in [1, 2] {
        let (world, ..) = World::stable(Kind::Witness, 2).await;
        let (log, _guard) = listen(Level::WARN);
        let (all, replicas) = (&[1, 2, WITNESS][..], &[1, 2][..]);
        for (list, warnings) in [(all, 0), (replicas, 1), (replicas, 1), (all, 1)] {
            world.node(id).request(list).await.unwrap();
            assert!(world.has_leader_of(list).await);
            assert_count(&log, "omit the witness", warnings);
        }
    }
}

//! Replicas that share a register and nothing else, under random faults.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use streamraft::NodeType;
use streamraft::register_election::Settings;
use streamraft::sim::{Builder, Cluster, Event, Invariant, Protocol, World};

use crate::cluster::ms;
use support::cores::run_random;

/// The number of seeds in a plain `cargo test`.
const FEW: u64 = 5;

/// One to five machines. In some runs, a rolling update is under way, and each machine has settings of its own.
pub(crate) fn cluster(seed: u64) -> Builder<impl Protocol<Id = u64>> {
    // Only the last one leaves room for the longest promise.
    let lifetime = [600, 900, 1_500, 4_800][seed as usize / 4 % 4];
    let drain = [0, 0, 150, 600][seed as usize / 15 % 4];
    let standbys = [3, 2, 1, 3][seed as usize / 60 % 4];
    let is_mixed = (seed / 7).is_multiple_of(4);
    let shares = [0, 5, 2, 9][seed as usize / 3 % 4];
    let hold = [600, 300, 1_200][seed as usize / 2 % 3];
    let calm = [0, 700, 2_000][seed as usize / 11 % 3];
    // Some clocks are minutes ahead.
    let minutes = (seed / 13).is_multiple_of(3);
    Cluster::register_elections(1..=1 + seed % 5, 9, move |id| {
        let percent = if is_mixed {
            [100, 200, 50, 140, 70][*id as usize % 5]
        } else {
            100
        };
        Settings {
            promise: ms(150 * percent / 100),
            lifetime: ms(lifetime * percent / 100),
            drain_timeout: ms(drain),
            members: standbys,
            // A rolling update that changes the number of shares is under way.
            shares: shares + u32::from(is_mixed && shares > 0 && id % 2 == 0),
            hold: ms(hold),
            calm: ms(calm),
            date: if minutes { id % 3 * 60 * 512 } else { 0 },
            ..Settings::default()
        }
    })
}

#[test]
fn no_random_fault_breaks_an_invariant_of_replicas_with_a_register() {
    run_random("simulation of a register", FEW, cluster);
}

/// In this run, a standby sends a takeover, loses the register for good, and keeps answering the next leader.
#[test]
fn a_standby_that_cannot_confirm_its_leader_breaks_no_invariant() {
    cluster(2_603).run(2_603).unwrap();
}

/// In these runs, the write for a failed health check reveals a restored backup, and the check has recovered meanwhile.
#[test]
fn a_leader_restores_a_lost_record_even_if_it_has_no_other_reason_to_write() {
    for seed in [101_564_749, 101_564_950] {
        cluster(seed).run(seed).unwrap();
    }
}

/// In this run, the leader's clock jumps ahead of its standby's.
#[test]
fn a_leader_whose_clock_jumps_ahead_goes_by_its_readings() {
    cluster(156).run(156).unwrap();
}

/// In this run, a leader writes a new token and crashes before it gets the answer. A follower then reads that record.
#[test]
fn a_follower_may_name_a_leader_that_never_learned_of_its_token() {
    let terms = Rc::<RefCell<Terms>>::default();
    let shared = Rc::clone(&terms);
    let cluster = cluster(12_757_749).invariant(move || Recorder(Rc::clone(&shared)));
    cluster.run(12_757_749).unwrap();
    let Terms { named, shown } = &*terms.borrow();
    assert!(!named.is_subset(shown), "choose a seed with such a crash");
}

/// The terms and leaders that any node has named, and those that the leader has shown itself.
#[derive(Debug, Default)]
struct Terms {
    named: BTreeSet<(u64, u64)>,
    shown: BTreeSet<(u64, u64)>,
}

#[derive(Debug)]
struct Recorder(Rc<RefCell<Terms>>);

impl<P: Protocol<Id = u64>> Invariant<P> for Recorder {
    fn name(&self) -> &'static str {
        "a record of the leaders"
    }

    fn check(&mut self, event: &Event<'_, P>, world: &World<P>) -> Result<(), String> {
        if let Event::Drained { node } = event
            && let Some(state) = world.state(node)
        {
            let mut terms = self.0.borrow_mut();
            terms
                .named
                .extend(state.leader().map(|it| (state.term(), *it)));
            if state.node_type() == NodeType::Leader {
                terms.shown.insert((state.term(), **node));
            }
        }
        Ok(())
    }
}

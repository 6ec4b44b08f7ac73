//! An election succeeds although each of its four saves outlasts the election timeout.

use streamraft::sim::Conditions;

use super::{Service, peers};
use crate::cluster::ms;

#[test]
fn a_failover_takes_less_than_five_slow_saves() {
    for (count, save) in [(3, 1_000), (3, 5_000), (5, 5_000)] {
        let mut service = peers(count);
        (service.0).set_conditions(Conditions::good().disk(ms(save * 9 / 10), ms(save)));
        let took = service.failover();
        assert!(took < u128::from(save) * 5, "{count}, {save} ms: {took} ms");
        let holder = service.holder();
        service.run(60_000);
        assert_eq!(service.holder(), holder);
    }
}

#[test]
fn a_candidate_keeps_its_term_while_its_only_voter_saves() {
    for offset in 1..=2 {
        let mut service = peers(3);
        let (leader, term) = service.await_lease();
        service.0.stall(&((leader + offset - 1) % 3 + 1), ms(6_000));
        let took = service.failover();
        assert!(took < 7_000, "{took} ms");
        assert_eq!(service.await_lease().1, term + 1);
    }
}

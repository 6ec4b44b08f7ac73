//! Heartbeat rounds of one leadership do not count for another, even of the same node.

use streamraft::MessageKind;

use crate::one::{HEARTBEAT, One, heartbeat};

/// A node leads for the second time, and a heartbeat of its first leadership arrives late. A follower that
/// answers it has not heard the second leadership lately, and withholds its vote for neither.
#[test]
fn an_answer_to_an_older_terms_heartbeat_extends_no_lease() {
    let mut leader = One::leader_with_lease(3);
    leader.wait(HEARTBEAT);
    let before = leader.state().lease();
    let sent = u64::try_from(HEARTBEAT.as_micros()).expect("it is short");

    let mut follower = One::follower(2, 3, 1, 1);
    let answer = follower.receive(1, 0, heartbeat(sent)).to(1);
    let [(1, heartbeat_response @ MessageKind::HeartbeatResponse { .. })] = answer.as_slice()
    else {
        panic!("it tells the newer term: {answer:?}");
    };
    let late = leader.receive(2, 1, heartbeat_response.clone());
    assert!(late.states().is_empty());
    assert_eq!(leader.state().lease(), before);

    let answer = follower.receive(1, 1, heartbeat(sent)).to(1);
    leader.receive(2, 1, answer[0].1.clone());
    assert!(leader.state().lease() > before, "this one counts");
}

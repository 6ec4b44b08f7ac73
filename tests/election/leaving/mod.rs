//! A leader that transfers, resigns or stops finishes its work and hands over.

mod drain;
mod old_handovers;
mod overlaps;
mod pairs;
mod resign;
mod step_down;
mod timeout_now;
mod transfer;

use streamraft::Command;

use crate::one::{ELECTION_TIMEOUT, One, heartbeat_response, vote};

/// Node 2 votes for this candidate, and answers its first heartbeat.
fn elect(node: &mut One) {
    let term = node.state().term();
    node.receive(2, term, vote(true));
    node.receive(2, term, heartbeat_response(0));
    assert!(node.leads());
}

/// Node 2 ignores this many transfers, and elects the leader again after each one.
fn fail_transfers(node: &mut One, count: usize) {
    for _ in 0..count {
        node.command(Command::Transfer(2)).expect("it leads");
        node.wait_answered(ELECTION_TIMEOUT, &[3]);
        elect(node);
    }
}

//! A fault that a peer keeps repeating is logged less and less often, but is logged at once if it returns after 15 minutes.

use std::sync::Arc;
use std::time::Duration;

use streamraft::{Config, Inbound, Membership, MembershipVersion, Message, MessageKind};
use support::traces::listen;
use tracing::Level;

use crate::one::{One, beat, heartbeat, heartbeat_response, held, learn, round};

const CALM_PERIOD: Duration = Duration::from_secs(900);

/// Causes a fault 100 times, and once more after `calm` has let a calm period pass.
fn assert_returns(text: &str, mut node: One, calm: fn(&mut One), mut fault: impl FnMut(&mut One)) {
    let (log, _guard) = listen(Level::INFO);
    for _ in 0..100 {
        fault(&mut node);
    }
    assert_eq!(log.count(text), 7, "{:#?}", log.lines());
    calm(&mut node);
    log.take();
    fault(&mut node);
    assert_eq!(log.count(text), 1, "{:#?}", log.lines());
}

fn skip_a_while(node: &mut One) {
    node.now += CALM_PERIOD;
}

fn follower() -> One {
    One::follower(1, 3, 2, 5)
}

fn deliver(node: &mut One, from: u64, message: Message<u64>) {
    let input = Inbound::FromNode(from, message);
    node.election.handle(node.now, input).unwrap();
    node.drain();
}

/// Node 1 sends a heartbeat as the leader of a cluster that it has founded with node 2.
fn hear_cluster(node: &mut One, cluster_id: u32) {
    let mut membership = Membership::initial([1, 2]);
    membership.version = MembershipVersion::new(3, 4);
    let disk = node.state().hard_state().disk();
    (membership.cluster_id, membership.disks) = (cluster_id, [13, disk].into());
    let message = Message::new(3, membership.version, heartbeat(0)).with_origin(cluster_id, 13);
    deliver(node, 1, message.with_membership(Arc::new(membership)));
}

fn new_node(id: u64) -> One {
    One::new(Config::with_id(id, [1, id]).unwrap().restore(None))
}

#[test]
fn a_second_leader_is_logged_again() {
    let mut round = 0;
    assert_returns("two leaders", follower(), skip_a_while, |node| {
        round += 1;
        node.receive(2, 5, heartbeat(round));
        node.receive(3, 5, heartbeat(round + 1));
    });
}

#[test]
fn a_message_of_a_newer_release_is_logged_again() {
    assert_returns("a newer release", follower(), skip_a_while, |node| {
        node.receive(2, 5, MessageKind::Unknown);
    });
}

#[test]
fn a_wrong_peer_list_is_logged_again() {
    assert_returns("different memberships", follower(), skip_a_while, |node| {
        learn(node, 2, 5, Membership::initial([1, 2, 4]), heartbeat(0));
    });
}

#[test]
fn another_cluster_is_logged_again() {
    let mut node = new_node(2);
    hear_cluster(&mut node, 9);
    assert_returns("another cluster", node, skip_a_while, |node| {
        hear_cluster(node, 8);
    });
}

#[test]
fn the_wait_to_be_added_is_logged_again() {
    assert_returns("until it is added", new_node(3), skip_a_while, |node| {
        hear_cluster(node, 9);
    });
}

#[test]
fn a_changed_disk_is_logged_again() {
    let lead_for_a_while = |node: &mut One| drop(node.wait_answered(CALM_PERIOD, &[3]));
    let mut disk = 1;
    let mut answer_from_a_new_disk = |node: &mut One| {
        let response = heartbeat_response(round(&beat(node, &[3])));
        let message = Message::new(node.state().term(), held(node).version, response);
        disk += 1;
        deliver(node, 2, message.with_origin(0, disk));
    };
    let mut node = One::leader_with_lease(3);
    answer_from_a_new_disk(&mut node);
    assert_returns(
        "disk has changed",
        node,
        lead_for_a_while,
        answer_from_a_new_disk,
    );
}

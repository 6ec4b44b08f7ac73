//! Bad input never ends a node: it is dropped, counted in its own field, and changes nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Sink;
use streamraft::{ClusterTag, Inbound, Membership, Message, NodeType, Stats};
use tokio::time::advance;

use crate::node::hand::{
    ELECTION, HEARTBEAT, Kind, Node, asking, candidate, crown, drain, follower, heartbeat, leader,
    message, sent, serve, willing,
};
use crate::one::{ask_pre_vote, ask_vote_marked, heartbeat_response, pre_vote, vote};

type Change = fn(&mut Membership<u64>);
type Bad = (&'static str, u64, Message<u64>, Stats);

fn counted(count: impl FnOnce(&mut Stats)) -> Stats {
    let mut stats = Stats::default();
    count(&mut stats);
    stats
}

fn stranger() -> Stats {
    counted(|stats| stats.strangers = 1)
}

fn malformed() -> Stats {
    counted(|stats| stats.malformed = 1)
}

fn stale() -> Stats {
    counted(|stats| stats.stale = 1)
}

fn kinds() -> Vec<Kind> {
    let mine = vec![
        heartbeat(0),
        heartbeat_response(0),
        ask_pre_vote(0),
        pre_vote(0, true),
        ask_vote_marked(),
        vote(true),
    ];
    [mine, vec![Kind::TimeoutNow, Kind::Unknown]].concat()
}

/// Messages that are bad for a node in any role.
fn always_bad(node: &Node) -> Vec<Bad> {
    let term = node.state().term();
    let of = |term, kind| message(node, term, kind);
    let foreign = || counted(|stats| stats.foreign_cluster = 1);
    let unsupported = || counted(|stats| stats.unsupported = 1);
    let mut bad = Vec::new();
    for kind in kinds() {
        bad.push(("a stranger", 9, of(term, kind.clone()), stranger()));
        bad.push((
            "a stranger with a newer term",
            9,
            of(term + 1, kind.clone()),
            stranger(),
        ));
        bad.push(("its own id", 1, of(term, kind.clone()), malformed()));
        bad.push((
            "the last of all terms",
            2,
            of(u64::MAX, kind.clone()),
            malformed(),
        ));
        bad.push((
            "a term too far ahead",
            2,
            of(term + (1 << 50), kind.clone()),
            malformed(),
        ));
        let elsewhere = of(term + 1, kind).with_cluster(ClusterTag::new("elsewhere"));
        bad.push(("another cluster", 2, elsewhere, foreign()));
    }
    bad.push(("an unknown kind", 2, of(term, Kind::Unknown), unsupported()));
    bad.push((
        "an unknown kind of a newer term",
        3,
        of(term + 1, Kind::Unknown),
        unsupported(),
    ));
    bad.push((
        "a pre-vote of another campaign",
        3,
        of(term, pre_vote(u64::MAX, true)),
        stale(),
    ));
    bad.extend(outdated(node));
    bad.extend(bad_memberships(node));
    bad
}

fn outdated(node: &Node) -> Vec<Bad> {
    let Some(term) = node.state().term().checked_sub(1) else {
        return Vec::new();
    };
    let of = |kind| message(node, term, kind);
    vec![
        ("an old order", 2, of(Kind::TimeoutNow), stale()),
        ("an old heartbeat", 2, of(heartbeat(0)), stale()),
        ("an old answer", 2, of(heartbeat_response(0)), stale()),
        ("an old vote", 2, of(vote(true)), stale()),
    ]
}

fn bad_memberships(node: &Node) -> Vec<Bad> {
    let term = node.state().term();
    let held = node.state().hard_state().membership();
    let with = |change: Change| {
        let mut membership = Membership::clone(held);
        change(&mut membership);
        message(node, term, heartbeat(0)).with_membership(Arc::new(membership))
    };
    let conflicting = counted(|stats| stats.conflicting = 1);
    vec![
        (
            "voters out of order",
            2,
            with(|of| of.voters.reverse()),
            malformed(),
        ),
        (
            "a voter twice",
            2,
            with(|of| of.voters = vec![1, 1, 2]),
            malformed(),
        ),
        (
            "a membership newer than its message",
            2,
            with(|of| of.version.term = 1 << 30),
            malformed(),
        ),
        (
            "other voters under one membership_version",
            2,
            with(|of| of.voters = vec![1, 2]),
            conflicting,
        ),
        (
            "a stranger's own cluster",
            9,
            with(|of| (of.voters, of.version.number) = (vec![7, 8], 5)),
            stranger(),
        ),
    ]
}

/// Puts in each message alone. It must give no error, count once in its own field, and show or change nothing.
fn check(node: &mut Node, bad: Vec<Bad>) {
    let role = node.state().node_type();
    for (name, from, message, expected) in bad {
        let (state, before) = (node.state().clone(), *node.stats());
        let told = format!("{name}, to a {role}: {message:?} of {from}");
        let taken = Pin::new(&mut *node).start_send(Inbound::FromNode(from, message));
        assert_eq!(taken, Ok(()), "{told}");
        assert_eq!(since(&before, node.stats()), expected, "{told}");
        assert_eq!(node.state(), &state, "{told}");
        let items = drain(node);
        assert!(
            items.iter().filter_map(sent).count() == items.len(),
            "{told}: {items:?}"
        );
    }
}

fn since(before: &Stats, now: &Stats) -> Stats {
    counted(|stats| {
        stats.foreign_cluster = now.foreign_cluster - before.foreign_cluster;
        stats.strangers = now.strangers - before.strangers;
        stats.malformed = now.malformed - before.malformed;
        stats.unsupported = now.unsupported - before.unsupported;
        stats.conflicting = now.conflicting - before.conflicting;
        stats.stale = now.stale - before.stale;
        stats.withheld = now.withheld - before.withheld;
    })
}

#[tokio::test(start_paused = true)]
async fn a_follower_stays_a_follower_after_bad_input() {
    let mut node = follower();
    let term = node.state().term();
    let mut bad = always_bad(&node);
    bad.push((
        "a second leader in one term",
        3,
        message(&node, term, heartbeat(1)),
        malformed(),
    ));
    bad.push((
        "an order of who does not lead",
        3,
        message(&node, term, Kind::TimeoutNow),
        malformed(),
    ));
    bad.push((
        "an answer to a heartbeat it never sent",
        2,
        message(&node, term, heartbeat_response(0)),
        stale(),
    ));
    bad.push((
        "a vote it never asked for",
        2,
        message(&node, term, vote(true)),
        stale(),
    ));
    check(&mut node, bad);

    advance(ELECTION - Duration::from_millis(1)).await;
    assert_eq!(
        drain(&mut node),
        [],
        "none of it was taken for a reason to campaign"
    );
    node.on_receive(2, message(&node, term, heartbeat(5)));
    let items = drain(&mut node);
    assert!(
        items
            .iter()
            .filter_map(sent)
            .any(|(to, message)| to == 2 && message.kind == heartbeat_response(5))
    );
}

#[tokio::test(start_paused = true)]
async fn a_faulty_member_does_not_fill_the_log() {
    let (log, _guard) = support::traces::listen(tracing::Level::INFO);
    let mut node = follower();
    let term = node.state().term();
    for round in 1..=1_000 {
        node.on_receive(3, message(&node, term, heartbeat(round)));
    }
    assert_eq!(node.stats().malformed, 1_000);
    let told = log.count("two leaders in one term");
    assert_eq!(told, 10, "the first time, and then ever more rarely");
}

#[tokio::test(start_paused = true)]
async fn a_leader_stays_the_leader_after_bad_input() {
    let mut node = leader().await;
    advance(HEARTBEAT).await;
    serve(&mut node, |_, message| willing(message));
    let term = node.state().term();
    let mut bad = always_bad(&node);
    bad.push((
        "a second leader in one term",
        3,
        message(&node, term, heartbeat(0)),
        malformed(),
    ));
    bad.push((
        "an order in its own term",
        3,
        message(&node, term, Kind::TimeoutNow),
        malformed(),
    ));
    bad.push((
        "an answer to a heartbeat of the future",
        2,
        message(&node, term, heartbeat_response(u64::MAX - 1)),
        malformed(),
    ));
    bad.push((
        "an answer to a heartbeat of an older term",
        2,
        message(&node, term, heartbeat_response(u64::MAX)),
        stale(),
    ));
    bad.push((
        "an answer to a heartbeat not yet sent",
        2,
        message(&node, term, heartbeat_response(1 << 40)),
        malformed(),
    ));
    bad.push((
        "an answer a second time",
        2,
        message(&node, term, heartbeat_response(0)),
        stale(),
    ));
    bad.push((
        "a vote that is not needed any more",
        2,
        message(&node, term, vote(true)),
        stale(),
    ));
    check(&mut node, bad);

    let lease = node.state().lease();
    advance(HEARTBEAT).await;
    serve(&mut node, |_, message| willing(message));
    assert!(
        node.is_leader() && node.state().lease() > lease,
        "its next heartbeat counts as ever"
    );
}

#[tokio::test(start_paused = true)]
async fn a_candidate_continues_its_campaign_after_bad_input() {
    for mut node in [asking().await, candidate().await] {
        let bad = always_bad(&node);
        check(&mut node, bad);
        assert_eq!(node.state().node_type(), NodeType::Candidate);
        crown(&mut node).await;
    }
}

/// An impossible membership would spread to every node and disk. A version at its maximum cannot grow, so two lists of voters
/// would have the same version. A cluster without voters would never have a leader.
#[tokio::test(start_paused = true)]
async fn an_impossible_membership_is_rejected_as_malformed() {
    let cases: [(&str, Change); 4] = [
        ("the last version", |of| of.version.number = u64::MAX),
        ("the version before it", |of| {
            of.version.number = u64::MAX - 1;
        }),
        ("no voters", |of| of.voters.clear()),
        ("no target", |of| of.target.clear()),
    ];
    let mut believed = Vec::new();
    for (name, change) in cases {
        let mut node = follower();
        let term = node.state().term();
        let mut membership = Membership::clone(node.state().hard_state().membership());
        (membership.version.term, membership.version.number) = (term, 9);
        change(&mut membership);
        let state = node.state().clone();
        let told = message(&node, term, heartbeat(1)).with_membership(Arc::new(membership));
        node.on_receive(2, told);
        if node.stats().malformed != 1 || node.state() != &state {
            believed.push(name);
        }
    }
    assert_eq!(believed, [""; 0]);
}

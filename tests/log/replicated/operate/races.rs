//! Rules that depend on the order of single messages. Node a is real, and the test plays node b.

use std::fs;

use futures::{SinkExt, StreamExt};
use streamraft::raft::RaftMessage;
use streamraft::replicated::Replicated;
use streamraft::transport::Mesh;
use streamraft::{ClusterTag, LogPosition, Message, MessageKind, NodeId};
use tokio::time::{interval, timeout};

use super::super::Bank;
use super::super::nodes::PATIENCE;
use super::site::{OUTAGE, Site, skip};
use crate::ms;

type Peer = Mesh<NodeId, RaftMessage<NodeId>>;

fn play_b(site: &Site) -> Peer {
    let (_, mesh, _) = site.config('b').parts().unwrap();
    mesh.carrying().build().unwrap()
}

/// Repeats a message until node a sends one that `pick` accepts. Returns `None` if node a exits instead.
async fn ask<T>(
    site: &Site,
    peer: &mut Peer,
    (term, kind): (u64, MessageKind),
    mut pick: impl FnMut(RaftMessage<NodeId>) -> Option<T>,
) -> Option<T> {
    let node = &site.nodes[&'a'];
    let state = node.leadership.state();
    let membership = state.hard_state().membership();
    let disk = membership.disks.get(1).copied().unwrap_or(1);
    let message = Message::new(term, membership.version, kind)
        .with_cluster(ClusterTag::new("bank"))
        .with_origin(membership.cluster_id, disk);
    let letter = (NodeId::new("a").unwrap(), RaftMessage::Election(message));
    let answer = async {
        let mut retry = interval(ms(20));
        while !node.task.is_finished() {
            tokio::select! {
                _ = retry.tick() => peer.send(letter.clone()).await.unwrap(),
                Some(Ok((_, message))) = peer.next() => if let Some(picked) = pick(message) {
                    return Some(picked);
                },
            }
        }
        None
    };
    timeout(PATIENCE, answer).await.unwrap()
}

fn vote_request(entries: u64) -> MessageKind {
    MessageKind::VoteRequest {
        position: LogPosition::new(entries.min(1), entries),
        transfer: true,
    }
}

/// Whether node a grants its vote to a founder with this many entries. Otherwise node a has exited.
async fn votes(site: &Site, peer: &mut Peer, term: u64, entries: u64) -> bool {
    let pick = |it| (vote_response(it) == Some((term, true))).then_some(());
    ask(site, peer, (term, vote_request(entries)), pick)
        .await
        .is_some()
}

fn vote_response(message: RaftMessage<NodeId>) -> Option<(u64, bool)> {
    let RaftMessage::Election(message) = message else {
        return None;
    };
    match message.kind {
        MessageKind::VoteResponse { granted, .. } => Some((message.term, granted)),
        _ => None,
    }
}

/// Creates an unused log of node c in the data directory of node a.
fn site_with_second_log() -> Option<Site> {
    let site = Site::new("abc")?;
    drop(Replicated::<Bank>::new(site.config('a').id("c").listen("127.0.0.1:0")).unwrap());
    Some(site)
}

async fn assert_refuses_to_found(mut site: Site, mut peer: Peer, term: u64) {
    assert!(!votes(&site, &mut peer, term, 0).await);
    let ended = site.nodes.remove(&'a').unwrap().task.await;
    let error = ended.unwrap().unwrap_err().to_string();
    assert!(error.contains("would found an empty cluster"), "{error}");
}

#[tokio::test]
async fn a_founder_that_restarts_beside_a_used_log_keeps_its_vote_but_casts_no_other() {
    let Some(mut site) = site_with_second_log() else {
        return;
    };
    let mut peer = play_b(&site);
    site.start('a').await;
    let term = site.nodes[&'a'].leadership.state().term() + 1;
    assert!(votes(&site, &mut peer, term, 0).await);
    site.crash("a").await;
    drop(peer);

    // The vote has founded a cluster. If the entries of node c have bypassed its journal, only this file shows them.
    fs::write(site.directory('a').join("c.node/commit"), "").unwrap();
    site.readdress('b');
    let mut peer = play_b(&site);
    site.start('a').await;
    assert!(votes(&site, &mut peer, term, 0).await);
    assert_refuses_to_found(site, peer, term + 1).await;
}

#[tokio::test]
async fn a_node_beside_a_restored_log_votes_only_for_a_restored_founder() {
    let Some(mut site) = site_with_second_log() else {
        return;
    };
    fs::write(site.directory('a').join("c.node/snapshot-1-5-0"), "").unwrap();
    let mut peer = play_b(&site);
    site.start('a').await;
    let term = site.nodes[&'a'].leadership.state().term() + 2;
    assert!(votes(&site, &mut peer, term, 5).await);

    // A late request from an earlier campaign does not turn that vote into a forbidden one.
    let refusal = |it| vote_response(it).filter(|(_, granted)| !granted);
    let answer = ask(&site, &mut peer, (term - 1, vote_request(5)), refusal).await;
    assert_eq!(answer, Some((term, false)));
    assert_refuses_to_found(site, peer, term + 1).await;
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn a_node_asks_even_a_short_lived_leader_to_use_up_its_recovery_position() {
    let Some(mut site) = Site::founded("ab").await else {
        return;
    };
    site.crash("b").await;
    // The position is valid, but the unlisted survivor keeps the setting from applying.
    site.recover_from = format!("{},x", site.position('a').await);
    for is_refused_first in [false, true] {
        site.stop("a").await;
        site.readdress('b');
        site.start('a').await;
        if is_refused_first {
            skip(OUTAGE).await;
            site.logs("x is not in the peer list").await;
        }
        let (mut peer, term) = (play_b(&site), site.nodes[&'a'].leadership.state().term());
        // A node that answers has saved its state.
        ask(&site, &mut peer, (term - 1, vote_request(0)), vote_response)
            .await
            .unwrap();

        let is_proposal =
            |it: &_| matches!(it, RaftMessage::Forward(it) if !it.proposals.is_empty());
        let heartbeat = MessageKind::Heartbeat {
            round: 1,
            succession: None,
            lease_ms: 0,
        };
        let mut has_asked = false;
        let follows = |it| {
            has_asked |= is_proposal(&it);
            matches!(it, RaftMessage::Election(it) if matches!(it.kind, MessageKind::HeartbeatResponse { .. })).then_some(())
        };
        ask(&site, &mut peer, (term, heartbeat), follows)
            .await
            .unwrap();
        // A new term ends the leadership at once.
        let asks = |it| (has_asked || is_proposal(&it)).then_some(());
        ask(&site, &mut peer, (term + 1, vote_request(0)), asks)
            .await
            .unwrap();
    }
}

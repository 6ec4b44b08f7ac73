//! Paper section 5.4.1: only a candidate with an up-to-date log and membership gets a vote.

use streamraft::{HardState, LogPosition, Membership, MembershipVersion, Message, MessageKind};

use crate::cluster::{
    Failed, delay, elected, hear, ms, nodes, quick, set_position, settled, state, tuned, watched,
};
use crate::one::{ELECTION_TIMEOUT, One, ask_pre_vote, ask_vote, granted, is_vote_request};
use support::seeds::seeds;

/// A follower needs no other leader in its leader's term. So it votes for nobody in that term, even if it has not voted yet.
#[test]
fn a_follower_gives_no_vote_in_its_leaders_term() {
    let mut node = One::follower(3, 3, 1, 1);
    node.wait(ELECTION_TIMEOUT);
    assert_eq!(node.state().hard_state().voted_for(), None);

    assert_eq!(granted(&node.receive(2, 0, ask_pre_vote(1)).to(2)), [false]);
    assert_eq!(granted(&node.receive(2, 1, ask_vote()).to(2)), [false]);
    assert_eq!(granted(&node.receive(2, 2, ask_vote()).to(2)), [true]);
}

/// Section 5.4.1: "the voter denies its vote if its own log is more up-to-date than that of the candidate". "If the
/// logs have last entries with different terms, then the log with the later term is more up-to-date. If the logs end
/// with the same term, then whichever log is longer is more up-to-date."
/// Thesis section 9.6 gives a pre-vote only "if the candidate's log is sufficiently up-to-date".
/// (5.4.1-1) (5.4.1-2) (9.6-2)
#[test]
fn a_candidate_whose_log_is_behind_gets_no_vote() {
    let cases = [
        // The voter's log, the candidate's, whether it gets the vote.
        ((1, 5), (1, 5), true),
        ((1, 5), (1, 6), true),
        ((1, 5), (1, 4), false),
        ((1, 5), (2, 1), true),
        ((2, 1), (1, 9), false),
        ((0, 0), (0, 0), true),
        ((0, 1), (0, 0), false),
    ];
    for (voters, candidates, expected) in cases {
        let position = LogPosition::new(candidates.0, candidates.1);
        let mut node = One::restored(3, 3, 4, None);
        node.election
            .set_position(LogPosition::new(voters.0, voters.1));

        let pre_vote = node.receive(
            2,
            4,
            MessageKind::PreVoteRequest {
                round: 1,
                position,
                priority: Some(0),
            },
        );
        let vote = node.receive(
            2,
            5,
            MessageKind::VoteRequest {
                position,
                transfer: false,
            },
        );
        // The transfer flag lifts withholding, and no other rule.
        let marked = node.receive(
            2,
            6,
            MessageKind::VoteRequest {
                position,
                transfer: true,
            },
        );

        let case = format!("{voters:?} {candidates:?}");
        for said in [pre_vote.to(2), vote.to(2), marked.to(2)] {
            assert_eq!(granted(&said), [expected], "{case}");
        }
    }
}

/// The voter refuses, but adopts the newer term. So the better candidate campaigns in a later one.
#[test]
fn a_voter_that_refuses_an_older_log_still_adopts_the_term() {
    let mut node = One::restored(3, 3, 4, None);
    node.election.set_position(LogPosition::new(1, 5));

    node.receive(2, 9, ask_vote());

    let hard_state = node.state().hard_state();
    assert_eq!((hard_state.term(), hard_state.voted_for()), (9, None));
}

/// ClickHouse/ClickHouse#121252: pre-votes checked only for a leader, and not the log. So a node that could not win got them
/// and deposed the leader, again and again.
#[test]
fn clickhouse_121252_a_node_that_cannot_win_gets_no_pre_vote() -> Result<(), Failed> {
    let mut voter = One::restored(3, 3, 4, None);
    voter.election.set_position(LogPosition::new(4, 7));
    assert_eq!(
        granted(&voter.receive(2, 4, ask_pre_vote(1)).to(2)),
        [false]
    );
    // A node with an older membership gets no pre-vote either.
    let mut message = Message::new(4, MembershipVersion::new(0, 0), ask_pre_vote(2));
    let position = LogPosition::new(4, 7);
    message.kind = MessageKind::PreVoteRequest {
        round: 2,
        position,
        priority: Some(0),
    };
    let input = streamraft::Inbound::FromNode(2, message);
    voter.election.handle(voter.now, input).expect("no mistake");
    assert_eq!(granted(&voter.drain().to(2)), [false]);

    for seed in seeds(4) {
        let (nodes, sent) = watched(nodes(1..=3).conditions(delay(1, 10)));
        let mut cluster = nodes.build(seed)?;
        // Node 1 would be the first to campaign, but its log is behind.
        set_position(&mut cluster, &[2, 3], LogPosition::new(1, 5))?;
        cluster.run(ms(60_000))?;
        let leader = settled(cluster.world()).expect("2 or 3");
        assert_eq!(
            (leader, elected(&cluster)),
            (2, 1),
            "seed {seed}:\n{}",
            cluster.chart()
        );
        cluster.lose_power(&2)?;
        cluster.run(ms(60_000))?;
        assert_eq!((settled(cluster.world()), elected(&cluster)), (Some(3), 2));
        assert!(!sent.senders(is_vote_request).contains(&1));
    }
    Ok(())
}

#[test]
fn a_candidate_with_an_older_membership_gets_an_update_but_no_vote() -> Result<(), Failed> {
    let nodes = tuned(1..=3, |config| {
        let id = *config.node_id();
        let mut newer = Membership::initial([1, 2, 3]);
        (newer.version.term, newer.version.number) = (5, 4);
        let newer = HardState::new(5, None, newer);
        quick(config).restore((id == 1).then_some(newer))
    });
    let mut cluster = nodes.build(3)?;
    cluster.run(ms(150))?;
    let ask = |version| {
        let kind = MessageKind::VoteRequest {
            position: LogPosition::default(),
            transfer: false,
        };
        Message::new(6, MembershipVersion::new(5, version), kind)
    };
    hear(&mut cluster, (2, 1), ask(3))?;
    assert_eq!(
        state(&cluster, 1).hard_state().voted_for(),
        None,
        "its membership is older"
    );
    hear(&mut cluster, (3, 1), ask(4))?;
    assert_eq!(
        state(&cluster, 1).hard_state().voted_for(),
        Some(&3),
        "its membership is as new"
    );
    cluster.settle(ms(2_000))?;
    for id in 1..=3 {
        assert!(
            state(&cluster, id).term() > 5,
            "the newer membership brought its term"
        );
        assert_eq!(
            state(&cluster, id).hard_state().membership().version.number,
            4
        );
    }
    Ok(())
}

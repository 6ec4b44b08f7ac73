//! The rules that make a longer lease safe, one election by hand. Without a store, a lease grows to 1 s.

use std::time::Duration;

use streamraft::MessageKind;

use crate::one::{
    HEARTBEAT, LEASE_SPAN, One, WITHHELD, ask_pre_vote, config, granted, heartbeat_response, saved,
    unfit_response, vote,
};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A leader that has sent a heartbeat after 100 ms, and has then stood still until just before the end of its lease.
fn paused() -> One {
    let mut one = One::leader(3);
    for voter in 2..=3 {
        one.receive(voter, 1, unfit_response(0));
    }
    one.wait(HEARTBEAT);
    one.now += ms(340);
    one.wait(Duration::ZERO);
    assert_eq!(one.state().lease_duration(), Some(ms(1_000)));
    one
}

#[test]
fn a_longer_lease_counts_only_from_a_heartbeat_that_asked_for_it() {
    let mut one = paused();
    one.receive(2, 1, heartbeat_response(100_000));
    assert_eq!(one.state().lease(), Some(one.now - ms(340) + LEASE_SPAN));
    one.receive(2, 1, heartbeat_response(440_000));
    assert_eq!(one.state().lease(), Some(one.now + ms(900)));
}

#[test]
fn a_leader_asks_for_less_only_when_its_lease_needs_no_more() {
    let mut one = paused();
    one.receive(2, 1, heartbeat_response(440_000));
    for _ in 0..700 {
        one.wait_answered(HEARTBEAT, &[2]);
        let asked = one.state().lease_duration().unwrap();
        assert!(one.state().lease().unwrap() <= one.now + asked * 9 / 10);
    }
    assert_eq!(one.state().lease_duration(), Some(WITHHELD));
}

#[test]
fn an_old_heartbeat_does_not_free_the_vote_of_a_restarted_voter() {
    let heartbeat = |round, lease_ms| MessageKind::Heartbeat {
        round,
        succession: None,
        lease_ms,
    };
    let mut one = One::new(config(2, 3).restore(saved(1, None, 3)));
    one.receive(1, 1, heartbeat(2, 8_000));
    for _ in 0..2 {
        one = One::new(config(2, 3).restore(one.state().hard_state().clone()));
        one.receive(1, 1, heartbeat(1, 500));
        one.wait(ms(7_999));
        assert_eq!(granted(&one.receive(3, 1, ask_pre_vote(1)).to(3)), [false]);
    }
}

#[test]
fn a_pause_counts_while_a_leader_is_elected_again() {
    let mut one = One::leader_with_lease(3);
    one.wait(ms(500));
    one.receive(2, 1, heartbeat_response(200_000));
    one.wait(Duration::ZERO);
    one.now += ms(400);
    one.wait(Duration::ZERO);
    one.receive(2, 2, vote(true));
    assert_eq!(one.state().lease_duration(), Some(ms(1_000)));
}

#[test]
fn a_follower_notices_its_pause_even_if_a_heartbeat_comes_before_its_timer() {
    let (log, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut one = One::new(config(2, 3));
    for round in [1, 2] {
        let heartbeat = MessageKind::Heartbeat {
            round,
            succession: Some(0),
            lease_ms: 500,
        };
        one.receive(1, 1, heartbeat);
        one.now += ms(800);
    }
    assert_eq!(log.count("CPU request"), 1);
}

#[test]
fn a_leader_that_asks_for_more_waits_longer_for_the_answers() {
    let mut one = paused();
    one.wait(ms(1_000));
    assert_eq!(one.state().leader(), Some(&1));
    one.wait(HEARTBEAT);
    assert_eq!(one.state().leader(), None);
}

#[test]
fn durations_that_a_program_has_chosen_are_fixed() {
    assert_eq!(config(1, 3).get_max_lease_duration(), ms(8_000));
    for tuned in [
        config(1, 3).lease_duration(WITHHELD),
        config(1, 3).leadership_timeout(ms(1_000)),
        config(1, 3).election_timeout(ms(2_000)),
        config(1, 3).heartbeat_interval(ms(50)),
        config(1, 3).max_lease_duration(Duration::ZERO),
    ] {
        assert_eq!(tuned.get_max_lease_duration(), tuned.get_lease_duration());
    }
}

#[test]
fn a_leader_with_a_long_lease_does_not_hand_over_to_a_dead_voter() {
    let mut one = paused();
    one.receive(2, 1, heartbeat_response(100_000));
    one.receive(3, 1, heartbeat_response(440_000));
    let mut unfit = one.clone();
    one.wait_answered(ms(1_150), &[3]);
    let out = one.command(streamraft::Command::Resign).unwrap();
    assert_eq!(out.receivers(crate::one::is_timeout_now), [3]);

    unfit.receive(2, 1, heartbeat_response(440_000));
    unfit.wait_answered(ms(200), &[3]);
    unfit.command(streamraft::Command::SetFit(false)).unwrap();
    unfit.wait_answered(ms(1_200), &[3]);
    assert_eq!(unfit.state().transferring_to(), Some(&3));
}

#[test]
fn a_lease_gets_short_again_even_if_its_leader_often_takes_a_new_term() {
    let mut one = paused();
    one.receive(2, 1, heartbeat_response(440_000));
    one.receive(3, 1, heartbeat_response(440_000));
    for term in 2..8 {
        // Node 3 is alive, but does not take over.
        one.command(streamraft::Command::Transfer(3)).unwrap();
        one.wait_answered(ms(1_500), &[2]);
        one.receive(2, term, vote(true));
        one.wait_answered(ms(12_000), &[2, 3]);
    }
    assert_eq!(one.state().lease_duration(), Some(WITHHELD));
}

fn asks_for(round: u64, lease_ms: u32) -> MessageKind<u64> {
    MessageKind::Heartbeat {
        round,
        succession: Some(0),
        lease_ms,
    }
}

/// On an overloaded host, a save can take seconds.
#[test]
fn a_voter_saves_the_longest_lease_once_its_leader_asks_for_four_times_the_usual() {
    let mut one = One::new(config(1, 3));
    one.receive(2, 1, asks_for(0, 500));
    let mut needs_a_save = Vec::new();
    for (round, lease_ms) in (1..).zip([1_000, 1_999, 2_000, 4_000, 8_000]) {
        let before = one.state().hard_state().clone();
        one.receive(2, 1, asks_for(round, lease_ms));
        needs_a_save.push(*one.state().hard_state() != before);
    }
    assert_eq!(needs_a_save, [true, true, true, false, false]);
}

#[test]
fn an_old_pause_of_a_follower_does_not_slow_its_next_election() {
    let mut one = One::new(config(1, 3));
    one.receive(2, 1, asks_for(0, 500));
    one.now += ms(1_500);
    for round in 1..400 {
        one.receive(2, 1, asks_for(round, 500));
        one.wait(HEARTBEAT);
    }
    one.campaign(&[3]);
    one.receive(3, 2, vote(false));
    assert!(one.wait(ms(2_100)).round_asked().is_some());
}

#[test]
fn a_leader_that_restarts_does_not_wait_for_the_long_lease_of_an_earlier_term() {
    let mut one = One::new(config(1, 3));
    one.receive(2, 1, asks_for(0, 8_000));
    one.receive(2, 1, asks_for(1, 500));
    one.campaign(&[3]);
    one.receive(3, 2, vote(true));
    one = One::new(config(1, 3).restore(one.state().hard_state().clone()));
    one.wait(WITHHELD);
    assert_eq!(granted(&one.receive(3, 2, ask_pre_vote(1)).to(3)), [true]);
}

#[test]
fn a_follower_that_restarts_does_not_wait_for_the_long_lease_of_an_earlier_term() {
    let mut one = One::new(config(1, 3));
    one.receive(2, 1, asks_for(0, 8_000));
    one.receive(2, 1, asks_for(1, 500));
    one.receive(2, 2, asks_for(0, 500));
    one = One::new(config(1, 3).restore(one.state().hard_state().clone()));
    one.wait(WITHHELD);
    assert_eq!(granted(&one.receive(3, 2, ask_pre_vote(1)).to(3)), [true]);
}

/// A log reports its leader's messages with `MarkAlive`, so the voter must remember the lease of the newest heartbeat.
#[test]
fn a_late_heartbeat_does_not_shorten_the_time_for_which_a_vote_is_withheld() {
    let mut one = One::new(config(1, 3));
    one.receive(2, 1, asks_for(2, 8_000));
    one.receive(2, 1, asks_for(1, 500));
    one.wait(ms(4_000));
    one.command(streamraft::Command::MarkAlive).unwrap();
    one.wait(ms(7_999));
    assert_eq!(granted(&one.receive(3, 1, ask_pre_vote(1)).to(3)), [false]);
}

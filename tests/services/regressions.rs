//! Seeds that have failed in a long search.

use crate::check;
use crate::plan::Plan;

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_retry_of_a_job_does_not_delay_the_save_of_an_expiring_share() {
    check(&Plan::with_lasting_causes(101_563_128));
    check(&Plan::with_lasting_causes(101_563_228));
}

/// Case 24.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_share_that_times_out_together_with_its_leader_moves_at_once() {
    check(&Plan::with_lasting_causes(101_562_362));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_rate_limit_does_not_pass_the_job_around_on_its_way_to_a_preferred_replica() {
    check(&Plan::with_lasting_causes(101_561_180));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_handover_is_called_off_after_two_seconds_of_refused_writes() {
    check(&Plan::with_lasting_causes(101_562_270));
    check(&Plan::with_lasting_causes(101_563_459));
    check(&Plan::with_lasting_causes(101_563_817));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn shares_resume_soon_after_a_takeover_that_a_login_has_slowed_down() {
    check(&Plan::with_lasting_causes(101_561_446));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn shares_save_and_continue_during_a_slow_or_throttled_takeover() {
    check(&Plan::with_lasting_causes(101_561_545));
    check(&Plan::with_lasting_causes(101_563_793));
    check(&Plan::with_lasting_causes(101_566_128));
    check(&Plan::with_lasting_causes(101_566_203));
    check(&Plan::with_lasting_causes(101_566_519));
    check(&Plan::with_lasting_causes(101_566_578));
    check(&Plan::with_lasting_causes(101_566_901));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_replica_that_has_not_joined_the_leader_does_not_count_as_fit() {
    check(&Plan::with_lasting_causes(101_563_597));
    check(&Plan::with_lasting_causes(101_564_926));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn an_expired_share_resumes_when_its_owner_has_read_a_slow_register() {
    check(&Plan::with_lasting_causes(101_565_708));
    check(&Plan::with_lasting_causes(101_568_545));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_leader_leaves_for_a_successor_with_a_slow_login_after_two_failed_attempts() {
    check(&Plan::with_lasting_causes(101_564_878));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_loser_of_a_throttled_race_gets_shares() {
    check(&Plan::with_lasting_causes(101_565_398));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn shares_survive_a_drain_timeout_on_a_slow_register() {
    check(&Plan::with_lasting_causes(101_566_633));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_share_does_not_wait_for_a_follower_whose_claim_has_expired() {
    check(&Plan::with_lasting_causes(101_567_237));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_retry_of_a_job_does_not_delay_the_shares_of_a_frozen_owner() {
    check(&Plan::with_lasting_causes(101_567_926));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_slow_takeover_does_not_start_the_job_for_a_millisecond() {
    check(&Plan::with_lasting_causes(101_567_003));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn overlapping_health_checks_count_as_one_report() {
    check(&Plan::with_lasting_causes(101_569_019));
}

//! The promises of the guide's chapter `jobs`, on every kind of node.

mod cluster;
mod consumers;
mod failures;
mod handovers;

use super::drivers::Driver;
use super::kinds::{Grouped, Plain, WithLog, WithStore};
use super::run;
use cluster::Setup;

/// Every way to poll a node.
const ANY: &[Driver] = &[
    Driver::Forward,
    Driver::ForwardInTwoTasks,
    Driver::BareForward,
    Driver::Select,
    Driver::Over,
    Driver::Run,
];

/// For a promise in which the driver plays no part.
const ONE: &[Driver] = &[Driver::Forward];

/// The first checks run on all kinds, and each further list on the kinds that follow it.
macro_rules! table {
    ($all:tt $($own:tt on [$($(#[$level:meta])? $kind:ident = $setup:expr,)*])*) => {
        $($(mod $kind {
            use super::*;

            checks!([$($level)?], $setup, $all);
            checks!([$($level)?], $setup, $own);
        })*)*
    };
}

macro_rules! checks {
    ($level:tt, $setup:expr, [$($module:ident::$check:ident: $drivers:ident,)*]) => {
        $(checks!($level, $setup, $module::$check: $drivers);)*
    };
    ([$($level:meta)?], $setup:expr, $module:ident::$check:ident: $drivers:ident) => {
        #[test]
        $(#[$level])?
        fn $check() {
            for &driver in $drivers {
                println!("{driver:?}");
                run($module::$check($setup(driver)));
            }
        }
    };
}

table! {
    [
        failures::the_third_error_moves_the_job: ANY,
        failures::try_each_treats_a_panic_like_an_error: ANY,
        failures::a_round_timeout_moves_the_job_at_once: ANY,
        failures::a_job_that_returns_stays_stopped_until_all_jobs_restart: ANY,
        failures::failures_a_minute_apart_move_no_job_that_makes_progress: ONE,
        failures::other_jobs_finish_before_a_retry: ONE,
        failures::a_single_node_keeps_retrying: ONE,
        failures::max_backoff_shortens_the_pauses_and_still_moves_the_job: ONE,
        failures::a_job_that_fails_everywhere_keeps_its_retries: ONE,
        consumers::a_source_that_fails_on_one_node_loses_no_item: ANY,
        consumers::a_consumer_that_ends_is_reported_once: ANY,
        consumers::a_consumer_that_ends_beside_another_job_hands_over_with_a_peer_list: ONE,
        consumers::a_term_that_outlives_its_stream_is_reported_when_it_is_dropped: ONE,
        consumers::a_consumer_that_ended_on_a_follower_is_reported_in_each_leadership: ONE,
        consumers::a_wait_for_a_term_before_a_job_is_not_reported: ONE,
        consumers::a_wait_that_times_out_before_a_job_is_not_reported: ONE,
        consumers::another_job_does_not_hide_a_consumer_that_ends_in_its_first_term: ONE,
        consumers::a_later_job_does_not_hide_a_consumer_that_fails_at_once: ONE,
        consumers::a_consumer_that_was_replaced_early_is_reported_only_once: ONE,
        consumers::an_input_that_ends_is_reported_once: ONE,
        consumers::an_item_that_hangs_among_others_times_out: ONE,
        consumers::a_limit_on_the_term_of_a_waiting_gate_is_explained: ONE,
        handovers::a_handover_waits_for_the_round_in_progress: ONE,
        handovers::a_handover_waits_for_the_items_of_a_gate: ONE,
        handovers::a_handover_cancels_a_job_after_the_drain_timeout: ONE,
        handovers::a_handover_does_not_wait_for_work_without_a_term: ONE,
        handovers::a_leader_that_keeps_stalling_hands_over_after_its_round: ONE,
        handovers::a_lost_lease_cancels_the_job_and_blames_no_setting: ONE,
        handovers::a_handover_without_a_drain_timeout_names_that_setting: ONE,
    ]
    [
        failures::a_panic_in_each_hands_over: ANY,
        failures::a_panic_in_each_is_reported_in_each_later_leadership: ONE,
        failures::slow_failures_without_progress_move_the_job: ONE,
        failures::a_stale_connection_does_not_prolong_an_outage: ONE,
        failures::a_healthy_owner_does_not_override_a_failing_job: ONE,
        failures::a_job_that_recovers_does_not_override_its_owner: ONE,
        failures::blocking_work_that_hangs_moves_the_job: ONE,
        consumers::a_consumer_that_ends_with_its_node_is_not_reported: ANY,
        consumers::a_consumer_that_panics_hands_over: ANY,
        consumers::a_follower_whose_consumer_has_panicked_does_not_take_over: ONE,
    ]
    on [
        plain = Setup::of::<Plain>,
        durable = Setup::of::<WithStore>,
        witnessed = Setup::with_witness,
        #[ignore = "second level: `tests/long` runs it"]
        register = Setup::with_register,
        groups = Setup::of::<Grouped>,
        log = Setup::of::<WithLog>,
    ]
    [
        failures::each_treats_a_panic_on_a_share_like_an_error: ONE,
        failures::failures_a_minute_apart_move_no_idle_share: ONE,
        // If only one of two tasks is aborted, the other keeps the node and its share, so it warns.
        consumers::a_consumer_that_ends_with_its_node_is_not_reported: ONE,
        consumers::a_consumer_that_panics_on_a_share_is_reported_and_moves_nothing: ONE,
    ]
    on [
        #[ignore = "second level: `tests/long` runs it"]
        share = Setup::with_share,
    ]
}

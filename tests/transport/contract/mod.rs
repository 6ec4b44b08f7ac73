//! One `Stream` and `Sink` checklist for every kind of node. Each check in `driven` runs with every [`drivers::Driver`].
//!
//! A new kind of node needs an implementation of [`kinds::Kind`], and an entry in the lists at the end of this file and of `jobs`, and a layout in `past`.

mod alone;
mod driven;
mod drivers;
mod dropping;
mod faults;
mod jobs;
mod kinds;
mod network;
mod past;
mod shared_log;
mod sinks;
mod stopping;
mod wrapper;

use std::pin::Pin;

/// Runs a check on virtual time.
fn run<T>(check: impl Future<Output = T>) -> T {
    // Otherwise tokio's scheduler would be compiled again for each check.
    let check: Pin<Box<dyn Future<Output = T>>> = Box::pin(check);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.unwrap().block_on(check)
}

/// An attribute before the name applies to the checks that run several seeds.
macro_rules! checklist {
    ($(#[$seeded:meta])? $module:ident, $kind:ident, $number:literal) => {
        checklist!(
            [$($seeded)?]
            $module,
            $kind,
            $number,
            alone: [
                input_and_the_timer_wake_only_the_task_that_polled_last,
                send_and_close_complete_at_their_first_poll,
                the_stream_is_fused_and_the_sink_refuses_input_after_the_end,
                the_leaders_end_when_the_node_stops,
                no_waker_is_kept_after_a_drop,
                the_sink_logs_a_rejected_command,
                only_a_stop_by_the_end_of_the_input_logs_that_reason,
                a_dropped_driver_neither_blames_the_input_nor_silences_other_nodes,
                the_signal_and_a_handle_wake_only_the_task_that_polled_last,
                after_the_end_handles_fail_and_the_sink_of_stop_on_does_not
            ],
            driven: [
                a_leader_stays_without_a_hidden_task_or_a_busy_loop,
                the_leaders_and_the_log_follow_a_handover,
                dropped_futures_lose_no_message,
                a_stopping_leader_hands_over_and_closes_its_transport,
                a_stopping_leader_waits_for_a_full_transport,
                timers_run_while_the_transport_is_full,
                errors_of_the_transport_end_nothing,
                a_transport_that_ends_stops_the_node,
                a_flood_of_messages_starves_neither_replies_nor_other_tasks,
                a_stream_of_connections_carries_a_failover_and_a_reconnect
            ]
        );
    };
    ([$($seeded:meta)?] $module:ident, $kind:ident, $number:literal, alone: [$($alone:ident),*], driven: [$($driven:ident),*]) => {
        mod $module {
            use super::drivers::Driver;
            use super::kinds::$kind;
            use super::{alone, driven, dropping, faults, run, sinks};

            $(#[test]
            fn $alone() {
                run(alone::$alone::<$kind>());
            })*

            $(#[test]
            fn $driven() {
                for driver in Driver::ALL {
                    println!("{driver:?}");
                    run(driven::$driven::<$kind>(driver));
                }
            })*

            #[test]
            $(#[$seeded])?
            fn a_faulty_transport_is_survived_and_explained_in_a_short_log() {
                for seed in support::seeds::seeds(faults::CASES) {
                    run(faults::survives_and_explains::<$kind>(seed, $number));
                }
            }

            #[test]
            $(#[$seeded])?
            fn a_healthy_majority_keeps_its_leader_over_any_sink() {
                for seed in support::seeds::seeds(sinks::CASES) {
                    run(sinks::a_healthy_majority_keeps_its_leader::<$kind>(seed, $number));
                }
            }

            #[test]
            fn a_stop_ends_although_the_transport_hangs() {
                run(faults::a_stop_ends_although_the_transport_hangs::<$kind>());
            }

            #[test]
            fn the_program_learns_that_its_transport_has_ended() {
                run(faults::the_program_learns_that_its_transport_has_ended::<$kind>());
            }

            #[test]
            fn no_drop_panics() {
                dropping::no_drop_panics::<$kind>();
            }

            #[test]
            fn memory_is_bounded_while_the_transport_is_full() {
                driven::memory_is_bounded_while_the_transport_is_full::<$kind>(Driver::ALL[0]);
            }

            #[test]
            #[ignore = "second level: `tests/long` runs it"]
            fn memory_is_bounded_with_the_other_drivers() {
                for driver in Driver::ALL.into_iter().skip(1) {
                    driven::memory_is_bounded_while_the_transport_is_full::<$kind>(driver);
                }
            }
        }
    };
}

macro_rules! stopping {
    ($($check:ident: $($kind:ident),*;)*) => {
        $(#[test]
        fn $check() {
            $(
                println!(stringify!($kind));
                run(stopping::$check::<kinds::$kind>());
            )*
        })*
    };
}

// Groups have no drain.
stopping! {
    rejected_commands_leave_every_node_in_the_election: Plain, WithStore, WithRegister, Grouped, WithLog;
    the_signal_drains_the_job_and_completes_both_forwards: Plain, WithStore, WithRegister, Grouped, WithLog;
    a_hanging_job_delays_the_stop_by_the_drain_timeout: Plain, WithStore, WithRegister, WithLog;
    only_a_second_stop_or_a_second_close_cuts_the_drain_short: Plain, WithStore, WithRegister, WithLog;
    the_signal_does_not_cut_short_the_drain_of_an_earlier_stop: Plain, WithStore, WithRegister, WithLog;
    dropping_over_during_a_drain_hands_over_at_once: Plain, WithStore, WithRegister, WithLog;
    a_drain_that_ends_with_the_input_logs_a_warning: Plain, WithStore, WithRegister, WithLog;
}

checklist!(plain, Plain, 0);
checklist!(durable, WithStore, 1);
checklist!(
    #[ignore = "second level: `tests/long` runs it"]
    register,
    WithRegister,
    2
);
checklist!(groups, Grouped, 3);
checklist!(log, WithLog, 4);

use std::cell::Cell;

use super::Step::{Finish, Retry, Run, Save, Wait};
use super::*;

/// Times in these tests are whole seconds.
const S: u64 = 1_000;

const NO_RUNS: [u64; 0] = [];

/// A calendar with this period and offset, in seconds.
fn every(period: u64, offset: u64) -> impl Calendar + Copy {
    let (period, offset) = (period * S, offset * S);
    move |after: u64| Some((after + period - offset) / period * period + offset)
}

fn policy(is_at_most_once: bool, runs_each: bool, max_delay: u64) -> Policy {
    Policy {
        is_at_most_once,
        runs_each,
        max_delay: max_delay * S,
        ..Policy::default()
    }
}

fn planned(mark: u64, due: u64) -> Progress {
    let (mark, due) = (mark * S, Some(due * S));
    let plan = Some(Plan {
        due,
        ..Plan::default()
    });
    Progress { mark, plan }
}

/// A leader whose register answers at once.
struct Leader {
    timetable: Timetable,
    now: Moment,
    writes: usize,
}

impl Leader {
    fn new(policy: Policy, stored: Progress) -> Self {
        let now = Moment {
            date: 0,
            token: 1,
            stored,
            is_own: false,
            is_ending: false,
            skips_register: false,
            delay: 0,
            waited: 0,
        };
        let (timetable, writes) = (Timetable::new(policy), 0);
        Self {
            timetable,
            now,
            writes,
        }
    }

    /// Another process takes over, and knows only what is in the register.
    fn successor(&self) -> Self {
        Self::new(self.timetable.policy, self.now.stored)
    }

    /// One step, while the register does not answer.
    fn try_at(&mut self, second: u64, calendar: &impl Calendar) -> Step {
        self.now.date = second * S;
        self.timetable.step(self.now, calendar)
    }

    /// Takes steps until one must wait for the clock or the work.
    fn at(&mut self, second: u64, calendar: &impl Calendar) -> Step {
        for _ in 0..9 {
            let step = self.try_at(second, calendar);
            if let Some((progress, true)) = self.timetable.request() {
                (self.now.stored, self.now.is_own) = (progress, true);
                self.writes += 1;
            }
            if step != Save && step != Retry(second * S) {
                return step;
            }
        }
        panic!("the steps do not end: {:?}", self.timetable)
    }

    /// The times that run between these seconds. Each run succeeds at once.
    fn runs(&mut self, seconds: std::ops::Range<u64>, calendar: &impl Calendar) -> Vec<u64> {
        let mut runs = Vec::new();
        for second in seconds {
            while let Run(time) = self.at(second, calendar) {
                runs.push(time / S);
                self.timetable.watch_calendar(second * S, calendar);
                self.timetable.on_done(second * S);
            }
        }
        runs
    }

    fn notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.timetable.notices)
    }
}

/// The first leader stores the attempt, and loses its lease before it has the answer.
#[test]
fn a_time_that_was_counted_but_never_begun_is_reported_when_it_is_skipped() {
    let mut first = Leader::new(policy(false, false, 99), planned(10, 20));
    assert_eq!(first.try_at(25, &every(10, 0)), Save);
    first.now.stored = first.timetable.request().unwrap().0;
    let mut second = first.successor();
    assert_eq!(second.at(35, &every(10, 0)), Run(30 * S));
    assert_eq!(second.notices(), [Notice::Skipped(20 * S)]);
}

#[test]
fn the_policy_chooses_among_missed_times() {
    for (runs_each, max_delay, mark, date, step, skipped) in [
        (false, 99, 0, 15, Wait(Some(20 * S)), None),
        (false, 99, 15, 19, Wait(Some(20 * S)), None),
        (false, 99, 15, 20, Run(20 * S), None),
        (false, 99, 50, 20, Wait(Some(60 * S)), None),
        (false, 99, 10, 59, Run(50 * S), Some(20)),
        (false, 3, 10, 53, Run(50 * S), Some(20)),
        (false, 3, 40, 54, Wait(Some(60 * S)), Some(50)),
        (true, 99, 10, 59, Run(20 * S), None),
        (true, 19, 10, 59, Run(40 * S), Some(20)),
        (true, 3, 10, 59, Wait(Some(60 * S)), Some(20)),
    ] {
        // A watermark of 0.1.2, which has no plan, means the same.
        for stored in [Progress::at(mark * S), planned(mark, mark / 10 * 10 + 10)] {
            let mut leader = Leader::new(policy(false, runs_each, max_delay), stored);
            let found = (leader.at(date, &every(10, 0)), leader.notices().pop());
            let skipped = skipped.map(|time| Notice::Skipped(time * S));
            assert_eq!(found, (step, skipped), "{max_delay}, {mark}, {date}");
        }
    }
}

#[test]
fn a_run_costs_one_write() {
    for is_at_most_once in [false, true] {
        let mut leader = Leader::new(policy(is_at_most_once, false, 99), planned(10, 20));
        assert_eq!(leader.runs(11..45, &every(10, 0)), [20, 30, 40]);
        assert_eq!((leader.writes, leader.notices()), (3, vec![]));
    }
}

#[test]
fn a_claim_is_run_only_by_its_writer_and_only_in_time() {
    for (date, token, mark, is_own, step) in [
        (21, 1, 10, true, Save),
        (21, 1, 20, true, Run(20 * S)),
        (21, 2, 20, true, Run(20 * S)),
        (21, 2, 20, false, Wait(Some(30 * S))),
        (31, 2, 30, true, Wait(Some(40 * S))),
        (31, 1, 20, true, Run(20 * S)),
        (31, 2, 20, true, Save),
        (41, 1, 20, true, Save),
    ] {
        let mut leader = Leader::new(policy(true, false, 15), planned(10, 20));
        assert_eq!(leader.try_at(20, &every(10, 0)), Save);
        let now = &mut leader.now;
        (now.token, now.stored, now.is_own) = (token, planned(mark, mark + 10), is_own);
        assert_eq!(leader.try_at(date, &every(10, 0)), step, "{:?}", leader.now);
    }
}

#[test]
fn a_handover_waits_for_the_watermark_and_begins_no_run() {
    let (mut leader, tens) = (
        Leader::new(Policy::default(), planned(10, 20)),
        every(10, 0),
    );
    assert_eq!(leader.at(20, &tens), Run(20 * S));
    leader.timetable.on_done(35 * S);
    leader.now.is_ending = true;
    assert_eq!([35, 45].map(|it| leader.try_at(it, &tens)), [Save; 2]);
    assert_eq!(leader.at(45, &tens), Finish);
}

#[test]
fn a_long_outage_takes_few_questions_to_the_calendar() {
    let questions = Cell::new(0);
    let calendar = |after| {
        questions.set(questions.get() + 1);
        every(10, 0)(after)
    };
    let step = Leader::new(Policy::default(), planned(10, 20)).at(1_000_000_005, &calendar);
    assert_eq!(step, Run(1_000_000_000 * S));
    assert!(questions.get() < 50, "{questions:?}");
}

#[test]
fn a_failed_time_keeps_its_pause_even_if_the_calendar_counts_from_the_last_run() {
    let mut leader = Leader::new(Policy::default(), Progress::at(1));
    let calendar = |after| Some(after + 5 * S);
    assert_eq!(leader.at(60, &calendar), Run(60 * S));
    leader.timetable.on_failed(60 * S, false);
    for (date, step) in [(60, Retry(61 * S)), (62, Run(60 * S)), (65, Run(65 * S))] {
        assert_eq!(leader.at(date, &calendar), step);
    }
}

#[test]
fn odd_calendars_repeat_no_time() {
    let step = |calendar: fn(u64) -> Option<u64>| {
        Leader::new(Policy::default(), Progress::at(20 * S)).at(25, &calendar)
    };
    assert_eq!(
        step(|it| Some(it.next_multiple_of(10 * S))),
        Wait(Some(30 * S))
    );
    assert_eq!(step(|it| Some(it + 10 * S)), Wait(Some(30 * S)));
    assert_eq!(step(|_| Some(20 * S)), Wait(None));
    assert_eq!(step(|_| None), Wait(None));
}

#[test]
fn a_changed_calendar_starts_from_now() {
    // The last run was at 100, and the old calendar's next time is 200.
    for (period, offset, from, runs) in [
        (100, 30, 150, &[230, 330][..]),
        (100, 70, 150, &[170, 270]),
        (60, 0, 150, &[180, 240, 300]),
        // It was in force for less than the second that confirms a change.
        (100, 51, 150, &[151, 251]),
        // Nobody led at 200, so that time was missed under the old calendar. The time 230 was never in force.
        (100, 30, 250, &[200, 330]),
    ] {
        for policy in [
            policy(false, false, 999),
            policy(false, true, 999),
            policy(true, true, 999),
        ] {
            let mut leader = Leader::new(policy, planned(100, 200));
            assert_eq!(
                leader.runs(from..340, &every(period, offset)),
                runs,
                "{policy:?}"
            );
        }
    }
}

#[test]
fn a_changed_calendar_survives_a_failover_and_is_caught_up_on_afterwards() {
    let mut leader = Leader::new(policy(false, true, 999), planned(100, 200));
    assert_eq!(leader.runs(150..153, &every(100, 30)), NO_RUNS);
    assert_eq!(leader.notices(), [Notice::Changed(Some(130 * S))]);
    assert_eq!(
        leader.successor().runs(400..401, &every(100, 30)),
        [230, 330]
    );
}

/// A calendar with these times, in seconds.
fn list(times: &[u64]) -> impl Calendar {
    |after| times.iter().map(|it| it * S).find(|it| *it > after)
}

#[test]
fn an_edit_during_a_run_counts_from_the_moment_at_which_it_is_made() {
    // The run of 100 lasts until 150.
    for (before, edited_at, after, runs) in [
        (&[100, 200][..], 140, &[100, 130, 230][..], &[230][..]),
        (&[100, 200], 110, &[100, 130, 140, 200], &[130, 140, 200]),
        (&[100, 130, 200], 120, &[100, 200], &[200]),
        (&[100, 130], 150, &[100, 210], &[210]),
        // One time of the backlog is removed.
        (&[100, 110, 120, 130], 140, &[100, 120, 130], &[120, 130]),
        // The work itself adds the next time.
        (&[100], 150, &[100, 130], &[130]),
    ] {
        let mut leader = Leader::new(policy(false, true, 999), planned(10, 100));
        assert_eq!(leader.at(100, &list(before)), Run(100 * S));
        for second in 101..=150 {
            let times = if second < edited_at { before } else { after };
            leader.timetable.watch_calendar(second * S, &list(times));
        }
        leader.timetable.on_done(150 * S);
        assert_eq!(leader.runs(150..300, &list(after)), runs, "{after:?}");
    }
}

#[test]
fn removing_a_failing_time_keeps_the_times_behind_it() {
    let (mut leader, times) = (
        Leader::new(policy(false, true, 999), planned(10, 100)),
        [100, 110, 120],
    );
    assert_eq!(leader.at(130, &list(&times)), Run(100 * S));
    leader.timetable.on_failed(130 * S, false);
    assert_eq!(leader.runs(131..140, &list(&times[1..])), [110, 120]);
}

#[test]
fn adding_a_time_before_a_backlog_keeps_the_whole_backlog() {
    let mut leader = Leader::new(policy(false, true, 999), planned(10, 100));
    assert_eq!(leader.at(130, &list(&[100, 110, 120])), Run(100 * S));
    leader.timetable.on_failed(130 * S, false);
    // The time 50 had passed when it was added, so it does not run.
    let edited = list(&[50, 100, 110, 120]);
    assert_eq!(leader.runs(131..140, &edited), [100, 110, 120]);
}

#[test]
fn a_time_that_is_added_for_this_very_moment_runs() {
    for others in [&[][..], &[900]] {
        let mut leader = Leader::new(Policy::default(), Progress::default());
        assert_eq!(leader.runs(1..50, &list(others)), NO_RUNS);
        assert_eq!(leader.runs(50..60, &list(&[&[50], others].concat())), [50]);
    }
}

#[test]
fn a_pause_is_not_caught_up_on_and_the_first_time_after_it_runs() {
    let tens = every(10, 0);
    let mut leader = Leader::new(policy(false, true, 999), planned(10, 20));
    assert_eq!(leader.runs(15..205, &|_| None), NO_RUNS);
    assert_eq!(leader.successor().runs(205..225, &tens), [210, 220]);
    assert_eq!(leader.runs(205..225, &tens), [210, 220]);
    assert_eq!(leader.runs(225..228, &|_| None), NO_RUNS);
    assert_eq!(leader.runs(228..235, &tens), [230]);
    let holidays = |after| tens(after).filter(|it| !(250 * S..290 * S).contains(it));
    assert_eq!(leader.runs(235..305, &holidays), [240, 290, 300]);
}

#[test]
fn a_time_that_has_failed_is_not_reported_as_skipped() {
    let mut leader = Leader::new(Policy::default(), planned(10, 20));
    for (time, skipped) in [(20, None), (30, None), (40, None), (60, Some(50))] {
        assert_eq!(leader.at(time, &every(10, 0)), Run(time * S));
        leader.timetable.on_failed(time * S, false);
        let skipped = skipped.map(|time| Notice::Skipped(time * S));
        assert_eq!(leader.notices().pop(), skipped, "{time}");
    }
}

#[test]
fn a_pause_ends_the_retries_and_names_the_skipped_time() {
    let mut leader = Leader::new(Policy::default(), planned(10, 20));
    assert_eq!(leader.at(20, &every(10, 0)), Run(20 * S));
    leader.timetable.on_failed(20 * S, false);
    assert_eq!(leader.runs(21..50, &|_| None), NO_RUNS);
    assert_eq!(leader.notices(), [Notice::Skipped(20 * S)]);
}

#[test]
fn a_pause_is_not_reported_as_a_change_and_its_end_names_the_first_skipped_time() {
    for (resumed_at, skipped) in [(17, None), (55, Some(20 * S))] {
        let mut leader = Leader::new(Policy::default(), planned(10, 20));
        assert_eq!(leader.runs(11..resumed_at, &|_| None), NO_RUNS);
        leader.at(resumed_at, &every(10, 0));
        assert_eq!(leader.notices(), [Notice::Resumed(skipped)]);
    }
}

#[test]
fn a_run_that_is_given_up_reports_its_attempts() {
    let policy = Policy {
        max_attempts: 2,
        ..Policy::default()
    };
    let mut leader = Leader::new(policy, planned(10, 100));
    for (second, sequel) in [(100, Sequel::RetryIn(S)), (101, Sequel::Lost(2))] {
        assert_eq!(leader.at(second, &every(100, 0)), Run(100 * S));
        assert_eq!(leader.timetable.on_failed(second * S, false), sequel);
    }
}

#[test]
fn a_random_calendar_keeps_its_first_answer_and_loses_no_run() {
    let state = Cell::new(1_u64);
    let calendar = |after: u64| {
        state.set(state.get() * 48_271 % 0x7fff_ffff);
        Some((after / (360 * S) + 1) * 360 * S + state.get() % 180 * S)
    };
    let mut leader = Leader::new(Policy::default(), Progress::default());
    let runs = leader.runs(1..360 * 51, &calendar);
    assert!(runs.iter().map(|time| time / 360).eq(1..=50), "{runs:?}");
    let mean = runs.iter().map(|time| time % 360).sum::<u64>() / 50;
    assert!((70..110).contains(&mean), "{mean}");
    assert!(leader.notices().contains(&Notice::Unstable));
}

#[test]
fn a_calendar_that_counts_from_the_clock_runs_and_is_reported() {
    let next_ten: fn(u64) -> u64 = |now| now / 10 * 10 + 10;
    let all = [
        (next_ten, Notice::Owed(20 * S, 20 * S)),
        (|now| now + 10, Notice::Unstable),
    ];
    for (from_now, notice) in all {
        let mut leader = Leader::new(Policy::default(), Progress::default());
        let runs = (10..45).flat_map(|now| leader.runs(now..now + 1, &|_| Some(from_now(now) * S)));
        assert_eq!(runs.collect::<Vec<_>>(), [20, 30, 40]);
        assert_eq!(leader.notices()[0], notice);
    }
}

#[test]
fn an_edit_names_the_backlog_that_it_skips_or_catches_up_on_request() {
    for (has_failed, catches_up_after_edit) in
        [(false, false), (true, false), (false, true), (true, true)]
    {
        let policy = Policy {
            runs_each: true,
            catches_up_after_edit,
            ..Policy::default()
        };
        let mut leader = Leader::new(policy, planned(10, 20));
        if has_failed {
            assert_eq!(leader.at(20, &every(10, 0)), Run(20 * S));
            leader.timetable.on_failed(20 * S, false);
            leader.at(20, &every(10, 0));
        }
        let mut leader = leader.successor();
        let runs = leader.runs(42..51, &every(5, 0));
        if catches_up_after_edit {
            assert_eq!(runs, [20, 25, 30, 35, 40, 45, 50]);
            assert_eq!(leader.notices(), []);
        } else {
            assert_eq!(runs, [20, 45, 50]);
            assert_eq!(leader.notices(), [Notice::Owed(20 * S, 42 * S)]);
        }
        // A schedule that was not behind starts from now.
        let mut leader = Leader::new(policy, planned(10, 100));
        assert_eq!(leader.runs(42..51, &every(5, 0)), [45, 50]);
    }
}

#[test]
fn a_claim_is_dropped_if_the_last_leader_turns_out_to_have_finished_the_run() {
    let mut leader = Leader::new(Policy::default(), planned(10, 20));
    assert_eq!(leader.try_at(25, &every(10, 0)), Save);
    leader.now.stored = planned(20, 30);
    assert_eq!(leader.try_at(25, &every(10, 0)), Wait(Some(30 * S)));
}

#[test]
fn attempts_are_limited_and_spaced_across_leaders() {
    let policy = Policy {
        max_attempts: 4,
        backoff: (20 * S, 50 * S),
        ..Policy::default()
    };
    for has_failovers in [false, true] {
        let (mut leader, mut attempts) = (Leader::new(policy, planned(10, 1_000)), Vec::new());
        for second in 999..2_001 {
            if let Run(_) = leader.at(second, &every(1_000, 0)) {
                attempts.push(second);
                leader.timetable.on_failed(second * S, false);
                leader.at(second, &every(1_000, 0));
                if has_failovers {
                    leader = leader.successor();
                }
            }
        }
        assert_eq!(attempts, [1_000, 1_020, 1_060, 1_110, 2_000]);
    }
}

#[test]
fn a_run_that_crashes_each_leader_is_paused_and_then_given_up() {
    let policy = Policy {
        max_attempts: 2,
        ..Policy::default()
    };
    let (mut leader, mut attempts) = (Leader::new(policy, planned(10, 100)), Vec::new());
    for second in 99..150 {
        if let Run(_) = leader.at(second, &every(100, 0)) {
            attempts.push(second);
            leader = leader.successor();
        }
    }
    assert_eq!(attempts, [100, 101, 111]);
    assert_eq!(leader.notices(), [Notice::GaveUp(100 * S, 2)]);
}

#[test]
fn handovers_use_up_no_attempts() {
    let policy = Policy {
        max_attempts: 1,
        ..Policy::default()
    };
    let (mut leader, calendar) = (Leader::new(policy, planned(10, 100)), every(100, 0));
    for second in 100..110 {
        if second % 2 == 0 {
            assert_eq!(leader.at(second, &calendar), Run(100 * S));
            assert_eq!(
                leader.timetable.on_failed(second * S, true),
                Sequel::Excused
            );
        } else {
            // The handover begins while the attempt is being counted.
            assert_eq!(leader.try_at(second, &calendar), Save);
            leader.now.stored = leader.timetable.request().unwrap().0;
        }
        leader.now.is_ending = true;
        assert_eq!(leader.at(second, &calendar), Finish);
        leader = leader.successor();
    }
}

#[test]
fn the_next_leader_reports_an_only_attempt_without_a_result() {
    for is_finished in [false, true] {
        let mut leader = Leader::new(policy(true, false, 99), planned(10, 20));
        assert_eq!(leader.at(20, &every(10, 0)), Run(20 * S));
        if is_finished {
            leader.timetable.on_done(21 * S);
            leader.now.is_ending = true;
            assert_eq!(leader.try_at(21, &every(10, 0)), Save);
            // An unreachable register delays the handover by only a second.
            assert_eq!(leader.at(22, &every(10, 0)), Finish);
        }
        let mut next = leader.successor();
        assert_eq!(next.runs(23..30, &every(10, 0)), NO_RUNS);
        let unfinished = (!is_finished).then_some(Notice::Unfinished(20 * S));
        assert_eq!(next.notices(), Vec::from_iter(unfinished));
    }
}

#[test]
fn failures_in_a_row_ask_for_a_move_and_then_count_again() {
    let policy = Policy {
        move_after: 2,
        ..policy(true, false, 99)
    };
    let mut leader = Leader::new(policy, planned(1, 10));
    for (second, token, fails, moves) in [
        (10, 1, true, false),
        (20, 1, false, false),
        (30, 1, true, false),
        (40, 2, true, true),
        (50, 3, true, false),
    ] {
        leader.now.token = token;
        assert_eq!(leader.at(second, &every(10, 0)), Run(second * S));
        match fails {
            true => drop(leader.timetable.on_failed(second * S, false)),
            false => leader.timetable.on_done(second * S),
        }
        assert_eq!(leader.timetable.take_move(), moves, "{second}");
    }
}

#[test]
fn a_success_of_another_leader_ends_a_series_of_failures() {
    let policy = Policy {
        move_after: 2,
        ..policy(true, false, 99)
    };
    let mut leader = Leader::new(policy, planned(1, 10));
    for second in [10, 30] {
        assert_eq!(leader.at(second, &every(10, 0)), Run(second * S));
        leader.timetable.on_failed(second * S, false);
        assert!(!leader.timetable.take_move());
        leader.at(second, &every(10, 0));
        let mut other = leader.successor();
        assert_eq!(other.runs(second + 10..second + 11, &every(10, 0)).len(), 1);
        let (stored, _) = other.timetable.unsaved().unwrap();
        (leader.now.token, leader.now.stored) = (second, stored);
    }
}

#[test]
fn a_start_that_was_never_stored_skips_nothing() {
    let mut leader = Leader::new(policy(false, true, 999), Progress::default());
    assert_eq!(leader.try_at(45, &every(10, 0)), Save);
    // The lease ends, and another replica puts back what it remembers.
    (leader.now.token, leader.now.stored) = (2, planned(20, 30));
    assert_eq!(leader.runs(55..56, &every(10, 0)), [30, 40, 50]);
}

#[test]
fn a_failed_attempt_at_an_overdue_time_of_the_old_calendar_starts_no_backlog_of_the_new_one() {
    let (mut leader, new) = (
        Leader::new(policy(false, true, 999), planned(100, 200)),
        every(100, 30),
    );
    assert_eq!(leader.at(450, &new), Run(200 * S));
    leader.timetable.watch_calendar(451 * S, &new);
    leader.timetable.on_failed(451 * S, false);
    assert_eq!(leader.runs(451..540, &new), [200, 530]);
}

/// The node must have taken the result before the schedule lets the handover continue, or the successor would repeat the run.
#[test]
fn a_handover_without_the_register_waits_two_heartbeats_for_the_result_of_a_run() {
    let (mut leader, calendar) = (
        Leader::new(policy(false, false, 99), planned(10, 20)),
        every(10, 0),
    );
    assert_eq!(leader.at(20, &calendar), Run(20 * S));
    leader.timetable.on_done(20 * S);
    leader.now.is_ending = true;
    assert_eq!(leader.try_at(21, &calendar), Save);
    leader.now.skips_register = true;
    assert_eq!(leader.try_at(21, &calendar), Retry(21 * S + 200));
    assert_eq!(leader.try_at(22, &calendar), Finish);
}

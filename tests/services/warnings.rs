//! The promises about the log: the events that need a warning, and the warnings that need an event.

use std::fmt;
use std::time::Duration;

use crate::allowances::{OUTAGE_TOLERANCE, POLL};
use crate::executor::Pid;
use crate::ledger::{Subject, Unit};
use crate::losses::{Loss, SAVE_TIME};
use crate::plan::{Plan, Work};
use crate::rules::{Quality, Violation};
use crate::timeline::{Done, Fault, Lease, Outcome, Span, Timeline, ms};

pub(crate) const NOBODY_FIT: &str = "all shares stop, because no replica is fit";

/// Within this time without a fault, the leader learns of a replica and of its health.
const HEALTH_DELAY: Duration = Duration::from_secs(8);

/// A scheduled time in seconds, and when and where its run began.
pub(crate) type Run = (u64, Duration, Pid);

struct Line {
    time: Duration,
    process: Option<Pid>,
    text: String,
}

/// A log line that must exist at the end of the run.
struct Owed {
    rule: Quality,
    event: String,
    /// `None`: any process may log it.
    process: Option<Pid>,
    /// The earliest time of the line.
    since: Duration,
    /// The line contains each of these. A `|` separates alternatives.
    words: Vec<String>,
}

/// The merged log of all processes, with the simulation's own notes.
#[derive(Default)]
pub(crate) struct Log {
    lines: Vec<Line>,
    owed: Vec<Owed>,
}

impl Log {
    pub(crate) fn add(&mut self, time: Duration, process: Option<Pid>, text: String) {
        self.lines.push(Line {
            time,
            process,
            text,
        });
    }

    pub(crate) fn time_of_last(&self, text: &str) -> Duration {
        let line = self.lines.iter().rfind(|it| it.text.contains(text));
        line.expect("a line has the text").time
    }

    pub(crate) fn on_cut(&mut self, process: Pid, unit: &Unit, since: Duration) {
        // One line reports the saves of all unused shares. `on_loss` requires a line of its own for a share that has lost a change.
        let share = unit.share.filter(|_| unit.subject != Subject::State);
        self.owed.push(Owed {
            rule: Quality::SilentCut,
            event: format!("p{process} cut off {unit:?} at {since:?}"),
            process: Some(process),
            since,
            words: words_for_cut(unit.subject, share),
        });
    }

    pub(crate) fn on_loss(&mut self, loss: &Loss, acknowledged: u64, loaded: u64) {
        let ((process, share, _), key, since) = (loss.lease, loss.key, loss.written_at);
        self.owed.push(Owed {
            rule: Quality::SilentLoss,
            event: format!(
                "p{process} acknowledged {acknowledged} for {key:?} at {since:?}, but {loaded} was loaded"
            ),
            process: Some(process),
            since,
            words: words(&["WARN", "the state was dropped"], share),
        });
    }

    /// A run has begun after the last one.
    pub(crate) fn on_run(
        &mut self,
        (last, since, before): Run,
        (time, _, process): Run,
        plan: &Plan,
    ) {
        let (rule, word) = match time.checked_sub(last) {
            Some(step) if step == plan.period => return,
            Some(0) | None => (Quality::SilentRepeat, "the run for"),
            Some(_) if plan.features.is_at_most_once => (Quality::SilentSkip, " run"),
            Some(_) => (Quality::SilentSkip, "skipping"),
        };
        self.owed.push(Owed {
            rule,
            event: format!("p{process} runs {time} after p{before} ran {last} at {since:?}"),
            process: None,
            // An edit is logged once, before the first attempt at the overdue run.
            since: match rule {
                Quality::SilentSkip if plan.edits_calendar() => Duration::ZERO,
                _ => since,
            },
            words: words(&["WARN", "report", word], None),
        });
    }

    pub(crate) fn check(&mut self, timeline: &Timeline, plan: &Plan) -> Vec<Violation> {
        self.expect_warnings_of_hung_saves(timeline);
        self.expect_warnings_of_failovers(timeline);
        if plan.features.has_shares() {
            self.expect_warnings_of_stopped_shares(timeline);
        }
        let missing = self.owed.iter().filter(|it| !self.is_paid(it, timeline));
        let missing = missing.map(|it| {
            let text = format!("{}, and no line has {:?}", it.event, it.words);
            Violation::new(it.rule, text)
        });
        let is_warning = |it: &&Line| it.text.starts_with("WARN") || it.text.starts_with("ERROR");
        let warnings = self.lines.iter().filter(is_warning);
        let needless = warnings.filter(|it| !is_justified(it, timeline, plan));
        let needless = needless.map(|line| {
            let rule = match line.text.contains(NOBODY_FIT) {
                true => Quality::OverlookedFitReplica,
                false => Quality::NeedlessWarning,
            };
            let text = format!("at {:?}: {}", line.time, line.text);
            Violation::new(rule, text).with_excess(Span::at(line.time))
        });
        missing.chain(needless).collect()
    }

    fn expect_warnings_of_hung_saves(&mut self, timeline: &Timeline) {
        for (&(process, share, _), lease) in &timeline.leases {
            let hung = lease.done(Subject::State).filter(|it| has_hung(it, lease));
            for save in hung.map(|it| it.span) {
                let is_own = |it: &Owed| {
                    (it.process, it.since) == (Some(process), save.1)
                        && it.words == words_for_cut(Subject::State, None)
                };
                self.owed.retain(|it| !is_own(it));
                // Saves that keep failing are logged less and less often, and all shares have one line.
                let siblings = (timeline.leases.iter())
                    .filter(|(id, _)| id.0 == process && share.is_some() == id.1.is_some())
                    .flat_map(|(_, own)| own.done(Subject::State).filter(|it| has_hung(it, own)));
                self.owed.push(Owed {
                    rule: Quality::SilentHang,
                    event: format!("p{process} saved in {save:?}"),
                    process: Some(process),
                    since: siblings.map(|it| it.span.1).min().unwrap_or(save.1),
                    words: words(&["WARN", "`store` has hung"], None),
                });
            }
        }
    }

    /// A killed leader logs nothing, so its successor must name it. If the leader had stalled before, that may have happened already.
    fn expect_warnings_of_failovers(&mut self, timeline: &Timeline) {
        for (&(process, ..), lease) in timeline.leases_of(None) {
            let Span(since, end) = lease.span;
            let has_successor = timeline.leases_of(None).any(|it| it.1.span.0 > since);
            if timeline.was_killed_by(process, end) && has_successor {
                let name = format!("has taken over from p{process}.");
                self.owed.push(Owed {
                    rule: Quality::SilentFailover,
                    event: format!("the leader p{process} was killed at {end:?}"),
                    process: None,
                    since,
                    words: words(&["WARN", &name], None),
                });
            }
        }
    }

    fn expect_warnings_of_stopped_shares(&mut self, timeline: &Timeline) {
        for span in timeline.service.without(fit_spans(timeline)) {
            let led = timeline
                .leases_of(None)
                .filter_map(|((process, ..), lease)| {
                    (lease.open().within(span)?).within(timeline.lives[process].running())
                });
            let mut stable = led.flat_map(|it| it.without(fault_spans(timeline)));
            if stable.any(|it| it.length() > HEALTH_DELAY) {
                self.owed.push(Owed {
                    rule: Quality::SilentStopOfAllShares,
                    event: format!("no replica was fit in {span:?}"),
                    process: None,
                    // The leader may have missed a brief recovery.
                    since: span.0.saturating_sub(HEALTH_DELAY),
                    words: words(&["WARN", NOBODY_FIT], None),
                });
            }
        }
    }

    /// A killed process owes nothing.
    fn is_paid(&self, owed: &Owed, timeline: &Timeline) -> bool {
        let mut lines = self.lines.iter().filter(|line| line.time >= owed.since);
        owed.process.is_some_and(|it| timeline.lives[&it].is_killed)
            || lines.any(|line| {
                owed.process.is_none_or(|it| line.process == Some(it))
                    && !line.text.starts_with("VIOLATION")
                    && (owed.words.iter())
                        .all(|word| word.split('|').any(|it| line.text.contains(it)))
            })
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.lines {
            let process = line.process.map(|it| format!("p{it}")).unwrap_or_default();
            writeln!(
                f,
                "{:8.3} {process:3} {}",
                line.time.as_secs_f64(),
                line.text
            )?;
        }
        Ok(())
    }
}

/// Whether the save was cancelled at its own time limit, and not by a handover or the end of its lease.
fn has_hung(save: &Done, lease: &Lease) -> bool {
    save.outcome == Outcome::CutOff
        && save.span.length() >= SAVE_TIME
        && save.span.1 < lease.open().1
}

/// Each time in which a process ran, and reported itself fit.
fn fit_spans(timeline: &Timeline) -> impl Iterator<Item = Span> {
    let lives = timeline.lives.values();
    lives.flat_map(|it| it.running().without(it.unfit.iter().copied()))
}

fn fault_spans(timeline: &Timeline) -> impl Iterator<Item = Span> {
    timeline.faults.iter().map(|it| it.span)
}

fn words(words: &[&str], share: Option<u32>) -> Vec<String> {
    let share = share.map(|it| format!("share={it}"));
    words.iter().map(|&it| it.to_owned()).chain(share).collect()
}

/// The words of the line that reports this work as cut off.
fn words_for_cut(subject: Subject, share: Option<u32>) -> Vec<String> {
    let of_subject: &[&str] = match subject {
        Subject::Job => &["WARN", "cancel", "invoices"],
        Subject::CarelessJob => &["cancel", "import"],
        Subject::Consumer => &["WARN", "finished", "consumer"],
        Subject::Schedule => &["WARN", "cancel", "report"],
        Subject::ShareJob => &["WARN", "job was cancel"],
        Subject::Request => &["WARN", "requests"],
        Subject::Load => &["cancel"],
        Subject::State => &["the state was dropped|cancelled a periodic save"],
        Subject::Write => &["WARN", "requests|cancel"],
    };
    words(of_subject, share)
}

/// Whether the warning tells the truth. With only planned handovers, hardly any does.
fn is_justified(line: &Line, timeline: &Timeline, plan: &Plan) -> bool {
    let (features, has) = (&plan.features, |text| line.text.contains(text));
    if plan.is_gentle() {
        // All jobs and requests of the leader share one token, so a handover waits for the slowest.
        let is_leader_slow = [features.job, features.leader_requests].contains(&Some(Work::Slow));
        // With a write limit, a handover can take longer than the period of the schedule, and a leader can stop before anyone has joined.
        let was_freed =
            (timeline.records.iter()).any(|it| it.leader.is_none() && it.at <= line.time);
        return has("no leader")
            && (timeline.service.1 <= line.time || plan.has_write_limit && was_freed)
            || has("skipping missed runs") && (is_leader_slow || plan.has_write_limit)
            || has("gets no shares") && plan.changes_share_count();
    }
    if let Some((_, rest)) = line.text.split_once("has taken over from p") {
        let leader: Pid = rest.split('.').next().unwrap().parse().unwrap();
        let mut faults = timeline.faults.iter().filter(|it| it.span.0 <= line.time);
        // A standby that is cut off takes over if the leader cannot remove it in time.
        return faults.any(|it| [None, Some(leader), line.process].contains(&it.victim))
            || timeline.was_killed_by(leader, line.time);
    }
    if has("the lease expired during an outage") {
        // The lease outlasts a shorter outage, unless the process or a standby has just stalled. Outages can follow each other.
        let faults = || timeline.faults.iter().filter(|it| it.span.0 <= line.time);
        let recent = || faults().filter(|it| line.time <= it.span.1 + ms(10_000));
        let is_long = faults().any(|it| it.span.0 + OUTAGE_TOLERANCE <= line.time);
        return recent().any(|it| is_long || !it.hits_only_register());
    }
    if has(NOBODY_FIT) {
        // A leader can overlook a replica that has just started or recovered, or that it cannot reach.
        let recent = Span(line.time.saturating_sub(ms(2_000)), line.time);
        let mut faults = timeline.faults.iter().filter(|it| it.victim.is_some());
        // A replica that has missed a change of the leader finds the new one at its next read (`register_election.md`).
        let has_missed_change = |it: &Fault| {
            let mut records = timeline.records.windows(2);
            records.any(|two| two[0].leader != two[1].leader && it.span.meets(Span::at(two[1].at)))
        };
        let is_hidden = faults.any(|it| {
            let search = POLL * u32::from(has_missed_change(it));
            it.span.extended(search).meets(recent)
        });
        let mut own = timeline.lives[&line.process.unwrap()].unfit.iter();
        // A new replica can take shares only after a write of the leader, which an outage delays.
        let last_write = timeline.records.iter().rfind(|it| it.at <= recent.0);
        let mut admitted = (timeline.lives.values())
            .filter(|life| last_write.is_some_and(|it| life.started_at <= it.at))
            .flat_map(|it| it.running().without(it.unfit.iter().copied()));
        return features.has_shares()
            && own.any(|it| it.meets(recent))
            && (is_hidden || !admitted.any(|it| it.within(recent) == Some(recent)));
    }
    if has("correct the clock") {
        return plan.steps_clocks();
    }
    // No plan has the causes of these.
    let causes = [
        "the job has returned",
        "the job cannot start",
        "the calendar keeps returning",
        "was deleted or emptied",
        "a copy of another",
        "edited by hand",
        "has panicked",
    ];
    !causes.into_iter().any(has)
}

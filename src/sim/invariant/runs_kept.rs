//! The schedules of replicas with a register keep their promises.

use std::collections::{BTreeMap, BTreeSet};

use super::{Event, Invariant};
use crate::register_election::Record;
use crate::register_election::progress::Progress;
use crate::sim::register_election::Node;
use crate::sim::register_election::schedules::{Run, Schedule};
use crate::sim::world::World;
use crate::types::id::Id;

/// - No time runs again while the register has it, or twice in a schedule that is "at most once".
/// - No time runs that lies before its calendar came into force.
/// - A schedule that runs each time at least once skips none while its calendar stays, even if the register loses its value.
/// - No leader goes by a date that is ahead of two other readings, or lets one reading overrule its clock.
/// - A replica that finds that the register has lost its watermarks puts them back, and adds none that the register never had.
#[derive(Debug)]
pub(in crate::sim) struct RunsKept<I> {
    /// The run that each machine was last seen at.
    running: BTreeMap<(I, &'static str), Run>,
    schedules: BTreeMap<&'static str, History>,
}

#[derive(Debug, Default)]
struct History {
    begun: BTreeSet<u64>,
    /// The times that have succeeded, or have used up their attempts.
    done: BTreeSet<u64>,
    /// The last watermark in the register, and the greatest one.
    mark: u64,
    greatest: u64,
    /// The next time beside the last watermark. A replica whose clock is wrong may have planned it with another calendar.
    due: Option<u64>,
    /// The greatest watermark that a replica has seen. The register may confirm a write, and be edited before its disk has that write.
    seen: u64,
    /// A leader has found no watermark, so the schedule may start again from the present.
    may_restart: bool,
    /// The starts of the calendars that came into force while the leader was behind.
    kept_backlogs: BTreeSet<u64>,
}

impl<I> RunsKept<I> {
    pub(in crate::sim) const fn new() -> Self {
        Self {
            running: BTreeMap::new(),
            schedules: BTreeMap::new(),
        }
    }
}

impl History {
    fn check_mark(
        &mut self,
        schedule: &Schedule,
        progress: Progress,
        stored: Stored,
    ) -> Result<(), String> {
        let mark = progress.mark;
        let due = std::mem::replace(&mut self.due, progress.plan.and_then(|it| it.due));
        let before = std::mem::replace(&mut self.mark, mark);
        if mark < before && !stored.was_edited {
            return Err(format!("the watermark has fallen from {before} to {mark}"));
        }
        self.may_restart |= mark == 0 && stored.has_leader;
        let greatest = self.greatest;
        if mark <= greatest {
            return Ok(());
        }
        self.greatest = mark;
        if !stored.had_leader && mark > self.seen {
            return Err(format!(
                "{mark} was put back, but the register only had {greatest}"
            ));
        }
        let policy = schedule.timetable.policy;
        if std::mem::take(&mut self.may_restart) || before == 0 || policy.is_at_most_once {
            return Ok(());
        }
        // After an edit, the schedule starts from the present. So times are promised between two runs under the same calendar.
        let calendar = schedule.calendar(greatest);
        if schedule.is_edited
            && (!self.done.contains(&greatest)
                || mark >= calendar.until
                || !calendar.has(greatest)
                || due != calendar.next(greatest))
        {
            return Ok(());
        }
        let times = std::iter::successors(calendar.next(greatest), |it| calendar.next(*it));
        let mut promised = times
            .take_while(|time| *time <= mark)
            .filter(|time| policy.runs_each || *time == mark);
        match promised.find(|time| !self.done.contains(time)) {
            Some(time) => Err(format!("{time} was skipped")),
            None => Ok(()),
        }
    }

    fn check_run(&mut self, schedule: &Schedule, run: Run, was_edited: bool) -> Result<(), String> {
        let (time, mark) = (run.time, self.mark);
        let is_repeat = !self.begun.insert(time);
        // An edit counts from up to 2 s before it is noticed, and a schedule that was already behind keeps its backlog.
        let was_behind = self.kept_backlogs.contains(&run.calendar.since);
        if run.calendar.has(time) && time + 2_000 < run.calendar.since && !was_behind {
            return Err(format!(
                "{time} runs, although its calendar was not in force then"
            ));
        }
        match schedule.timetable.policy.is_at_most_once {
            // The replicas that knew of this time may be gone, or cut off from the register.
            _ if was_edited => Ok(()),
            true if is_repeat => Err(format!("{time} runs twice")),
            false if time <= mark => Err(format!("{time} runs, although the register has {mark}")),
            _ => Ok(()),
        }
    }
}

/// Facts about the content of the register.
#[derive(Clone, Copy)]
struct Stored {
    was_edited: bool,
    has_leader: bool,
    /// It is not the first record after a deletion.
    had_leader: bool,
}

fn progress_in<I: Id>(record: Option<&Record<I>>, name: &str) -> Progress {
    let mut all = record.into_iter().flat_map(Record::watermarks);
    all.find(|it| it.name == name)
        .map_or_else(Progress::default, |it| it.progress)
}

impl<I: Id> Invariant<Node<I>> for RunsKept<I> {
    fn name(&self) -> &'static str {
        "schedules keep their promise"
    }

    fn check(&mut self, event: &Event<'_, Node<I>>, world: &World<Node<I>>) -> Result<(), String> {
        let Event::Drained { node } = event else {
            return Ok(());
        };
        // Not the running register's content: a write that is lost in its crash was never confirmed to anybody.
        let Some(saved) = world.ids().find_map(|id| world.saved(id)?.as_ref()) else {
            return Ok(());
        };
        let record = saved.content.as_ref();
        let stored = Stored {
            was_edited: saved.was_edited,
            has_leader: record.is_some_and(|it| it.leader.is_some()),
            had_leader: record.is_some_and(|it| it.token > 0),
        };
        let Some(Node::Replica(replica)) = world.node(node) else {
            // The register has changed, and may change again before any replica acts.
            let replicas = world.running().filter_map(|(_, node)| match node {
                Node::Replica(replica) => Some(replica),
                Node::Register(_) => None,
            });
            let schedules = replicas.map(|it| &it.schedules).find(|it| !it.is_empty());
            return schedules.into_iter().flatten().try_for_each(|schedule| {
                let history = self.schedules.entry(schedule.name).or_default();
                let checked =
                    history.check_mark(schedule, progress_in(record, schedule.name), stored);
                checked.map_err(|problem| format!("schedule {}: {problem}", schedule.name))
            });
        };
        if let Some((date, limit)) = replica.clock.as_ref().and_then(|it| it.too_early) {
            return Err(format!(
                "{node:?} goes by {date}, but its readings allow only {limit}"
            ));
        }
        if let Some(date) = replica.clock.as_ref().and_then(|it| it.unconfirmed) {
            return Err(format!("one reading has imposed {date} on {node:?}"));
        }
        let election = &replica.election;
        // This replica has read the first record after a deletion, and has nothing more to do about it.
        let has_accepted_loss = record.is_some_and(|it| it.token == 0 && it.holder().is_none())
            && replica.settings.can_lead
            && election.idle_at_version().and_then(|it| it.parse().ok()) == saved.version();
        for schedule in &replica.schedules {
            let (name, progress) = (schedule.name, progress_in(record, schedule.name));
            let history = self.schedules.entry(name).or_default();
            history.done.extend([schedule.done, schedule.given_up]);
            let is_new =
                |run: &Run| self.running.insert(((*node).clone(), name), *run) != Some(*run);
            let seen = election.watermark(name).map_or(0, |(seen, _)| seen);
            history.kept_backlogs.insert(schedule.kept_backlog_at);
            history.seen = history.seen.max(seen);
            let mut checked = history.check_mark(schedule, progress, stored);
            if let Some(run) = schedule.running.filter(is_new) {
                checked = checked.and(history.check_run(schedule, run, stored.was_edited));
            }
            let mark = progress.mark;
            if has_accepted_loss && seen > mark {
                checked = Err(format!(
                    "it remembers {seen}, and leaves {mark} in the register"
                ));
            }
            checked.map_err(|problem| format!("{node:?}, schedule {name}: {problem}"))?;
        }
        Ok(())
    }
}

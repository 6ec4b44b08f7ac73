//! The schedules of replicas with a register keep their promises.

use std::collections::{BTreeMap, BTreeSet};

use super::{Event, Invariant};
use crate::id::Id;
use crate::sim::register_election::schedules::{Run, Schedule};
use crate::sim::register_election::{Node, stored_mark};
use crate::sim::world::World;

/// No time runs again after the register has it, or twice in a schedule that is "at most once". A schedule that runs each time at least
/// once skips none. After an edit of the register, nothing is promised.
#[derive(Debug)]
pub(in crate::sim) struct RunsKept<I> {
    /// The run that each machine was last seen at.
    running: BTreeMap<(I, &'static str), Run>,
    schedules: BTreeMap<&'static str, History>,
}

#[derive(Debug, Default)]
struct History {
    begun: BTreeSet<u64>,
    done: BTreeSet<u64>,
    /// The last watermark in the register.
    mark: u64,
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
    /// `begun`: the time of a run that has just begun.
    fn check(&mut self, schedule: &Schedule, mark: u64, begun: Option<u64>) -> Result<(), String> {
        let (policy, period) = (schedule.timetable.policy, schedule.period);
        let before = std::mem::replace(&mut self.mark, mark);
        if mark < before {
            return Err(format!("the watermark moved back from {before} to {mark}"));
        }
        if policy.is_at_most_once {
            return match begun {
                Some(time) if !self.begun.insert(time) => {
                    Err(format!("the run for {time} started twice"))
                }
                _ => Ok(()),
            };
        }
        if let Some(time) = begun.filter(|time| *time <= mark) {
            return Err(format!(
                "the run for {time} started, although the watermark in the register is {mark}"
            ));
        }
        // The first watermark is the start of the schedule.
        if before == 0 {
            return Ok(());
        }
        let passed = (before / period + 1..=mark / period).map(|it| it * period);
        let mut promised = passed.filter(|time| policy.runs_each || *time == mark);
        match promised.find(|time| !self.done.contains(time)) {
            Some(time) => Err(format!("the run for {time} was skipped")),
            None => Ok(()),
        }
    }
}

impl<I: Id> Invariant<Node<I>> for RunsKept<I> {
    fn name(&self) -> &'static str {
        "schedules keep their promise"
    }

    fn check(&mut self, event: &Event<'_, Node<I>>, world: &World<Node<I>>) -> Result<(), String> {
        let Event::Drained { node } = event else {
            return Ok(());
        };
        let Some(Node::Replica(replica)) = world.node(node) else {
            return Ok(());
        };
        for schedule in replica
            .schedules
            .iter()
            .filter(|it| it.running.is_some() || it.done > 0)
        {
            let name = schedule.name;
            let history = self.schedules.entry(name).or_default();
            history.done.insert(schedule.done);
            let is_new =
                |run: &Run| self.running.insert(((*node).clone(), name), *run) != Some(*run);
            let begun = schedule.running.filter(is_new).map(|run| run.time);
            if let Some(mark) = stored_mark(world, name) {
                let checked = history.check(schedule, mark, begun);
                checked.map_err(|problem| format!("{node:?}, schedule {name}: {problem}"))?;
            }
        }
        Ok(())
    }
}

//! A simulated run to replay in the dashboard. It ends when two nodes both believe that they are the leader.

use streamraft::sim::{Cluster, Event, Failure, Faults, Invariant, Protocol, World};

/// This rule is too strict: a paused leader does not know that it was replaced. That is harmless, because its lease has ended.
#[derive(Debug)]
struct OneLeaderAtATime;

impl<P: Protocol> Invariant<P> for OneLeaderAtATime {
    fn name(&self) -> &'static str {
        "only one node thinks that it leads"
    }

    fn check(&mut self, _: &Event<'_, P>, world: &World<P>) -> Result<(), String> {
        let leaders = world.leaders().map(|(id, _)| format!("{id:?}"));
        let leaders: Vec<_> = leaders.collect();
        match &leaders[..] {
            [] | [_] => Ok(()),
            _ => Err(format!(
                "{} think that they lead. That is harmless: only one of them can have a lease",
                leaders.join(" and ")
            )),
        }
    }
}

/// The first run that breaks the rule, as JSON lines.
pub(crate) fn run() -> Option<String> {
    let cluster = Cluster::elections(1..=5_u64)
        .faults(Faults::none().pauses().cuts())
        .invariant(|| OneLeaderAtATime)
        .chart_lines(5_000);
    let failure = cluster.check(0..1_000).err();
    failure.as_ref().map(Failure::replay).map(str::to_owned)
}

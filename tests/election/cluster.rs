//! Clusters of the simulator with the default durations, and helpers to control and inspect them.
//!
//! The nodes have no store. They get their saved state back, but found their cluster without asking all nodes of the list.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use streamraft::sim::{self, Builder, Conditions, Event, Failure, Invariant};
use streamraft::{
    Command, Config, Election, Error, Inbound, LogPosition, Message, MessageKind, NodeState,
};

pub(crate) type Cluster = sim::Cluster<Election<u64>>;
pub(crate) type World = sim::World<Election<u64>>;

/// The error of a test that runs clusters. `?` panics with the simulator's report, so that `seeds` prints how to repeat the run.
#[derive(Debug)]
pub(crate) struct Failed;

impl From<Failure> for Failed {
    #[track_caller]
    fn from(failure: Failure) -> Self {
        panic!("{failure}")
    }
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A cluster of these voters with the default settings.
pub(crate) fn nodes(voters: impl IntoIterator<Item = u64>) -> Builder<Election<u64>> {
    tuned(voters, |config| config)
}

/// A cluster of these voters with the settings that `tune` makes of the default ones.
pub(crate) fn tuned(
    voters: impl IntoIterator<Item = u64>,
    tune: impl Fn(Config<u64>) -> Config<u64> + Copy + 'static,
) -> Builder<Election<u64>> {
    let defaults = |config: Config<u64>| {
        let config = config.election_timeout(ms(1_000));
        config.heartbeat_interval(ms(100))
    };
    let cluster = Cluster::of(voters, move |boot| {
        let config = if boot.voters.contains(boot.id) {
            Config::with_id(*boot.id, boot.voters.iter().copied())?
        } else {
            Config::join(*boot.id)
        };
        let config = tune(config).seed(boot.seed);
        let config = match boot.saved {
            Some(saved) => config.restore(saved.clone()),
            None => config,
        };
        Election::new(config, boot.now)
    });
    cluster.config(move |config| tune(defaults(config)))
}

/// A network whose messages take this many milliseconds.
pub(crate) const fn delay(least: u64, most: u64) -> Conditions {
    Conditions::good().delay(ms(least), ms(most))
}

/// The node that holds the lease.
pub(crate) fn holder(world: &World) -> Option<u64> {
    world.lease_holders().next().map(|(id, _)| *id)
}

/// The node that holds the lease and is known to all running voters.
pub(crate) fn settled(world: &World) -> Option<u64> {
    world.settled_leader().copied()
}

/// The state of a node that runs.
pub(crate) fn state(cluster: &Cluster, id: u64) -> &NodeState<u64> {
    cluster.world().state(&id).expect("a node that runs")
}

/// How many leaders were elected so far.
pub(crate) fn elected(cluster: &Cluster) -> u64 {
    cluster.world().summary().elections
}

/// Gives a node a command, which it must accept.
pub(crate) fn order(cluster: &mut Cluster, id: u64, command: Command<u64>) -> Result<(), Failure> {
    let text = format!("{command:?}");
    assert_eq!(cluster.ask(&id, command)?, Some(true), "{id}: {text}");
    Ok(())
}

/// Why a node refuses a command.
pub(crate) fn refusal(
    cluster: &mut Cluster,
    id: u64,
    command: Command<u64>,
) -> Result<Error, Failure> {
    let refused = cluster.call(&id, |node, now| node.handle(now, command.into()))?;
    Ok(refused.expect("a node that runs").expect_err("refused"))
}

/// Hands a node a message as if it came from the network.
pub(crate) fn hear(
    cluster: &mut Cluster,
    (from, to): (u64, u64),
    message: Message<u64>,
) -> Result<(), Failure> {
    let input = Inbound::FromNode(from, message);
    let heard = cluster.call(&to, |node, now| node.handle(now, input))?;
    assert_eq!(heard, Some(Ok(())), "messages are no mistakes");
    Ok(())
}

/// Sets how far the log of each of these nodes reaches, until the node restarts.
pub(crate) fn set_position(
    cluster: &mut Cluster,
    nodes: &[u64],
    position: LogPosition,
) -> Result<(), Failure> {
    for id in nodes {
        cluster.call(id, |node, _| node.set_position(position))?;
    }
    Ok(())
}

/// Cuts the links between these nodes and the others, and restores all others.
pub(crate) fn separate(cluster: &mut Cluster, nodes: &[u64]) {
    cluster.heal();
    cluster.partition(nodes);
}

/// A cluster, and the messages that its nodes send.
pub(crate) fn watched(nodes: Builder<Election<u64>>) -> (Builder<Election<u64>>, Sent) {
    let sent = Sent::default();
    let noted = sent.clone();
    (nodes.invariant(move || noted.clone()), sent)
}

/// A message, after its sender and its receiver.
type Letter = (u64, u64, Message<u64>);

/// The messages that were sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sent(Rc<RefCell<Vec<Letter>>>);

impl Sent {
    pub(crate) fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    /// The sender of each message of this sort, in order.
    pub(crate) fn senders(&self, sort: impl Fn(&MessageKind<u64>) -> bool) -> Vec<u64> {
        let sent = self.0.borrow();
        let of_it = sent.iter().filter(|(.., message)| sort(&message.kind));
        of_it.map(|(from, ..)| *from).collect()
    }

    /// The nodes that gave this candidate their votes in this term.
    pub(crate) fn voters(&self, candidate: u64, term: u64) -> BTreeSet<u64> {
        let sent = self.0.borrow();
        let votes = sent.iter().filter(|(_, to, message)| {
            let is_vote = matches!(
                message.kind,
                MessageKind::VoteResponse { granted: true, .. }
            );
            is_vote && (*to, message.term) == (candidate, term)
        });
        votes.map(|(from, ..)| *from).collect()
    }
}

impl Invariant<Election<u64>> for Sent {
    fn name(&self) -> &'static str {
        "sent messages are noted"
    }

    fn check(&mut self, event: &Event<'_, Election<u64>>, _: &World) -> Result<(), String> {
        if let Event::Sent { from, to, message } = event {
            let sent = (**from, **to, (*message).clone());
            self.0.borrow_mut().push(sent);
        }
        Ok(())
    }
}

/// Short timeouts, for tests with many elections.
pub(crate) fn quick(config: Config<u64>) -> Config<u64> {
    config
        .election_timeout(ms(150))
        .heartbeat_interval(ms(50))
        .random_timeout(ms(150))
}

//! The list of all pairs of commands.

use std::sync::LazyLock;
use std::time::Duration;

use streamraft::Command;

use crate::cluster::ms;

/// The roles before the first command.
pub(super) const LEADER: u64 = 1;
pub(super) const SUCCESSOR: u64 = 2;
const FOLLOWER: u64 = 3;
/// A running node that is not a member yet.
pub(super) const JOINER: u64 = 9;

/// A node, and the command that it gets.
pub(super) type Call = (u64, Command<u64>);

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Election,
    Log,
    Groups,
}

/// When the second command follows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Delay {
    AfterCommand(Duration),
    /// A drain or a priority postpones the handover, so this delay counts from the end of the lease.
    AfterLease(Duration),
}

#[derive(Clone, Debug)]
pub(super) struct Pair {
    pub(super) kind: Kind,
    pub(super) size: u64,
    pub(super) drain: Duration,
    pub(super) first: Call,
    pub(super) delay: Delay,
    pub(super) second: Call,
}

pub(super) static PAIRS: LazyLock<Vec<Pair>> = LazyLock::new(|| {
    // `Groups` has no drain.
    let setups = [
        (Kind::Election, ms(0)),
        (Kind::Election, ms(300)),
        (Kind::Log, ms(0)),
        (Kind::Log, ms(300)),
        (Kind::Groups, ms(0)),
    ];
    let mut pairs = Vec::new();
    for (kind, drain) in setups {
        for size in [3, 5] {
            for first in calls(size).filter(|call| changes_something(call, size)) {
                for delay in delays(&first) {
                    pairs.extend(calls(size).map(|second| Pair {
                        kind,
                        size,
                        drain,
                        first: first.clone(),
                        delay,
                        second,
                    }));
                }
            }
        }
    }
    pairs
});

fn calls(size: u64) -> impl Iterator<Item = Call> {
    let roles = [LEADER, SUCCESSOR, FOLLOWER];
    let without = move |node| Command::SetNodes((1..=size).filter(|id| *id != node).collect());
    roles.into_iter().flat_map(move |node| {
        let others = roles.into_iter().filter(move |other| *other != node);
        let commands = [
            Command::Resign,
            Command::Stop,
            Command::SetFit(false),
            Command::SetPriority(1),
            Command::SetNodes((1..=size).collect()),
            Command::SetNodes((1..=size).chain([JOINER]).collect()),
        ];
        (others.map(Command::Transfer))
            .chain(commands)
            .chain(roles.map(without))
            .map(move |command| (node, command))
    })
}

fn changes_something((node, command): &Call, size: u64) -> bool {
    match command {
        Command::Transfer(_) | Command::Resign => *node == LEADER,
        Command::SetNodes(nodes) => !nodes.iter().copied().eq(1..=size),
        _ => true,
    }
}

/// A message takes about 2 ms, so the short delays fall between the steps of a handover or of a membership change.
fn delays((node, command): &Call) -> Vec<Delay> {
    let causes_handover = match command {
        Command::SetNodes(nodes) => !nodes.contains(&LEADER),
        Command::SetPriority(_) => *node != LEADER,
        _ => *node == LEADER,
    };
    let mut delays = Vec::from([0, 3, 6, 60, 2_500].map(ms).map(Delay::AfterCommand));
    if causes_handover {
        delays.extend([1, 4, 8, 12].map(ms).map(Delay::AfterLease));
    }
    delays
}

//! Which of two connections with the same peer stays. Each end decides by itself. If one closes a connection, the other end uses the
//! one that is left.
//!
//! Absent here: sockets and clocks.

use std::time::Duration;

/// Which of the two nodes dialled a connection. Both nodes see the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialler {
    /// The node with the smaller id.
    Smaller,
    /// The node with the greater id.
    Greater,
}

impl Dialler {
    pub(super) fn new<I: Ord>(dialling: &I, dialled: &I) -> Self {
        if dialling < dialled {
            Self::Smaller
        } else {
            Self::Greater
        }
    }
}

/// A peer must answer within this part of the idle timeout. 200 ms by default: TCP has usually repeated a lost packet by then, and a leader
/// still reaches its followers before its lease ends.
pub(super) const DOUBT: u32 = 25;

/// The decision about a new connection with a peer that already has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The new connection serves, and the old one is closed.
    Replaces,
    /// The old connection serves until it is clear which of the two is right: see [`choose`].
    Waits,
    /// The new connection is closed.
    Refused,
}

/// Decides between a new connection with a peer and the old one, which was made `age` ago.
///
/// - Two nodes dial each other at the same time, and each may see the two connections in a different order. The
///   connection that the smaller id dialled stays.
/// - A node dials twice, or long after its peer has dialled it. Then the node may have lost the old connection, for example by a restart.
///   Or another node has the same id, and the old connection is good.
pub(super) fn fate(new: Dialler, old: Dialler, age: Duration, handshake_timeout: Duration) -> Fate {
    let is_crossing = new != old && age < handshake_timeout;
    match new {
        _ if !is_crossing => Fate::Waits,
        Dialler::Smaller => Fate::Replaces,
        Dialler::Greater => Fate::Refused,
    }
}

/// The evidence from the second connection with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// Nothing but the name of the cluster and the peer's id.
    Silent,
    /// It has been closed.
    Ended,
    /// A message of this node's cluster.
    Proven,
    /// A message of another cluster that has the same name.
    Foreign,
    /// A message that does not say of which cluster it is. It came this long ago.
    Unproven(Duration),
}

/// The first connection with a peer that has two.
#[derive(Clone, Copy, Debug)]
pub(super) struct Standing {
    /// The peer has left a question unanswered for too long, see [`DOUBT`].
    pub(super) is_in_doubt: bool,
    /// How long nothing has arrived, counted from the last ping at the earliest.
    pub(super) silence: Duration,
}

/// Which of two connections with a peer serves. `None`: that is not clear yet.
///
/// A good connection must not lose its place to a replica of another cluster that has the same names, such as one at a reused address.
/// That would cost the leader its lease. But a connection that a firewall has forgotten looks open, too, and must not cost a second.
pub(super) fn choose(first: Standing, second: Claim, idle_timeout: Duration) -> Option<Choice> {
    match second {
        Claim::Ended | Claim::Foreign => Some(Choice::First),
        Claim::Proven => Some(Choice::Second),
        _ if first.is_in_doubt => Some(Choice::Second),
        Claim::Unproven(_) if first.silence >= idle_timeout / DOUBT => Some(Choice::Second),
        // Both speak, so two nodes have the same id. What was under way when the second one spoke does not count.
        Claim::Unproven(since) if first.silence + idle_timeout / DOUBT <= since => {
            Some(Choice::First)
        }
        Claim::Silent | Claim::Unproven(_) => None,
    }
}

/// What has become of a ping on the first connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Open,
    Answered,
}

/// Like [`choose`], if the second connection leads to another process than the first. That process has replaced the first one, or
/// both run, as after a copy of a node's directory.
///
/// If the connections took turns, each copy would acknowledge a part of the log, and neither would have all of it. So the first
/// process is pinged when the second connects, and again when the second speaks, and keeps its place if it answers. A process that has
/// restarted loses no time, because the first ping has expired before it campaigns.
pub(super) fn choose_process(
    first: Standing,
    probe: Probe,
    second: Claim,
    idle_timeout: Duration,
) -> Option<Choice> {
    match second {
        Claim::Ended | Claim::Foreign | Claim::Silent => choose(first, second, idle_timeout),
        _ if probe == Probe::Answered => Some(Choice::Refuse),
        _ => (first.is_in_doubt || first.silence >= idle_timeout / DOUBT).then_some(Choice::Second),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    First,
    Second,
    /// The first connection stays, and the process behind the second one is told that it is a duplicate.
    Refuse,
}

#[cfg(test)]
mod tests {
    use super::*;
    use Dialler::{Greater, Smaller};

    const LIMIT: Duration = Duration::from_secs(2);
    const YOUNG: Duration = Duration::from_millis(1);

    #[test]
    fn crossing_dials_leave_the_same_connection_on_both_sides_in_any_order() {
        assert_eq!(fate(Smaller, Greater, YOUNG, LIMIT), Fate::Replaces);
        assert_eq!(fate(Greater, Smaller, YOUNG, LIMIT), Fate::Refused);
    }

    #[test]
    fn a_later_connection_waits_whoever_has_dialled() {
        for new in [Smaller, Greater] {
            assert_eq!(fate(new, new, YOUNG, LIMIT), Fate::Waits);
            for old in [Smaller, Greater] {
                assert_eq!(fate(new, old, LIMIT, LIMIT), Fate::Waits);
            }
        }
    }

    #[test]
    fn a_good_connection_keeps_its_place_until_another_is_proven() {
        let ms = Duration::from_millis;
        let idle = ms(100 * u64::from(DOUBT));
        for (in_doubt, silence, second, expected) in [
            (false, 0, Claim::Silent, None),
            (false, 1500, Claim::Silent, None),
            (true, 100, Claim::Silent, Some(Choice::Second)),
            (false, 0, Claim::Proven, Some(Choice::Second)),
            (true, 1500, Claim::Foreign, Some(Choice::First)),
            (false, 99, Claim::Unproven(ms(0)), None),
            (false, 100, Claim::Unproven(ms(0)), Some(Choice::Second)),
            (false, 50, Claim::Unproven(ms(149)), None),
            (false, 50, Claim::Unproven(ms(150)), Some(Choice::First)),
            (true, 50, Claim::Unproven(ms(150)), Some(Choice::Second)),
        ] {
            let first = Standing {
                is_in_doubt: in_doubt,
                silence: ms(silence),
            };
            let chosen = choose(first, second, idle);
            assert_eq!(chosen, expected, "{first:?}, {second:?}");
        }
    }

    #[test]
    fn another_process_replaces_only_one_that_has_fallen_silent() {
        use Choice::{First, Refuse, Second};
        use Probe::{Answered, Open};
        let ms = Duration::from_millis;
        for (is_in_doubt, silence, probe, second, expected) in [
            (false, 99, Open, Claim::Proven, None),
            (false, 100, Open, Claim::Proven, Some(Second)),
            (true, 0, Open, Claim::Proven, Some(Second)),
            (false, 0, Answered, Claim::Proven, Some(Refuse)),
            (false, 0, Open, Claim::Unproven(ms(900)), None),
            (false, 0, Answered, Claim::Unproven(ms(0)), Some(Refuse)),
            (false, 0, Answered, Claim::Foreign, Some(First)),
            (false, 0, Answered, Claim::Silent, None),
        ] {
            let silence = ms(silence);
            let first = Standing {
                is_in_doubt,
                silence,
            };
            let chosen = choose_process(first, probe, second, ms(100 * u64::from(DOUBT)));
            assert_eq!(chosen, expected, "{first:?}, {probe:?}, {second:?}");
        }
    }

    #[test]
    fn both_ends_agree_on_who_dialled() {
        for (here, there) in [(1, 2), (2, 1)] {
            let dialled_here = Dialler::new(&here, &there);
            assert_eq!(dialled_here == Smaller, here == 1);
            assert_ne!(dialled_here, Dialler::new(&there, &here));
        }
    }
}

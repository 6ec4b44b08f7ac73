//! Two commands that overlap cost no more than one after the other, and none is lost without a warning.

mod plan;
mod trial;

use std::time::Duration;

use streamraft::{Command, NodeType};
use support::cores::on_all_cores;
use support::seeds::is_repeated;

use crate::cluster::ms;
use plan::{Delay, PAIRS, Pair, SUCCESSOR};
use trial::{ELECTION_TIMEOUT, Outcome};

/// The longest time that a message takes, including the save before it.
const ONE_WAY: Duration = Duration::from_micros(2_500);

/// The time without a lease that one handover may cost: four round trips.
const HANDOVER: Duration = ONE_WAY.saturating_mul(8);

/// If the successor stops too late for the leader to know, the voters wait for their timeouts. That took up to 1.7 election timeouts.
const FAILED_HANDOVER: Duration = ELECTION_TIMEOUT.saturating_mul(2);

/// A prime, so that consecutive seeds are spread over the whole list, and reach each pair once.
const STRIDE: usize = 7_919;

#[test]
fn a_sample_of_overlapping_commands_takes_effect_quickly() {
    check_pairs(300);
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn all_overlapping_commands_take_effect_quickly() {
    assert!(!PAIRS.len().is_multiple_of(STRIDE));
    check_pairs(PAIRS.len() as u64);
}

fn check_pairs(count: u64) {
    let chart_lines = if is_repeated() { 400 } else { 0 };
    let run = |seed: u64| {
        let pair = &PAIRS[seed as usize % PAIRS.len() * STRIDE % PAIRS.len()];
        let outcome = trial::run(pair, seed, chart_lines);
        u64::from(outcome.map(|outcome| judge(pair, outcome)).is_some())
    };
    let judged = on_all_cores(count, run, |sum, more| *sum += more);
    println!("evidence | pairs of commands | pairs={judged}");
}

fn judge(pair: &Pair, mut outcome: Outcome) {
    let chart = std::mem::take(&mut outcome.chart);
    let check = |holds: bool, rule: &str| assert!(holds, "{chart}{rule}\n{pair:?}\n{outcome:?}");

    // The third handover takes leadership away from a node that got it against its priority, its fitness or the list.
    let handovers = outcome.accepted[0].elected.len() as u32;
    check(handovers <= 3, "too many handovers");
    let limit = match has_lost_successor(pair, &outcome) {
        true => FAILED_HANDOVER,
        false => HANDOVER * handovers,
    };
    check(outcome.gap <= limit, "too long without a lease");
    check(outcome.lost.is_empty(), "a command was lost silently");
    let is_excused = outcome.unmet.is_empty() || is_contradictory(pair);
    check(is_excused, "a command has failed without a reason");
}

/// Whether the successor stopped before its election, and the leader gave up its lease before it could hear of that.
fn has_lost_successor(pair: &Pair, outcome: &Outcome) -> bool {
    let chosen = [&pair.first, &pair.second].map(|call| match call {
        (_, Command::Transfer(node)) | (node, Command::SetPriority(_)) => Some(*node),
        _ => None,
    });
    let successor = chosen[0].or(chosen[1]).unwrap_or(SUCCESSOR);
    outcome.accepted.iter().any(|it| {
        (it.node, &it.command) == (successor, &Command::Stop)
            && it.role != NodeType::Leader
            && outcome
                .lease_ended
                .is_some_and(|end| end <= it.at + ONE_WAY)
    })
}

/// Whether one command may defeat the other. A warning is enough then.
fn is_contradictory(pair: &Pair) -> bool {
    let is_apart = matches!(pair.delay, Delay::AfterCommand(delay) if delay > ms(1_000));
    let orders = [(&pair.first, &pair.second), (&pair.second, &pair.first)];
    orders.into_iter().any(|calls| match calls {
        ((_, Command::Transfer(to)), (node, Command::Stop | Command::SetFit(_))) if to == node => {
            true
        }
        _ if is_apart => false,
        ((_, Command::Transfer(to)), (_, Command::SetNodes(nodes))) => !nodes.contains(to),
        ((leader, Command::Transfer(_)), (node, Command::Resign | Command::Stop)) => leader == node,
        ((one, Command::SetNodes(nodes)), (other, Command::SetNodes(_))) => {
            one != other || !nodes.contains(one)
        }
        _ => false,
    })
}

//! `force_nodes` replaces a majority that is lost.

use std::time::Instant;

use streamraft::{Command, Config, Election, HardState, Inbound, NodeType};

use crate::cluster::{Failed, holder, ms, order, separate, settled, state};
use crate::membership::{await_voters, led, node_type, wish};
use crate::one::One;

#[test]
fn force_nodes_moves_to_a_term_far_ahead() {
    for term in [0, 1 << 30, 1 << 50] {
        let mut node = One::restored(1, 3, term, None);
        node.election
            .handle(node.now, Inbound::FromSelf(Command::ForceNodes(vec![1, 2])))
            .expect("a good list");
        assert_eq!(node.state().term(), term + (1 << 20));
        assert_eq!(node.state().voters(), [1, 2]);
    }
}

#[test]
fn force_nodes_replaces_a_lost_majority() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3, 4, 5], &[])?;
    let left: Vec<u64> = (1..=5).filter(|id| *id != leader).take(2).collect();
    for id in (1..=5).filter(|id| !left.contains(id)) {
        cluster.lose_power(&id)?;
    }
    cluster.run(ms(2_000))?;
    assert_eq!(holder(cluster.world()), None, "two of five lead nobody");
    order(&mut cluster, left[0], Command::ForceNodes(left.clone()))?;
    let new = await_voters(&mut cluster, &left, ms(2_000))?;
    assert!(left.contains(&new));
    // A lost voter that returns is told that it was removed.
    cluster.start(&leader)?;
    cluster.run(ms(2_000))?;
    assert_eq!(
        node_type(&cluster, leader),
        NodeType::Learner,
        "{}",
        cluster.chart()
    );
    assert_eq!(holder(cluster.world()), Some(new));
    Ok(())
}

/// Starts node 1 with the list 1, 2, 3.
fn start_listed(saved: Option<HardState<u64>>) -> Election<u64> {
    let config = Config::with_id(1_u64, [1, 2, 3]).unwrap();
    Election::new(config.restore(saved), Instant::now()).unwrap()
}

/// A leader that has forced itself to be the only voter, and then gets these commands. Returns its target after a restart.
fn target_after(commands: &[Command<u64>]) -> Vec<u64> {
    let mut node = start_listed(None);
    let force = Inbound::FromSelf(Command::ForceNodes(vec![1]));
    node.handle(Instant::now() + ms(1_000), force).unwrap();
    while node.state().node_type() != NodeType::Leader {
        node.handle_timeout(node.poll_timeout().unwrap());
    }
    assert_eq!(node.state().target(), [1]);
    let now = node.poll_timeout().unwrap();
    for command in commands {
        let command = Inbound::FromSelf(command.clone());
        node.handle(now, command).unwrap();
    }
    let restarted = start_listed(Some(node.state().hard_state().clone()));
    restarted.state().target().to_vec()
}

#[test]
fn a_restart_after_force_nodes_requests_the_list_unless_other_voters_were_requested() {
    assert_eq!(target_after(&[]), [1, 2, 3]);
    let (grow, shrink) = (Command::SetNodes(vec![1, 4]), Command::SetNodes(vec![1]));
    assert_eq!(target_after(std::slice::from_ref(&grow)), [1, 4]);
    assert_eq!(target_after(&[grow, shrink]), [1]);
}

/// A program that changes its voters at run time keeps the list with which the cluster was founded.
#[test]
fn a_restart_after_force_nodes_expels_no_survivor_that_is_not_listed() {
    for (forced, target) in [(vec![1, 4], vec![1, 4]), (vec![1, 2], vec![1, 2, 3])] {
        let mut node = start_listed(None);
        let force = Inbound::FromSelf(Command::ForceNodes(forced));
        node.handle(Instant::now() + ms(1_000), force).unwrap();
        let restarted = start_listed(Some(node.state().hard_state().clone()));
        assert_eq!(restarted.state().target(), target);
    }
}

#[test]
fn force_nodes_works_on_a_lagging_node() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3, 4, 5], &[])?;
    let behind = leader % 5 + 1;
    let rest: Vec<u64> = (1..=5).filter(|id| *id != behind).collect();
    separate(&mut cluster, &[behind]);
    order(&mut cluster, leader, Command::Resign)?;
    cluster.run(ms(1_000))?;
    let survivors = [behind, rest[0]];
    for id in &rest[1..] {
        cluster.lose_power(id)?;
    }
    cluster.heal();
    order(
        &mut cluster,
        behind,
        Command::ForceNodes(survivors.to_vec()),
    )?;
    cluster
        .run_until(ms(5_000), |world| settled(world).is_some())?
        .expect("both take the forced list");
    Ok(())
}

/// An accepted request must be visible in the state.
#[test]
fn a_survivor_without_a_quorum_shows_which_voters_it_was_asked_for() -> Result<(), Failed> {
    let (mut cluster, leader) = led(&[1, 2, 3], &[])?;
    let lost: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in &lost {
        cluster.lose_power(id)?;
    }
    cluster.run(ms(3_000))?;
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    wish(&mut cluster, leader, &[leader])?;
    cluster.run(ms(3_000))?;
    let survivor = state(&cluster, leader);
    assert_eq!(survivor.voters(), [1, 2, 3]);
    assert_eq!(survivor.target(), [leader]);
    assert_eq!(survivor.waiting_for(), lost);
    assert_eq!(traced.count("only `force_nodes` replaces voters"), 1);
    for id in &lost {
        cluster.start(id)?;
    }
    await_voters(&mut cluster, &[leader], ms(5_000))?;
    assert!(state(&cluster, leader).waiting_for().is_empty());
    Ok(())
}

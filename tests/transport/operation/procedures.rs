//! Changes the voters at random, and switches the removed nodes off as soon as the wait ends. Often the leader dies at that very
//! moment. The remaining nodes must then have a leader with exactly the requested voters. Between the changes, disks are replaced one
//! at a time.

use futures::prelude::*;
use streamraft::{Command, Error, NodeType};
use support::seeds::{is_repeated, seeds};
use tokio::time::{sleep, timeout};

use super::world::{Kind, Node, WITNESS, World, ms};

/// When the operator takes a change for complete.
#[derive(Clone, Copy, PartialEq)]
enum Rule {
    WaitForVoters,
    /// Unsafe: as soon as the state of the node that got the request shows the voters.
    WatchState,
}

#[test]
fn removed_nodes_can_be_switched_off_when_the_wait_ends() {
    switch_off_when_the_wait_ends(seeds(2));
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn the_wait_for_voters_suffices_with_further_seeds() {
    switch_off_when_the_wait_ends(seeds(40).skip(2));
}

fn switch_off_when_the_wait_ends(seeds: impl Iterator<Item = u64>) {
    for seed in seeds {
        for kind in [Kind::Votes, Kind::Witness, Kind::Log] {
            assert_eq!(run(kind, seed, Rule::WaitForVoters), Ok(()), "{kind:?}");
        }
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn watching_the_state_instead_can_lose_the_majority() {
    let mut failures = (0..300).filter_map(|seed| run(Kind::Votes, seed, Rule::WatchState).err());
    assert!(failures.any(|failure| failure.starts_with("no leader of")));
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn run(kind: Kind, seed: u64, rule: Rule) -> Result<(), String> {
    let log = tracing_subscriber::fmt().with_test_writer().without_time();
    let _guard = is_repeated().then(|| tracing::subscriber::set_default(log.finish()));
    let world = World::new(kind, seed);
    world.lock().max_delay_ms = world.pick(&[1, 10, 40]);
    world.lock().loss_percent = world.pick(&[0, 0, 5]);
    let save_ms = (1..20).map(|id| (id, world.pick(&[0, 4, 4, 30, 150])));
    world.lock().save_ms = save_ms.collect();
    let mut voters = match kind {
        Kind::Witness => vec![1, 2],
        _ => Vec::from_iter(1..=3 + world.below(3)),
    };
    voters.iter().for_each(|id| world.start(*id, &voters));
    voters.extend((kind == Kind::Witness).then_some(WITNESS));
    assert!(world.has_leader_of(&voters).await, "the first leader");
    // The founders add the witness, which is a change of the voters too.
    let founded = world.node(2).view.wait_for_voters(voters.clone());
    assert_eq!(timeout(ms(30_000), founded).await, Ok(Ok(())));
    for first_new in [6, 8, 10, 12] {
        let list = next_list(&world, &voters, first_new);
        change_under_faults(&world, &voters, &list, rule).await?;
        sleep(ms(world.pick(&[0, 0, 700]))).await;
        voters = list;
        if rule == Rule::WaitForVoters && world.below(3) == 0 {
            replace_disks(&world, &voters).await?;
        }
    }
    Ok(())
}

/// Replaces a few disks, each as soon as the wait has ended on the node with the previous one.
async fn replace_disks(world: &World, voters: &[u64]) -> Result<(), String> {
    for _ in 0..3 {
        let id = world.pick(&world.alive(voters));
        world.replace_disk(id, voters).await;
        let wait = world.node(id).view.wait_for_voters(voters.to_vec());
        let result = timeout(ms(120_000), wait).await;
        if result != Ok(Ok(())) {
            return Err(format!(
                "the wait for the new disk of {id} in {voters:?}: {result:?}"
            ));
        }
    }
    let has_leader = world.has_leader_of(voters).await;
    has_leader
        .then_some(())
        .ok_or(format!("no leader of {voters:?} on new disks"))
}

#[tokio::test(start_paused = true)]
async fn the_first_handover_with_a_witness_is_as_fast_as_a_later_one() {
    for age in [ms(0), ms(70_000)] {
        let (world, leader, rest) = World::stable(Kind::Witness, 2).await;
        sleep(age).await;
        world.node(leader).handle.send(Command::Stop).await.unwrap();
        sleep(ms(50)).await;
        assert!(world.node(rest[0]).view.is_leader(), "after {age:?}");
    }
}

/// Removes up to two nodes and adds up to two, so that three to five voters remain. At least one node with a process stays.
fn next_list(world: &World, voters: &[u64], first_new: u64) -> Vec<u64> {
    loop {
        let mut list = voters.to_vec();
        for _ in 0..world.below(3) {
            let leaver = world.pick(&world.alive(&list));
            list.retain(|id| *id != leaver);
        }
        let has_survivor = !world.alive(&list).is_empty();
        list.extend(first_new..first_new + world.below(3));
        list.sort_unstable();
        if has_survivor && list != voters && (3..=5).contains(&list.len()) {
            return list;
        }
    }
}

async fn change_under_faults(
    world: &World,
    voters: &[u64],
    list: &[u64],
    rule: Rule,
) -> Result<(), String> {
    let leavers = Vec::from_iter(voters.iter().filter(|id| !list.contains(id)));
    for id in list.iter().filter(|id| !voters.contains(id)) {
        world.start(*id, &[]);
    }
    if let Some(dead) = leavers.first().filter(|_| world.below(6) == 0) {
        world.retire(**dead);
    }
    let crash = (world.below(3) == 0).then(|| tokio::spawn(restart_leader(world.clone())));
    let confirmed = timeout(ms(120_000), repeat_until_ok(world, voters, list, rule)).await;
    let node = confirmed.map_err(|_| format!("{voters:?} to {list:?} never ends"))?;
    leavers.iter().for_each(|id| world.retire(**id));

    if world.kind == Kind::Votes && rule == Rule::WaitForVoters {
        let disks = world.lock().disks.clone();
        let saved = list.iter().filter_map(|id| disks.get(id));
        let copies = saved.filter(|it| it.membership().voters == list).count();
        let leads = node.view.state().node_type() == NodeType::Leader;
        let promised = if leads { list.len() / 2 + 1 } else { 2 };
        assert!(copies >= promised, "only {copies} disks have {list:?}");
    }
    let victim = world
        .leader()
        .filter(|_| crash.is_none() && world.below(4) > 0);
    victim.inspect(|id| world.kill(*id));
    if let Some(crash) = crash {
        crash.await.unwrap();
    }
    if !world.has_leader_of(list).await {
        return Err(format!(
            "no leader of {list:?} after {voters:?}, without {victim:?}"
        ));
    }
    victim.inspect(|id| world.restart(*id));
    Ok(())
}

async fn restart_leader(world: World) {
    sleep(ms(world.below(world.pick(&[20, 100, 500])))).await;
    if let Some(leader) = world.leader() {
        world.kill(leader);
        sleep(ms(200 + world.below(3_000))).await;
        world.restart(leader);
    }
}

/// Asks any voter first, and after an error a node that stays. Returns the node that has confirmed the change.
async fn repeat_until_ok(world: &World, voters: &[u64], list: &[u64], rule: Rule) -> Node {
    let mut id = world.pick(&world.alive(voters));
    loop {
        let node = world.node(id);
        let result = match rule {
            Rule::WaitForVoters => node.change(list).await,
            Rule::WatchState => watch_state(&node, list).await,
        };
        match result {
            Ok(()) => return node,
            Err(Error::Removed) => assert!(!list.contains(&id), "{id} stays"),
            Err(Error::Superseded { .. }) => {}
            Err(Error::NoSay | Error::Stopped) => sleep(ms(200)).await,
            Err(error) => panic!("{error}"),
        }
        id = world.pick(&world.alive(list));
    }
}

async fn watch_state(node: &Node, list: &[u64]) -> Result<(), Error> {
    node.request(list).await?;
    let seen = node
        .view
        .clone()
        .any(|state| future::ready(state.voters() == list));
    let is_seen = timeout(ms(5_000), seen).await == Ok(true);
    is_seen.then_some(()).ok_or(Error::Stopped)
}

//! When a node stores its commit index, and which one.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;

use streamraft::Message;
use streamraft::raft::{LogLimits, LogStore, MemoryLog, Raft};
use tokio::time::{Instant, sleep};

use crate::ms;
use crate::node::{Group, Troubled, config};
use crate::replicated::upgrades::NewBank;
use crate::replicated::{Bank, Command, deposit, restart, start, three};

#[tokio::test(start_paused = true)]
async fn a_burst_of_writes_stores_the_commit_index_once_without_waiting_for_a_heartbeat() {
    let (mut group, store) = (Group::default(), Troubled::default());
    let trouble = Rc::clone(&store.trouble);
    let config = config(1, 1)
        .election_timeout(ms(30_000))
        .heartbeat_interval(ms(5_000));
    group
        .nodes
        .insert(1, Raft::new(config, LogLimits::default(), store).unwrap());
    let bank = start::<Bank>(&mut group, 1);
    group.until(bank.caught_up()).await.unwrap();
    // The executable is stored at once.
    assert_eq!(
        std::mem::take(&mut trouble.borrow_mut().commit_saved_at).len(),
        1
    );
    let began = Instant::now();
    for _ in 0..3 {
        group.until(bank.write(deposit(1))).await.unwrap();
        group.run(ms(10)).await;
    }
    group.run(ms(10_000)).await;
    assert_eq!(trouble.borrow().commit_saved_at, [began + ms(250)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_knows_of_no_commit_stores_no_commit_index() {
    let mut group = Group::default();
    restart::<Bank>(&mut group, 1, Troubled::default());
    group.run(ms(1_000)).await;
    assert_eq!(group.nodes[&1].store().shared().recovered().commit, None);
}

/// Such an index would match no entry after a crash, so the node would replay nothing.
#[tokio::test(start_paused = true)]
async fn the_stored_commit_index_never_passes_the_flushed_entries() {
    // A note stops the follower, whose release does not know that command.
    for last in [deposit(1), Command::Note(String::new())] {
        let (mut group, [leader, id, _], [bank, ..]) = three::<Bank>(LogLimits::default()).await;
        start::<NewBank>(&mut group, id);
        let trouble = Rc::clone(&group.nodes[&id].store().trouble);
        trouble.borrow_mut().durable = Some(MemoryLog::new());
        group.until(bank.write(deposit(1))).await.unwrap();
        trouble.borrow_mut().stalls = true;
        group.until(bank.write(deposit(1))).await.unwrap();
        // Otherwise the leader would refuse the note.
        group
            .nodes
            .get_mut(&leader)
            .unwrap()
            .on_receive(id, Message::disconnected(false).into());
        group.until(bank.write(last)).await.unwrap();
        group.run(ms(300)).await;
        group.nodes.clear();
        let bank = restart::<NewBank>(&mut group, id, Troubled::after_crash(&trouble).shared());
        let total = bank.read_stale(|it| it.accounts.values().sum::<u64>());
        assert_eq!(group.until(total).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_spin_if_its_typed_state_is_replaced_before_the_commit_index_is_stored() {
    let mut group = Group::new(1, LogLimits::default());
    let bank = start::<Bank>(&mut group, 1);
    group.until(bank.write(deposit(1))).await.unwrap();
    let _applied = group.nodes.get_mut(&1).unwrap().applied(0);
    let (mut pause, mut polls) = (pin!(sleep(ms(500))), 0);
    let counted = poll_fn(|cx| {
        polls += 1;
        assert!(polls < 100);
        pause.as_mut().poll(cx)
    });
    group.until(counted).await;
}

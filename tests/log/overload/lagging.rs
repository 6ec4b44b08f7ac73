//! A node that is far behind is named, and gets leadership only when it has caught up. Clients do not wait for it.

use std::time::Duration;

use futures::{FutureExt, SinkExt, StreamExt};
use streamraft::raft::{LogLimits, Raft};
use streamraft::{Command, Config, Error};
use tokio::time::Instant;

use crate::ms;
use crate::node::{Group, Troubled, config};

impl Group {
    fn order(&mut self, id: u64, command: Command<u64>) {
        let sent = self.nodes.get_mut(&id).unwrap().send(command.into());
        assert_eq!(sent.now_or_never(), Some(Ok(())));
    }

    fn stall(&self, id: u64, stalls: bool) {
        self.nodes[&id].store().trouble.borrow_mut().stalls = stalls;
    }

    /// Proposes an entry every 10 ms. None of them may wait.
    async fn write_steadily(&mut self, count: u32) {
        for _ in 0..count {
            self.run(ms(10)).await;
            let client = self.client(self.leader().expect("a leader"));
            let before = Instant::now();
            self.until(client.propose("x")).await.unwrap();
            assert_eq!(before.elapsed(), Duration::ZERO, "writes have stopped");
        }
    }
}

/// Three nodes. Node 1 leads.
async fn three() -> Group {
    let mut group = Group::new(3, LogLimits::default());
    group.run(ms(100)).await;
    group
}

/// Node 1 leads. Node 3 answers heartbeats, but stores nothing.
async fn with_laggard() -> Group {
    let mut group = Group::new(5, LogLimits::default());
    group.run(ms(100)).await;
    group.stall(3, true);
    group.write_steadily(20).await;
    group
}

#[tokio::test(start_paused = true)]
async fn a_transfer_stops_no_writes_until_its_receiver_is_close() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = with_laggard().await;
    let term = group.nodes[&1].state().term();
    group.order(1, Command::Transfer(3));
    group.write_steadily(20).await;
    let state = group.nodes[&1].state();
    assert_eq!((state.term(), state.transferring_to()), (term, None));
    assert_eq!(traced.count("3 is unreachable or too far behind"), 1);

    group.order(1, Command::Transfer(3));
    group.write_steadily(5).await;
    group.stall(3, false);
    group.write_steadily(10).await;
    assert_eq!(group.leader(), Some(3));

    // This node has the complete log, but is dead.
    group.nodes.remove(&2);
    group.run(ms(300)).await;
    group.order(3, Command::Transfer(2));
    group.write_steadily(20).await;
}

#[tokio::test(start_paused = true)]
async fn no_handover_picks_a_preferred_node_that_is_far_behind() {
    for commands in [
        vec![Command::Resign],
        vec![Command::Stop],
        vec![Command::Transfer(3), Command::Resign],
        vec![Command::Transfer(3), Command::Stop],
        vec![Command::SetFit(false)],
        vec![Command::SetNodes(vec![2, 3, 4, 5])],
    ] {
        println!("{commands:?}");
        let mut group = with_laggard().await;
        group.order(3, Command::SetPriority(9));
        group.write_steadily(25).await;
        for command in commands {
            group.order(1, command);
        }
        group.write_steadily(25).await;
        assert_eq!(group.leader(), Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn no_handover_picks_a_node_that_has_stored_its_log_but_not_applied_it() {
    for (slow, healthy) in [(2, 3), (3, 2)] {
        let mut group = three().await;
        let mut applied = group.nodes.get_mut(&slow).unwrap().applied(0);
        group.write_steadily(60).await;
        let refusal = group.nodes.get_mut(&1).unwrap().transfer(slow).unwrap_err();
        assert!(refusal.to_string().contains("is behind"), "{refusal}");
        group.order(1, Command::Resign);
        group.run(ms(100)).await;
        assert_eq!(group.leader(), Some(healthy));

        tokio::spawn(async move { while applied.next().await.is_some() {} });
        group.run(ms(600)).await;
        group.order(healthy, Command::Transfer(slow));
        group.run(ms(100)).await;
        assert_eq!(group.leader(), Some(slow));
    }
}

/// Under load, no follower has the newest entry at the moment of a heartbeat.
#[tokio::test(start_paused = true)]
async fn a_preferred_node_that_keeps_up_takes_over_under_load() {
    let mut group = three().await;
    group.order(3, Command::SetPriority(9));
    group.write_steadily(30).await;
    assert_eq!(group.leader(), Some(3));
}

#[tokio::test(start_paused = true)]
async fn a_draining_leader_accepts_writes_and_stays_if_its_successor_falls_behind() {
    let mut group = Group::new(3, LogLimits::default());
    let config = config(1, 3).drain_timeout(ms(300));
    let node = Raft::new(config, LogLimits::default(), Troubled::default()).unwrap();
    let work = node.leadership().each(|term| async move {
        let _term = term;
        std::future::pending::<()>().await;
    });
    group.nodes.insert(1, node);
    let test = async {
        group.run(ms(100)).await;
        group.write_steadily(10).await;
        group.order(1, Command::Transfer(3));
        assert!(group.nodes[&1].state().is_draining());
        group.stall(3, true);
        group.write_steadily(40).await;
        assert_eq!(group.leader(), Some(1));
    };
    tokio::select! { () = test => {}, _ = work => unreachable!() }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_voters_names_the_node_that_is_silent_or_behind() {
    let mut group = three().await;
    let client = group.client(1);
    group.until(client.propose(vec![0; 99_000])).await.unwrap();
    group.order(1, Command::SetNodes(vec![1, 2, 3, 4]));
    group.run(ms(300)).await;
    assert_eq!(group.nodes[&1].state().waiting_for(), [4]);

    let config = Config::join(4);
    let node = Raft::new(config, LogLimits::default(), Troubled::default());
    group.nodes.insert(4, node.unwrap());
    group.slow = Some(crate::node::SlowLink::new(4, 100));
    group.run(ms(500)).await;
    let state = group.nodes[&1].state();
    assert_eq!(state.followers(), [2, 3, 4]);
    assert_eq!(state.waiting_for(), [4]);

    group.slow = None;
    group.run(ms(500)).await;
    let state = group.nodes[&1].state();
    assert_eq!((state.voters().len(), state.waiting_for().len()), (4, 0));
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_state_machine_hangs_is_named_and_does_not_lead() {
    for (id, is_fit) in [(3, true), (3, false), (1, true)] {
        let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
        let mut group = three().await;
        let mut applied = group.nodes.get_mut(&id).unwrap().applied(0);
        group.order(id, Command::SetPriority(9));
        group.order(id, Command::SetFit(is_fit));
        group.run(ms(9_000)).await;
        assert_eq!((group.leader(), traced.lines().len()), (Some(1), 0));
        group.run(ms(2_000)).await;
        assert_eq!(traced.count("the state machine has applied nothing"), 1);
        assert_eq!(traced.count(&format!("node={id} entry=1")), 1);
        let leader = group.leader().unwrap();
        let refused = group.nodes.get_mut(&leader).unwrap().transfer(id);
        assert!(matches!(refused, Err(Error::TransferToUnfit { .. })));

        let applying = tokio::time::timeout(ms(1_000), applied.next());
        group.until(applying).await.unwrap_err();
        assert_eq!(
            traced.count("the state machine is making progress again"),
            1
        );
        assert_eq!(group.leader() == Some(id), is_fit);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_change_that_waits_says_why_on_the_leader_within_ten_seconds() {
    const WAITING: &str = "the change of the voters is waiting";
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = three().await;
    let client = group.client(1);
    group.until(client.propose(vec![0; 900_000])).await.unwrap();
    group.order(2, Command::SetNodes(vec![1, 2, 3, 4]));
    group.run(ms(4_000)).await;
    assert_eq!(traced.count(WAITING), 0);
    group.run(ms(6_000)).await;
    assert_eq!(traced.count(WAITING), 1);
    assert_eq!(traced.count("no answer from [4]: start"), 1);

    let node = Raft::new(Config::join(4), LogLimits::default(), Troubled::default());
    group.nodes.insert(4, node.unwrap());
    group.slow = Some(crate::node::SlowLink::new(4, 50));
    group.run(ms(10_000)).await;
    assert_eq!(traced.count("[4] must catch up"), 1);

    group.slow = None;
    for _ in 0..14 {
        group.run(ms(5_000)).await;
    }
    assert_eq!(traced.count(&format!("ended: {WAITING}")), 1);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_blame_disks_for_a_change_that_waits_for_an_absent_node() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = three().await;
    group.order(1, Command::SetNodes(vec![1, 2, 3, 4]));
    group.run(ms(6_000)).await;
    group.order(1, Command::Transfer(2));
    group.run(ms(6_000)).await;
    assert_eq!(group.leader(), Some(2));
    assert_eq!(traced.count("check their disks"), 0);
    assert_eq!(traced.count("no answer from [4]: start"), 2);
}

#[tokio::test(start_paused = true)]
async fn disks_are_not_blamed_for_a_step_that_has_only_just_begun() {
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = Group::new(5, LogLimits::default());
    group.run(ms(100)).await;
    for node in group.nodes.values() {
        node.store().trouble.borrow_mut().flush_time = ms(20);
    }
    group.order(1, Command::SetNodes(vec![1, 2, 3, 4, 5, 6]));
    group.run(ms(4_900)).await;
    group.order(1, Command::SetNodes(vec![1, 2]));
    group.run(ms(1_000)).await;
    assert_eq!(group.nodes[&1].state().voters(), [1, 2]);
    assert_eq!(traced.count("check their disks"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_step_that_waits_for_a_majority_is_reported_after_five_seconds() {
    const ALARM: &str = "a majority of the voters must store the last step";
    let (traced, _guard) = support::traces::listen(tracing::Level::WARN);
    let mut group = three().await;
    group.starved = Some(3);
    group.write_steadily(1).await;
    group.order(1, Command::SetNodes(vec![1, 3]));
    group.run(ms(500)).await;
    group.order(1, Command::SetNodes(vec![1]));
    group.run(ms(4_500)).await;
    assert_eq!(traced.count(ALARM), 0);
    group.run(ms(1_000)).await;
    assert_eq!(traced.count(ALARM), 1, "{:#?}", traced.lines());
}

/// The operator stops a node when the line appears, and a crash must not bring that node's vote back.
#[tokio::test(start_paused = true)]
async fn a_removal_is_logged_only_when_it_is_on_the_disk() {
    let (traced, _guard) = support::traces::listen(tracing::Level::INFO);
    let mut group = Group::new(2, LogLimits::default());
    group.run(ms(100)).await;
    group.nodes[&1].store().trouble.borrow_mut().flush_time = ms(20);
    group.order(1, Command::SetNodes(vec![1]));
    for _ in 0..200 {
        group.run(ms(1)).await;
        if traced.count("2 is no longer a voter") > 0 {
            assert!(group.nodes[&1].log().is_saved());
            return;
        }
    }
    panic!("{:#?}", traced.lines());
}

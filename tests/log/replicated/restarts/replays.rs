//! Races between a replay and a new leader. The tests play the leader, and decide when the node and its state machine are polled.

use std::future::{poll_fn, ready};

use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, poll};
use streamraft::raft::{
    AppendEntries, Batch, LogHeader, LogLimits, LogStore, Raft, RaftMessage, SavedCommit,
};
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};
use streamraft::{HardState, LogPosition, Membership, MembershipVersion, Message, MessageKind};
use support::folder::Folder;
use support::traces::listen;
use tokio::time::sleep;
use tracing::Level;

use crate::ms;
use crate::node::{Group, Node, Troubled, config};
use crate::protocol::one::at;
use crate::replicated::{Bank, deposit, restart, start};

/// The index of the first deposit. Before it, the leader begins its term and opens a session.
const FIRST: u64 = 3;

/// The log of term 1, with these commands.
async fn log_with<T: StateMachine>(commands: impl IntoIterator<Item = T::Command>) -> Batch {
    let (mut group, mut store) = (Group::default(), Troubled::default());
    store.save(&HardState::new(0, None, Membership::initial([1])));
    store.trouble.borrow_mut().loses_snapshots = true;
    let node = Raft::new(config(1, 1), LogLimits::default(), store).unwrap();
    group.nodes.insert(1, node);
    let bank = start::<T>(&mut group, 1);
    let writes = try_join_all(commands.into_iter().map(|it| bank.write(it)));
    group.until(writes).await.unwrap();
    let (mut store, mut records, mut next) = (group.nodes[&1].store().shared(), Vec::new(), 1);
    while next <= group.nodes[&1].log().commit() {
        let batch = poll_fn(|cx| store.poll_read(cx, next, usize::MAX))
            .await
            .unwrap();
        assert_eq!(batch.term(), 1, "the id of the session depends on the term");
        records.extend_from_slice(batch.records());
        next = batch.last() + 1;
    }
    Batch::new(1, 1, records.into()).unwrap()
}

/// Node 1 of 3, which has just restarted.
struct Restarted {
    group: Group,
    bank: ReplicatedHandle<Bank>,
    machine: BoxFuture<'static, ()>,
    old_log: Batch,
}

impl Restarted {
    /// The node has no snapshot, and its stored commit index is that of the last deposit.
    async fn new(deposits: u64) -> Self {
        Self::with(deposits, |_| {}).await
    }

    async fn with(deposits: u64, alter: fn(&mut SavedCommit)) -> Self {
        let commands = (0..deposits).map(|_| deposit(1));
        Self::from_log(log_with::<Bank>(commands).await, alter)
    }

    fn from_log(old_log: Batch, alter: fn(&mut SavedCommit)) -> Self {
        let (mut store, mut commit) = (Troubled::default(), SavedCommit::default());
        commit.position = at(1, old_log.last());
        alter(&mut commit);
        store.save(&HardState::new(1, None, Membership::initial(1..=3)));
        store.append(&old_log);
        store.save_commit(commit);
        Self::from_store(store, old_log)
    }

    fn from_store(store: Troubled, old_log: Batch) -> Self {
        let mut node = Raft::new(config(1, 3), LogLimits::default(), store).unwrap();
        let ((bank, machine), mut group) = (node.replicate(), Group::default());
        group.nodes.insert(1, node);
        let machine = machine.boxed();
        Self {
            group,
            bank,
            machine,
            old_log,
        }
    }

    fn node(&mut self) -> &mut Node {
        self.group.nodes.get_mut(&1).unwrap()
    }

    async fn poll_node(&mut self) {
        self.group.until(ready(())).await;
    }

    /// Runs both the node and its state machine.
    async fn until<T>(&mut self, other: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            () = &mut self.machine => panic!("the node has ended: {:?}", self.group.failures),
            value = self.group.until(other) => value,
        }
    }

    async fn total(&mut self) -> Result<u64, RequestError> {
        self.until(sleep(ms(1))).await;
        self.until(self.bank.clone().read_stale(Bank::total)).await
    }

    /// Delivers a heartbeat and entries from the leader of this term. Nodes 2 and 3 take turns.
    fn append(&mut self, term: u64, previous: LogPosition, commit: u64, entries: Option<Batch>) {
        let leader = 2 + term % 2;
        if self.node().state().leader() != Some(&leader) {
            let heartbeat = MessageKind::Heartbeat {
                round: 1,
                succession: None,
                lease_ms: 0,
            };
            let heartbeat = Message::new(term, MembershipVersion::new(0, 1), heartbeat);
            self.node().on_receive(leader, heartbeat.into());
        }
        let append = AppendEntries::new(LogHeader::new(term, 0), previous, commit, entries);
        self.node()
            .on_receive(leader, RaftMessage::AppendEntries(append));
    }

    fn commit(&mut self, index: u64) {
        self.append(2, at(1, index), index, None);
    }

    /// Entries of term 2 without effect.
    fn noops(&self, first: u64, count: u64) -> Option<Batch> {
        let records = self.old_log.up_to(1)?.records().repeat(count as usize);
        Batch::new(first, 2, records.into()).ok()
    }

    /// The leader commits `count` no-ops in place of all entries after `index`.
    fn replace_after(&mut self, index: u64, count: u64) {
        self.append(2, at(1, index), index + count, self.noops(index + 1, count));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_replaces_only_the_entries_after_the_stored_commit_index() {
    let mut node = Restarted::with(3, |it| it.position.index = FIRST + 1).await;
    node.replace_after(FIRST + 1, 1);
    assert_eq!(node.total().await, Ok(2));
    for count in 1..=3 {
        let mut node = Restarted::new(3).await;
        assert_eq!(node.total().await, Ok(3));
        // A node ends only once it has stored the leader's term.
        for _ in 0..2 {
            node.replace_after(FIRST, count);
            node.poll_node().await;
        }
        let mut store = node.group.stores.remove(&1).expect("the node has ended");
        let kept = store.recovered();
        assert_eq!((kept.last, kept.terms.len()), (FIRST + 2, 1), "{count}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_index_of_another_cluster_disk_or_term_exposes_no_uncommitted_write() {
    let changes: [fn(&mut SavedCommit); 3] = [
        |it| it.cluster_id += 1,
        |it| it.disk += 1,
        |it| it.position.term += 1,
    ];
    for alter in changes {
        let mut node = Restarted::with(2, alter).await;
        node.commit(FIRST);
        assert_eq!(node.total().await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_on_a_stopped_node_fails_only_if_a_replay_is_missing() {
    let cases = [
        (Restarted::new(2).await, Err(RequestError::Stopped)),
        (Restarted::with(2, |it| it.disk += 1).await, Ok(1)),
    ];
    for (mut node, total) in cases {
        node.commit(FIRST);
        node.poll_node().await;
        drop(node.group);
        node.machine.await;
        assert_eq!(node.bank.read_stale(Bank::total).await, total);
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_machine_that_is_dropped_or_cannot_start_does_not_lower_the_stored_commit_index() {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    enum Unstorable {
        #[default]
        #[serde(skip_serializing)]
        State,
    }

    impl StateMachine for Unstorable {
        type Command = ();
        type Answer = ();

        fn apply(&mut self, (): (), _: u32) {}
    }

    let mut node = Restarted::new(2).await;
    node.commit(FIRST);
    node.until(sleep(ms(1))).await;
    drop(node.machine);
    let mut group = node.group;
    group.run(ms(1)).await;
    let store = group.stores.remove(&1).unwrap();
    restart::<Unstorable>(&mut group, 1, store);
    group.run(ms(1)).await;
    let store = group.stores.remove(&1).unwrap();
    let bank = restart::<Bank>(&mut group, 1, store);
    assert_eq!(group.until(bank.read_stale(Bank::total)).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_stale_backup_of_the_whole_log_reports_no_missing_entries() {
    let mut node = Restarted::with(2, |it| it.position.index = FIRST).await;
    assert_eq!(node.total().await, Ok(1));
    let (folder, (log, _guard)) = (Folder::new(), listen(Level::WARN));
    // The node has not yet heard that the last entry was applied.
    node.commit(FIRST + 1);
    node.poll_node().await;
    assert!(poll!(&mut node.machine).is_pending());
    node.bank.backup_stale(folder.join("first")).await.unwrap();
    // The last entry is not a command.
    node.replace_after(FIRST + 1, 1);
    assert_eq!(node.total().await, Ok(2));
    node.bank.backup_stale(folder.join("second")).await.unwrap();
    assert_eq!(log.count("wrote a backup"), 2);
    assert_eq!(log.count("more entries"), 0);
}

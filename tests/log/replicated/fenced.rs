//! Which writes are bound to a term, and what their callers learn when that term ends. `tests/services/replicated/jobs.rs` adds random faults.

use std::future::{pending, poll_fn};
use std::pin::pin;

use futures::channel::mpsc;
use futures::future::{BoxFuture, join_all, try_join_all};
use futures::{FutureExt, StreamExt};
use streamraft::raft::{Raft, RaftMessage};
use streamraft::replicated::{ReplicatedHandle, RequestError};
use streamraft::{Leadership, ManualLeadership, Term};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};

use super::{Bank, deposit, lose, pad, short_log, start};
use crate::ms;
use crate::node::{Group, Troubled, config};

type Handle = ReplicatedHandle<Bank>;

/// A call of `write` whose future has not been polled.
type Write = BoxFuture<'static, Result<u64, RequestError>>;

fn write(bank: &'static Handle) -> Write {
    bank.write(deposit(1)).boxed()
}

/// Three nodes that wait for their jobs in a handover. The leader's handle has a session.
struct Cluster {
    group: Group,
    leader: u64,
    view: Leadership<u64>,
    /// The leader's handle, and a follower's. As references, they reach a job without being cloned.
    own: &'static Handle,
    other: &'static Handle,
}

impl Cluster {
    async fn new() -> Self {
        let mut group = Group::default();
        let banks = [1, 2, 3].map(|id| {
            let config = config(id, 3).drain_timeout(ms(20_000));
            let node = Raft::new(config, short_log(), Troubled::default()).unwrap();
            group.nodes.insert(id, node);
            &*Box::leak(Box::new(start::<Bank>(&mut group, id)))
        });
        let writes = try_join_all(banks.map(|it| it.write(deposit(0))));
        group.until(writes).await.unwrap();
        let leader = group.leader().unwrap();
        Self {
            view: group.nodes[&leader].leadership(),
            own: banks[leader as usize - 1],
            other: banks[leader as usize % 3],
            group,
            leader,
        }
    }

    async fn term(&mut self) -> Term<u64> {
        self.group.until(self.view.terms().next()).await.unwrap()
    }

    /// Returns what a job of the leader makes of its `Term`. That job then waits until its term ends.
    async fn in_job<R: Send + 'static>(
        &mut self,
        make: impl Fn(Term<u64>) -> R + Send + Sync + 'static,
    ) -> R {
        let (made, mut received) = mpsc::unbounded();
        tokio::spawn(self.view.try_each_boxed(move |term| {
            let _ = made.unbounded_send(make(term));
            pending()
        }));
        self.group.until(received.next()).await.unwrap()
    }

    /// Stalls the leader until a successor has applied these commands.
    async fn replace_leader(&mut self, commands: impl IntoIterator<Item = super::Command>) {
        let stalled = self.group.nodes.remove(&self.leader).unwrap();
        self.group.deaf = None;
        for command in commands {
            self.group.until(self.other.write(command)).await.unwrap();
            self.group.run(ms(200)).await;
        }
        self.group.nodes.insert(self.leader, stalled);
    }

    /// Polls a write for the first time after a failover. Returns whether it was refused, and checks that the state agrees.
    async fn fences(mut self, write: Write) -> bool {
        self.replace_leader([deposit(10)]).await;
        let result = self.group.until(write).await;
        match (result, self.total().await) {
            (Err(RequestError::TermEnded), 10) => true,
            (Ok(11), 11) => false,
            other => panic!("{other:?}"),
        }
    }

    async fn total(&mut self) -> u64 {
        self.group.run(ms(3_000)).await;
        let read = self.other.read(Bank::total);
        self.group.until(read).await.unwrap()
    }
}

/// Calls `write` only when the future is polled, as a spawned task does.
fn later(bank: Handle, term: Option<Term<u64>>) -> Write {
    async move {
        let _term = term;
        bank.write(deposit(1)).await
    }
    .boxed()
}

#[tokio::test(start_paused = true)]
async fn the_table_of_the_reference_says_which_writes_of_a_job_are_bound() {
    type Way = fn(&'static Handle, Term<u64>) -> Write;
    let ways: [(&str, bool, Way); 8] = [
        ("in the job", true, |bank, _| write(bank)),
        ("a clone with a term", true, |bank, term| {
            later(bank.clone(), Some(term))
        }),
        ("a clone of a clone", true, |bank, term| {
            let bank = bank.clone();
            async move { later(bank.with_timeout(ms(9_000)), Some(term)).await }.boxed()
        }),
        ("during", true, |bank, term| {
            later(bank.during(&term).clone(), None)
        }),
        ("inside a job of another node", true, |bank, _| {
            let manual = ManualLeadership::new();
            manual.grant();
            let made = manual
                .leadership()
                .run(|_| std::future::ready(write(bank)))
                .now_or_never();
            made.flatten().unwrap()
        }),
        ("a clone without a term", true, |bank, _| {
            later(bank.clone(), None)
        }),
        ("a shared handle", false, |bank, term| {
            async move { (write(bank).await, term).0 }.boxed()
        }),
        ("unfenced", false, |bank, term| {
            later(bank.unfenced().clone(), Some(term))
        }),
    ];
    for (name, is_bound, way) in ways {
        let mut cluster = Cluster::new().await;
        let bank = cluster.own;
        let write = cluster.in_job(move |term| way(bank, term)).await;
        assert_eq!(cluster.fences(write).await, is_bound, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_writes_of_run_and_of_blocking_work_are_bound() {
    let mut cluster = Cluster::new().await;
    let (bank, view) = (cluster.own, cluster.view.clone());
    let made = view.run(|_| async { (write(bank),) });
    let (made,) = cluster.group.until(made).await.unwrap();
    assert!(cluster.fences(made).await);

    let mut cluster = Cluster::new().await;
    let bank = cluster.own;
    let made = cluster
        .term()
        .await
        .spawn_blocking(move |_| write(bank))
        .await;
    assert!(cluster.fences(made).await);
}

#[tokio::test(start_paused = true)]
async fn a_job_binds_no_write_of_another_node_and_none_after_its_panic() {
    let mut cluster = Cluster::new().await;
    let other = cluster.other;
    let made = cluster.in_job(move |_| write(other)).await;
    assert!(!cluster.fences(made).await);

    let mut cluster = Cluster::new().await;
    let view = cluster.view.clone();
    let job =
        tokio::spawn(async move { view.run(|_| async { panic!("the test wants it") }).await });
    let result: Result<Option<()>, _> = cluster.group.until(job).await;
    assert!(result.unwrap_err().is_panic());
    let made = write(cluster.own);
    assert!(!cluster.fences(made).await);
}

#[tokio::test(start_paused = true)]
async fn during_refuses_a_term_of_another_node_and_follows_a_manual_one() {
    let mut cluster = Cluster::new().await;
    let foreign = cluster.other.during(&cluster.term().await);
    let error = foreign.write(deposit(1)).await.unwrap_err();
    assert!(matches!(&error, RequestError::Invalid(it) if it.contains("another node")));

    let manual = ManualLeadership::new();
    manual.grant();
    let term = manual.leadership().terms().next().await.unwrap();
    let bank = cluster.own.during(&term);
    assert_eq!(cluster.group.until(bank.write(deposit(1))).await, Ok(1));
    manual.revoke();
    assert_eq!(bank.write(deposit(1)).await, Err(RequestError::TermEnded));
}

/// The state machine's task encodes most commands of such a burst.
#[tokio::test(start_paused = true)]
async fn a_burst_of_an_ended_term_fails_after_a_pause_even_if_its_node_leads_again() {
    let mut cluster = Cluster::new().await;
    let bank = cluster.own.during(&cluster.term().await);
    cluster.replace_leader([deposit(10)]).await;
    cluster.group.run(ms(500)).await;
    let successor = cluster.group.leader().unwrap();
    let successor = cluster.group.nodes.get_mut(&successor).unwrap();
    successor.transfer(cluster.leader).unwrap();
    cluster.group.until(cluster.view.elected()).await;

    let began = Instant::now();
    let mut writes = Vec::from_iter((0..300).map(|_| Box::pin(bank.write(deposit(1)))));
    writes.retain_mut(|it| it.now_or_never().is_none());
    let results = cluster.group.until(join_all(writes)).await;
    assert_eq!(results, vec![Err(RequestError::TermEnded); 300]);
    assert_eq!((began.elapsed(), cluster.total().await), (ms(100), 10));
}

#[tokio::test(start_paused = true)]
async fn an_appended_write_reports_what_the_successor_did_with_it() {
    for (is_kept, expected) in [(true, Ok(1)), (false, Err(RequestError::TermEnded))] {
        let mut cluster = Cluster::new().await;
        let bank = cluster.own.during(&cluster.term().await);
        // The successor's log never reaches the index of the last of these.
        let mut writes = pin!(join_all((0..20).map(|_| bank.write(deposit(1)))));
        cluster.group.deaf = Some(cluster.leader);
        lose(
            &mut cluster.group,
            &mut writes,
            |to, message| match message {
                RaftMessage::AppendEntries(_) => !is_kept,
                _ => to == cluster.leader,
            },
        )
        .await;
        cluster.replace_leader([deposit(0)]).await;
        let results = cluster.group.until(writes).await;
        assert_eq!(results[0], expected);
        assert_eq!(results[19], expected.map(|_| 20));
        assert_eq!(cluster.total().await, if is_kept { 20 } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn an_appended_write_is_unknown_after_a_long_cut_or_a_snapshot() {
    for cause in ["no result within", "caught up from a snapshot"] {
        let mut cluster = Cluster::new().await;
        let bank = cluster.own.during(&cluster.term().await);
        let mut write = pin!(bank.write(deposit(1)));
        cluster.group.deaf = Some(cluster.leader);
        lose(&mut cluster.group, &mut write, |to, _| to == cluster.leader).await;
        if cause.contains("snapshot") {
            cluster.replace_leader((0..5).map(|_| pad(600_000))).await;
        }
        let error = cluster.group.until(write).await.unwrap_err();
        assert!(
            matches!(&error, RequestError::Unknown(it) if it.contains(cause)),
            "{error}"
        );
        cluster.group.deaf = None;
        assert_eq!(cluster.total().await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_stays_bound_when_its_session_expires() {
    let mut cluster = Cluster::new().await;
    let (bank, leader) = (cluster.own.during(&cluster.term().await), cluster.leader);
    let (mut forwarded, copy) = (write(cluster.other), std::cell::Cell::new(None));
    lose(&mut cluster.group, &mut forwarded, |_, message| {
        copy.set(Some(message.clone()));
        matches!(message, RaftMessage::Forward(_))
    })
    .await;
    drop(forwarded);
    let Some(RaftMessage::Forward(mut forward)) = copy.take() else {
        unreachable!()
    };
    // Opens as many sessions as the table holds, which evicts the leader's. It learns that from its next write, as a follower.
    let open = |nonce: u64| [&[0xfe][..], &nonce.to_le_bytes()].concat().into();
    forward.proposals = (0..4_096).map(open).collect();
    let node = cluster.group.nodes.get_mut(&leader).unwrap();
    node.on_receive(leader % 3 + 1, RaftMessage::Forward(forward));
    cluster.group.run(ms(200)).await;
    cluster.group.deaf = Some(leader);
    let mut write = pin!(bank.write(deposit(1)));
    assert!(futures::poll!(&mut write).is_pending());
    cluster.group.run(ms(1)).await;
    cluster.replace_leader([deposit(10)]).await;
    assert_eq!(
        cluster.group.until(write).await,
        Err(RequestError::TermEnded)
    );
    assert_eq!(cluster.total().await, 10);
}

#[tokio::test(start_paused = true)]
async fn a_handover_waits_for_bound_writes_even_if_their_callers_are_parked() {
    let mut cluster = Cluster::new().await;
    let term = cluster.term().await;
    let (bank, token) = (cluster.own.during(&term), term.token());
    cluster
        .group
        .nodes
        .get_mut(&cluster.leader)
        .unwrap()
        .resign();
    cluster.group.run(ms(100)).await;
    // More than fit into the node at once.
    let mut writes =
        Vec::from_iter((0..1_100).map(|_| Box::pin(unconstrained(bank.write(deposit(1))))));
    writes.retain_mut(|it| it.now_or_never().is_none());
    drop(term);
    let began = Instant::now();
    cluster.group.until(cluster.view.lost(token)).await;
    assert!(began.elapsed() < ms(1_000));
    let answers = cluster.group.until(try_join_all(writes)).await;
    assert_eq!(answers, Ok(Vec::from_iter(1..=1_100)));
}

#[tokio::test(start_paused = true)]
async fn work_without_a_term_cannot_delay_a_handover_by_writing_on() {
    let mut cluster = Cluster::new().await;
    for node in cluster.group.nodes.values() {
        node.store().trouble.borrow_mut().flush_time = ms(20);
    }
    let (bank, view) = (cluster.own, cluster.view.clone());
    let keep_writing = async |offset| {
        sleep(ms(offset)).await;
        while bank.write(deposit(1)).await.is_ok() {}
    };
    let mut job = pin!(view.run(|_| join_all([0, 10, 25].map(keep_writing))));
    let mut warm_up = pin!(sleep(ms(200)));
    let both = poll_fn(|cx| {
        assert!(job.poll_unpin(cx).is_pending());
        warm_up.poll_unpin(cx)
    });
    cluster.group.until(both).await;
    cluster
        .group
        .nodes
        .get_mut(&cluster.leader)
        .unwrap()
        .resign();
    let began = Instant::now();
    assert_eq!(cluster.group.until(job).await, None);
    assert!(began.elapsed() < ms(1_000), "{:?}", began.elapsed());
}

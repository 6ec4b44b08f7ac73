//! Which writes are bound to a term, and what their callers learn when that term ends. `tests/services/replicated/jobs.rs` adds random faults.

use std::future::{pending, poll_fn};
use std::pin::pin;

use futures::channel::mpsc;
use futures::future::{BoxFuture, join, join_all, try_join_all};
use futures::{FutureExt, StreamExt, stream};
use streamraft::raft::{Raft, RaftMessage};
use streamraft::replicated::{ReplicatedHandle, RequestError};
use streamraft::{Leadership, ManualLeadership, Term};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout};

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

    /// Lets a successor deposit 10, and hand the leadership back.
    async fn lead_again(&mut self) {
        self.replace_leader([deposit(10)]).await;
        self.group.run(ms(500)).await;
        let successor = self.group.leader().unwrap();
        let successor = self.group.nodes.get_mut(&successor).unwrap();
        successor.transfer(self.leader).unwrap();
        self.group.until(self.view.elected()).await;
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
async fn a_task_is_bound_while_it_holds_a_term_that_it_has_last_received_or_used() {
    type Way = fn(&'static Handle, Term<u64>) -> BoxFuture<'static, (Write,)>;
    async fn item(term: Term<u64>) -> Term<u64> {
        term.gate(stream::repeat(())).next().await.unwrap().0
    }
    macro_rules! way {
        (|$bank:ident, $term:ident| $body:expr) => {
            |$bank, $term| async move { ($body,) }.boxed()
        };
    }
    let ways: [(&str, bool, Way); 9] = [
        ("held", true, way!(|bank, term| (write(bank), term).0)),
        (
            "dropped",
            false,
            way!(|bank, term| (drop(term), write(bank)).1),
        ),
        (
            "an item",
            true,
            way!(|bank, term| (item(term).await, write(bank)).1),
        ),
        (
            "only a gate",
            false,
            way!(|bank, term| {
                let _gate = term.gate(stream::pending::<()>());
                drop(term);
                write(bank)
            }),
        ),
        (
            "a clone elsewhere",
            false,
            way!(|bank, term| (later(bank.clone(), None), term).0),
        ),
        (
            "unfenced",
            false,
            way!(|bank, term| { (write(Box::leak(Box::new(bank.unfenced()))), term).0 }),
        ),
        (
            "used by another task",
            true,
            way!(|bank, term| {
                let task = async move { (term.token(), write(bank)) };
                tokio::spawn(task).await.unwrap().1
            }),
        ),
        (
            "taken by another task",
            false,
            way!(|bank, term| {
                let _kept = tokio::spawn(async { (term.token(), term) }).await;
                write(bank)
            }),
        ),
        (
            "beside another task",
            false,
            way!(|bank, term| {
                let made = tokio::spawn(async move { (write(bank),) }).await;
                (made.unwrap().0, term).0
            }),
        ),
    ];
    for (name, is_bound, way) in ways {
        let mut cluster = Cluster::new().await;
        let (made,) = way(cluster.own, cluster.term().await).await;
        assert_eq!(cluster.fences(made).await, is_bound, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_item_of_an_ended_term_cannot_write_in_the_next_term_of_its_task() {
    let mut cluster = Cluster::new().await;
    let (bank, old) = (cluster.own, cluster.term().await);
    cluster.lead_again().await;
    let _new = cluster.term().await;
    let refused = cluster.group.until(write(bank)).await;
    assert_eq!(refused, Err(RequestError::TermEnded));
    drop(old);
    assert_eq!(cluster.group.until(write(bank)).await, Ok(11));
}

#[tokio::test(start_paused = true)]
async fn a_job_binds_no_other_code_of_its_task_even_while_it_holds_terms() {
    let mut cluster = Cluster::new().await;
    let mut job = pin!(cluster.view.each(async |term| {
        let _item = term.gate(stream::repeat(())).next().await;
        pending::<()>().await;
    }));
    let mut idle = pin!(cluster.view.each(async |_term| pending().await));
    let jobs = timeout(ms(100), join(&mut job, &mut idle));
    cluster.group.until(jobs).await.unwrap_err();
    let made = write(cluster.own);
    assert!(!cluster.fences(made).await);
}

/// Like axum's `serve`, the server clones its state for each connection, and spawns a task for it. It also writes by itself.
#[tokio::test(start_paused = true)]
async fn a_server_that_is_joined_with_a_loop_over_terms_fails_only_while_the_leader_changes() {
    let mut cluster = Cluster::new().await;
    let (bank, mut terms) = (cluster.own, cluster.view.terms());
    let (results, mut received) = mpsc::unbounded();
    let job = async move {
        while let Some(mut term) = terms.next().await {
            term.ending().await;
            sleep(ms(1_000)).await;
        }
    };
    let server = async move {
        sleep(ms(100)).await;
        let (state, own) = (bank.clone(), results.clone());
        let serve = async move |bank: &Handle, is_spawned, results: mpsc::UnboundedSender<_>| {
            loop {
                let result = bank.write(deposit(1)).await;
                results.unbounded_send((is_spawned, result)).unwrap();
            }
        };
        tokio::spawn(async move { serve(&state, true, results).await });
        serve(bank, false, own).await;
    };
    for node in cluster.group.nodes.values() {
        node.store().trouble.borrow_mut().flush_time = ms(20);
    }
    tokio::spawn(join(job, server));
    cluster.group.run(ms(500)).await;
    cluster.replace_leader([deposit(0)]).await;
    cluster.group.run(ms(3_000)).await;
    let results = Vec::from_iter(std::iter::from_fn(|| received.try_recv().ok()));
    let mut failed = Vec::from_iter(results.iter().filter(|it| it.1.is_err()));
    failed.dedup();
    assert_eq!(failed, [&(false, Err(RequestError::TermEnded))]);
    let after = Vec::from_iter(results.iter().rev().take_while(|it| it.1.is_ok()));
    assert!(after.iter().any(|it| it.0) && after.iter().any(|it| !it.0));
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
    cluster.lead_again().await;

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

//! Runs the code of the guide's recipes, on the paused clock where possible.

use std::cell::RefCell;
use std::future::pending;
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{io, thread};

use futures::{SinkExt, StreamExt};
use streamraft::{Config, Replica, ReplicaConfig, Term, TinyRaft};
use support::folder::Folder;
use support::pages::fencing_snippets;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::read;
use crate::snippets::{Parts, three_nodes};

type Failure = Box<dyn std::error::Error + Send + Sync>;

async fn every_hour<F: Future<Output = Result<(), Failure>>>(
    mut term: Term,
    now: impl Fn() -> SystemTime,
    process: impl Fn(i64) -> F,
) -> Result<(), Failure> {
    let mut last = None;
    while term.tick(Duration::from_secs(1)).await {
        let hour = now().duration_since(UNIX_EPOCH)?.as_secs() / 3600;
        if last.replace(hour) != Some(hour) {
            process(hour.try_into()?).await?;
        }
    }
    Ok(())
}

async fn talk(
    mut term: Term,
    connect: impl Future<Output = io::Result<impl AsyncWrite + Unpin>>,
) -> io::Result<()> {
    let wait = Duration::from_secs(12); // the server's 10 s idle timeout, plus a margin
    if timeout(wait, term.ending()).await.is_ok() {
        return Ok(()); // leadership ended during the wait
    }
    let mut server = timeout(Duration::from_secs(10), connect).await??;
    while term.tick(Duration::from_secs(3)).await {
        server.write_all(b"ping\n").await?; // send your own messages here too
    }
    server.shutdown().await
}

#[test]
fn the_recipes_show_the_code_that_is_tested() {
    let blocks = fencing_snippets("");
    let block = |name| blocks.iter().find(|it| it.contains(name)).expect(name);
    let here = read("tests/docs/recipes.rs");
    for name in ["fn every_hour", "fn talk"] {
        let (_, code) = block(name).split_once("\n\n").expect("imports, and code");
        assert!(here.contains(code), "{name}");
    }
    let example = read("examples/schedule/main.rs");
    for line in block("fn process_hour").lines().skip(1) {
        assert!(example.contains(line), "{line}");
    }
    let functions = fencing_snippets("sql").remove(0);
    let file = read("examples/outbox/fence.sql");
    assert!(functions.lines().eq(file.lines()), "the guide's SQL");
}

#[tokio::test(start_paused = true)]
async fn the_hourly_job_follows_the_clock_of_its_test() {
    let node = TinyRaft::new(Config::new("a", ["a"]).unwrap()).unwrap();
    let start = Instant::now();
    let time = || Duration::from_secs((14 * 60 + 58) * 60) + start.elapsed();
    let rounds = RefCell::new(Vec::new());
    let process = |hour| {
        rounds.borrow_mut().push((hour, time().as_secs() / 60 % 60));
        async { Ok(()) }
    };
    let job = async |term| every_hour(term, || UNIX_EPOCH + time(), process).await;
    let job = node.leadership().try_each(job);
    let both = futures::future::join(job, node.count());
    let _ = timeout(Duration::from_secs(63 * 60), both).await;
    assert_eq!(rounds.take(), [(14, 58), (15, 0), (16, 0)]);
}

/// The recipe of `Replica::run` for a busy runtime. It needs the real clock, because two runtimes take part.
#[tokio::test]
async fn a_replica_on_its_own_thread_extends_its_lease_while_the_runtime_of_its_job_is_blocked() {
    let folder = Folder::new();
    let register = format!("file:{}", folder.join("orders").display());
    let replica = Replica::new(ReplicaConfig::with_register("orders", register)).unwrap();
    let leadership = replica.leadership();
    let (stop, mut stopped) = watch::channel(false);
    let job = leadership.try_each(async |_term| {
        let (first, start) = (leadership.lease(), std::time::Instant::now());
        while leadership.lease() <= first {
            assert!(start.elapsed().as_secs() < 120, "the election is stuck");
            thread::sleep(Duration::from_millis(10));
        }
        stop.send_replace(true);
        Ok(())
    });
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let election =
        thread::spawn(move || runtime.block_on(replica.run(pending::<()>(), stopped.changed())));
    timeout(Duration::from_secs(120), job).await.unwrap();
    election.join().unwrap().unwrap();
}

/// A replica that talks to a partner. The partner notes when each connection began and ended.
async fn replica(parts: Parts, partner: &RefCell<JoinSet<(Instant, Instant)>>) {
    let (mut node, mut router, mut inbox) = parts;
    let connect = async || {
        let (ours, mut theirs) = duplex(64);
        partner.borrow_mut().spawn(async move {
            let began = Instant::now();
            while let Ok(Ok(_)) = timeout(Duration::from_secs(10), theirs.read_u8()).await {}
            (began, Instant::now())
        });
        Ok(ours)
    };
    let job = async |term| Ok(talk(term, connect()).await?);
    let mut job = pin!(node.leadership().try_each(job));
    loop {
        tokio::select! {
            biased;
            () = &mut job => return,
            Some(item) = node.next() => { let Ok(()) = router.send(item).await; }
            Some((from, message)) = inbox.next() => node.on_receive(from, message),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_partner_sees_one_connection_at_a_time_though_the_leader_freezes() {
    for pause in [5, 30] {
        let partner = RefCell::default();
        let [a, b, c] = three_nodes().map(|parts| replica(parts, &partner));
        // The first node by name leads. It is frozen while nobody polls it.
        let a = async {
            let mut a = pin!(a);
            let _ = timeout(Duration::from_secs(20), &mut a).await;
            sleep(Duration::from_secs(pause)).await;
            a.await;
        };
        let _ = timeout(Duration::from_secs(70), futures::future::join3(a, b, c)).await;
        let seen = partner.take().join_all().await;
        assert!(
            seen.len() == 2 && seen[0].1 < seen[1].0,
            "{pause}: {seen:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_hangs_fails_the_job_within_30_s() {
    let node = TinyRaft::new(Config::new("a", ["a"]).unwrap()).unwrap();
    let mut terms = node.leadership().terms();
    tokio::spawn(node.count());
    let connect = pending::<io::Result<tokio::io::Sink>>();
    let job = talk(terms.next().await.unwrap(), connect);
    let result = timeout(Duration::from_secs(30), job).await.unwrap();
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
}

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::{sleep, timeout};

use super::*;
use crate::leadership::Term;
use crate::register::Versioned;

/// A register that keeps only its version. It shows that nobody leads.
struct Free(AtomicU64);

impl Register for Free {
    type Error = Infallible;

    async fn read(&self) -> Result<Option<Versioned>, Infallible> {
        let (version, value) = (self.0.load(Relaxed).to_string(), Vec::new());
        Ok(Some(Versioned { version, value }))
    }

    async fn swap(&self, before: Option<String>, _: Vec<u8>) -> Result<Option<String>, Infallible> {
        let is_current = before == Some(self.0.load(Relaxed).to_string());
        Ok(is_current.then(|| (self.0.fetch_add(1, Relaxed) + 1).to_string()))
    }
}

/// A replica without others, which leads soon.
fn alone() -> RegisterNode {
    let config = ReplicaConfig::named("orders").address("127.0.0.1:1");
    RegisterNode::new(&config, Free(0.into())).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_share_whose_work_keeps_failing_is_offered_to_others() {
    let mut node = alone();
    let work = node
        .shares(2)
        .unwrap()
        .try_each(async |number, mut term: Term| {
            if number == 0 {
                return Err("no database".into());
            }
            term.ending().await;
            Ok(())
        });
    let mut node = pin!(node);
    let offers = poll_fn(|cx| {
        while node.as_mut().poll_output(cx).is_ready() {}
        match node.shares.as_ref().unwrap().unfit.as_slice() {
            [0] => Poll::Ready(()),
            _ => Poll::Pending,
        }
    });
    tokio::select! {
        offered = timeout(Duration::from_secs(60), offers) => offered.unwrap(),
        () = work => unreachable!("it runs as long as the node"),
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_fails_lets_other_work_on_its_share_finish() {
    let mut node = alone();
    let shares = node.shares(1).unwrap();
    let (failures, begun, ended) = (Cell::new(0), Cell::new(0), Cell::new(0));
    let failing = shares.try_each(async |_, _| {
        sleep(Duration::from_millis(100)).await;
        failures.set(failures.get() + 1);
        Err("no database".into())
    });
    let steady = shares.each(async |_, mut term| {
        while term.tick(Duration::from_secs(1)).await {
            begun.set(begun.get() + 1);
            sleep(Duration::from_millis(900)).await;
            ended.set(ended.get() + 1);
        }
    });
    let mut node = pin!(node);
    let run = poll_fn(|cx| {
        while node.as_mut().poll_output(cx).is_ready() {}
        Poll::<()>::Pending
    });
    let all = async { tokio::join!(failing, steady, run) };
    assert!(timeout(Duration::from_secs(60), all).await.is_err());
    assert!(
        failures.get() > 3 && ended.get() > 30,
        "{failures:?}, {ended:?}"
    );
    assert!(begun.get() <= ended.get() + 1, "{begun:?}, {ended:?}");
}

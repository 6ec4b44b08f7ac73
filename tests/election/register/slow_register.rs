//! If a slow register makes the crash of a standby restart the job, the log names a promise that prevents it. Time is virtual.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures::{SinkExt, StreamExt};
use streamraft::register::Versioned;
use streamraft::{Inbound, MsgRouter, Register, RegisterNode, ReplicaConfig};
use tokio::time::{sleep, timeout};
use tracing::Level;

use crate::cluster::ms;

/// A value, and the milliseconds that each operation takes.
#[derive(Clone)]
struct Slow(Arc<Mutex<Versioned>>, u64);

impl Register for Slow {
    type Error = Infallible;

    async fn read(&self) -> Result<Option<Versioned>, Infallible> {
        sleep(ms(self.1)).await;
        Ok(Some(self.0.lock().unwrap().clone()))
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Infallible> {
        sleep(ms(self.1)).await;
        let mut stored = self.0.lock().unwrap();
        if before.as_ref() != Some(&stored.version) {
            return Ok(None);
        }
        stored.version.push('+');
        stored.value = value;
        Ok(Some(stored.version.clone()))
    }
}

/// Polls the nodes, and delivers their messages at once.
async fn run(nodes: &mut [RegisterNode], millis: u64) {
    let drive = poll_fn(|cx| {
        while let Some((from, output)) =
            nodes
                .iter_mut()
                .find_map(|it| match it.poll_next_unpin(cx) {
                    Poll::Ready(output) => Some((it.node_id().clone(), output?)),
                    Poll::Pending => None,
                })
        {
            if let MsgRouter::ToNode(to, message) = output
                && let Some(node) = nodes.iter_mut().find(|it| *it.node_id() == to)
            {
                node.start_send_unpin(Inbound::FromNode(from, message))
                    .unwrap();
            }
        }
        Poll::<()>::Pending
    });
    timeout(ms(millis), drive).await.unwrap_err();
}

/// Returns whether the leader's job survives the crash of its standby, and the warnings.
async fn crash_standby(latency: u64, promise: &str) -> (bool, Vec<String>) {
    let (version, value) = (String::new(), Vec::new());
    let register = Slow(Arc::new(Mutex::new(Versioned { version, value })), latency);
    let config = ReplicaConfig::from_variables("ORDERS", |name| match name {
        "ORDERS_REGISTER" | "ORDERS_ADDRESS" | "ORDERS_ID" => Some("unused".to_owned()),
        "ORDERS_PROMISE" => Some(promise.to_owned()),
        _ => None,
    });
    let config = config.unwrap();
    let mut nodes = Vec::new();
    for _ in 0..2 {
        nodes.push(RegisterNode::new(&config, register.clone()).unwrap());
        run(&mut nodes, 7_000).await;
    }
    let token = nodes[0].leadership().token().unwrap();
    let (log, _guard) = support::traces::listen(Level::WARN);
    nodes.pop();
    run(&mut nodes, 10_000).await;
    (nodes[0].leadership().token().unwrap() == token, log.lines())
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn the_log_names_the_cause_and_a_promise_that_is_long_enough() {
    for (latency, promise, remedy) in [
        (100, "500ms", None),
        (130, "500ms", Some("1s")),
        (200, "500ms", Some("1s")),
        (300, "1s", None),
        (400, "1s", Some("2s")),
        (700, "500ms", Some("3s")),
    ] {
        let (survives, lines) = crash_standby(latency, promise).await;
        assert_eq!(survives, remedy.is_none(), "{latency} ms: {lines:?}");
        let Some(remedy) = remedy else {
            assert_eq!(lines, [""; 0]);
            continue;
        };
        let cause = format!("the register took {latency}ms to remove it");
        let setting = format!("set ORDERS_PROMISE={remedy}");
        let explains = |line: &&String| line.contains(&cause) && line.contains(&setting);
        assert_eq!(lines.iter().filter(explains).count(), 1, "{lines:?}");
        assert_eq!(crash_standby(latency, remedy).await, (true, Vec::new()));
    }
}

//! One replica with a register, as a process. It prints its state on standard output, and stops on SIGTERM.

use std::time::{Duration, Instant};

use serde_json::json;
use streamraft::register::Opened;
use streamraft::{NodeId, Replica, ReplicaConfig, Token};
use tokio::time::timeout;

use super::{Failure, REPORT, print};

/// The replicas divide this many queues.
const QUEUES: u32 = 20;

/// Runs a replica until it is stopped, or until nobody reads its reports.
pub(crate) async fn run(id: u64, register: Opened) -> Result<(), Failure> {
    let config = ReplicaConfig::named("dashboard").id(id.to_string());
    let mut replica = Replica::with_register(&config, register)?;
    let (leadership, queues) = (replica.leadership(), replica.shares(QUEUES)?);
    let work = queues.each(async |_queue, mut term| {
        while term.tick(Duration::from_secs(1)).await {
            // Take messages from the queue here. Send `term.token().to_text()` along with every write.
        }
    });
    let (mut last, mut changes) = (None, leadership.clone());
    let show = async {
        loop {
            let (state, lease) = (leadership.state(), leadership.lease());
            let role = match state.leader() {
                _ if lease.is_some() => "leader",
                Some(_) => "follower",
                None => "searching",
            };
            // An answered heartbeat extends the lease.
            let is_extended = lease.is_some() && lease != last;
            let beats = state.followers().iter().filter(|_| is_extended);
            last = lease;
            let report = json!({
                "id": id,
                "role": role,
                "term": leadership.token().map_or(state.term(), Token::get),
                "lease": lease.map(|end| end.saturating_duration_since(Instant::now()).as_millis() as u64),
                "beats": beats.map(number).collect::<Vec<_>>(),
                "queues": QUEUES,
                "owned": queues.owned(),
            });
            if print(&report).is_err() {
                return;
            }
            let _ = timeout(REPORT, changes.changed()).await;
        }
    };
    tokio::select! {
        ended = replica.run(work, Replica::stop_signal()) => Ok(ended?),
        () = show => Ok(()),
    }
}

/// The number of a replica. Its id is this number, a dot, and a random part, because no two processes ever have the same id.
pub(crate) fn number(id: &NodeId) -> Option<u64> {
    id.as_str().split('.').next()?.parse().ok()
}

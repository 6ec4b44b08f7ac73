//! Checks that the random runs reach every rule. A rule that no run needs would not be tested by them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use streamraft::raft::RaftMessage;
use streamraft::sim::{Event, Invariant, LogInput, LogNode, World};

use crate::protocol::random::cluster;
use support::seeds::{is_repeated, seeds};

type Counts = Arc<Mutex<BTreeMap<&'static str, u64>>>;

/// An invariant that only counts events.
#[derive(Debug)]
struct Count {
    counts: Counts,
    /// For each node, the last index of its log and its applied index, at the last event.
    seen: BTreeMap<u64, (u64, u64)>,
}

impl Count {
    fn add(&self, what: &'static str, count: u64) {
        *self.counts.lock().unwrap().entry(what).or_default() += count;
    }

    fn sent(&self, message: &RaftMessage<u64>) {
        let what = match message {
            RaftMessage::AppendEntries(append) => match &append.entries {
                Some(batch) if batch.len() > 1 => "appends of several",
                Some(_) => "appends of one",
                None => "appends of none",
            },
            RaftMessage::AppendEntriesResponse(ack) if ack.conflict.is_some() => "refused",
            RaftMessage::AppendEntriesResponse(_) => "answers",
            RaftMessage::InstallSnapshot(send) if send.part.data.is_empty() => "snapshots begun",
            RaftMessage::InstallSnapshot(_) => "parts of snapshots",
            RaftMessage::InstallSnapshotResponse(ack) if ack.received == 0 => {
                "snapshots from the beginning"
            }
            RaftMessage::InstallSnapshotResponse(_) => "parts taken",
            _ => "election",
        };
        self.add(what, 1);
    }
}

impl Invariant<LogNode<u64>> for Count {
    fn name(&self) -> &'static str {
        "counts"
    }

    fn check(
        &mut self,
        event: &Event<'_, LogNode<u64>>,
        world: &World<LogNode<u64>>,
    ) -> Result<(), String> {
        match event {
            Event::Sent { message, .. } => self.sent(message),
            Event::Asked {
                input: LogInput::DiskSize(_),
                node,
            } => {
                let raft = world.node(node).map(LogNode::raft);
                let leads = raft.is_some_and(|raft| raft.state().leader() == Some(*node));
                self.add("full disks of leaders", u64::from(leads));
            }
            Event::Started { node } => {
                self.seen.remove(*node);
            }
            Event::Drained { node: id } => {
                let Some(node) = world.node(id) else {
                    return Ok(());
                };
                let raft = node.raft();
                let applied = node.applied().index;
                let now = (raft.last().index, applied);
                let before = self.seen.insert(**id, now);
                if let Some((last, before)) = before {
                    self.add("truncated", u64::from(now.0 < last));
                    self.add("applied", applied - before);
                    let leads = raft.state().leader() == Some(*id);
                    self.add("committed", if leads { applied - before } else { 0 });
                }
                self.add(
                    "purged",
                    u64::from(before.is_none() && raft.purged().index > 0),
                );
            }
            Event::Ended => {
                for (_, node) in world.running() {
                    self.add("reads asked", node.reads_asked());
                    self.add("reads answered", node.reads_answered().len() as u64);
                    let stats = node.raft().stats();
                    self.add("busy", stats.busy);
                    self.add("malformed", stats.malformed);
                    self.add("stale", stats.stale);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[test]
fn random_runs_reach_every_rule() {
    let counts = Counts::default();
    for seed in seeds(40) {
        let shared = Arc::clone(&counts);
        let count = move || Count {
            counts: Arc::clone(&shared),
            seen: BTreeMap::new(),
        };
        cluster(seed).invariant(count).run(seed).unwrap();
        assert_eq!(counts.lock().unwrap()["malformed"], 0, "nobody sends such");
    }
    let counts = counts.lock().unwrap().clone();
    println!("{counts:?}");
    for what in [
        "appends of several",
        "refused",
        "truncated",
        "parts of snapshots",
        "parts taken",
        "purged",
        "committed",
        "reads answered",
        "full disks of leaders",
    ] {
        assert!(
            is_repeated() || counts.get(what).is_some_and(|count| *count > 0),
            "{what}: {counts:?}"
        );
    }
}

//! Three machines in one process share 2,000 elections, called groups. Then one machine fails. `cargo run --example groups`.
//!
//! Each machine is a single value that its owner polls and whose messages the owner delivers. A machine sends one
//! heartbeat per interval to each other machine, no matter how many groups they share.
//! `cargo run --example groups -- 500` runs 500 groups.

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::StreamExt;
use streamraft::groups::Groups;
use streamraft::{Config, Message, MsgRouter, NodeId, NodeState};

const MACHINES: [&str; 3] = ["a", "b", "c"];

/// The maximum number of outputs from one machine before the next one is polled.
const MOST_AT_ONCE: usize = 1_000;

/// The example gives up after this time. It takes far less on a machine that keeps up.
const PATIENCE: Duration = Duration::from_secs(60);

/// An output of a machine: a state or a message, with its group.
type Output = MsgRouter<NodeId, (u32, Message), (u32, NodeState)>;

struct Fleet {
    machines: BTreeMap<NodeId, Groups<u32>>,
    /// The leader of each group.
    led: HashMap<u32, NodeId>,
    messages: u64,
}

impl Fleet {
    fn new(groups: u32) -> Result<Self, Box<dyn std::error::Error>> {
        let mut machines = BTreeMap::new();
        for (at, me) in (0..).zip(MACHINES) {
            // All groups share these settings: the id, the cluster and the durations.
            let config = Config::new(me, MACHINES)?.cluster("shards").bootstrap();
            let mut machine = Groups::new(&config)?;
            for group in 0..groups {
                // This machine is the preferred leader of a third of the groups.
                let priority = u64::from(group % 3 == at);
                machine.insert(group, config.clone().leader_priority(priority))?;
            }
            machines.insert(me.parse()?, machine);
        }
        Ok(Self {
            machines,
            led: HashMap::new(),
            messages: 0,
        })
    }

    /// Polls every machine in turn and delivers its outputs. A message to a machine that was already polled wakes this task
    /// again.
    fn poll(&mut self, cx: &mut Context<'_>) {
        let ids: Vec<NodeId> = self.machines.keys().cloned().collect();
        for me in &ids {
            let mut taken = 0;
            while taken < MOST_AT_ONCE
                && let Some(output) = self.take(me, cx)
            {
                self.pass_on(me, output);
                taken += 1;
            }
            if taken == MOST_AT_ONCE {
                // This machine may have more outputs, and nothing else would wake the task for them.
                cx.waker().wake_by_ref();
            }
        }
    }

    fn take(&mut self, me: &NodeId, cx: &mut Context<'_>) -> Option<Output> {
        match self.machines.get_mut(me)?.poll_next_unpin(cx) {
            Poll::Ready(item) => item,
            Poll::Pending => None,
        }
    }

    fn pass_on(&mut self, me: &NodeId, output: Output) {
        match output {
            // To survive restarts, save the `hard_state()` of every `ToSelf` before you send any later output.
            MsgRouter::ToSelf((group, state)) if state.lease().is_some() => {
                self.led.insert(group, me.clone());
            }
            MsgRouter::ToSelf((group, _)) if self.led.get(&group) == Some(me) => {
                self.led.remove(&group);
            }
            MsgRouter::ToNode(to, message) => {
                self.messages += 1;
                if let Some(machine) = self.machines.get_mut(&to) {
                    machine.on_receive(me.clone(), message);
                }
            }
            _ => {}
        }
    }

    /// Runs the machines until the condition holds, and returns how long that took.
    async fn until(&mut self, holds: impl Fn(&Self) -> bool) -> Duration {
        let begun = Instant::now();
        poll_fn(|cx| {
            self.poll(cx);
            if holds(self) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        begun.elapsed()
    }

    /// Runs the machines for this time, and returns the number of messages.
    async fn run(&mut self, time: Duration) -> u64 {
        let before = self.messages;
        let _ = tokio::time::timeout(time, self.until(|_| false)).await;
        self.messages - before
    }

    fn led_by(&self, me: &str) -> usize {
        self.led
            .values()
            .filter(|leader| leader.as_str() == me)
            .count()
    }
}

async fn story(groups: u32) -> Result<(), Box<dyn std::error::Error>> {
    let mut fleet = Fleet::new(groups)?;
    let all = |fleet: &Fleet| fleet.led.len() == groups as usize;

    let took = fleet.until(all).await;
    println!("{groups} groups on three machines: all have a leader after {took:.2?}");

    let evenly = |fleet: &Fleet| {
        MACHINES
            .iter()
            .all(|me| fleet.led_by(me) >= groups as usize / 3)
    };
    let took = fleet.until(|fleet| all(fleet) && evenly(fleet)).await;
    println!("each machine leads its preferred third of the groups, {took:.2?} later");

    fleet.run(Duration::from_secs(1)).await;
    let seconds = 3;
    let messages = fleet.run(Duration::from_secs(seconds)).await / seconds;
    let alone = 4 * 10 * u64::from(groups);
    println!("idle: {messages} messages per second; separate nodes would send {alone}");

    let dead = "c";
    let lost = fleet.led_by(dead);
    fleet.machines.remove(dead);
    fleet.led.retain(|_, leader| leader.as_str() != dead);
    let before = fleet.messages;
    let took = fleet.until(all).await;
    let messages = fleet.messages - before;
    println!("{dead} dies, and {lost} groups have no leader");
    println!("all groups have a leader again after {took:.2?} and {messages} messages");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let groups = match std::env::args().nth(1) {
        Some(groups) => groups.parse()?,
        None => 2_000,
    };
    tokio::time::timeout(PATIENCE, story(groups))
        .await
        .map_err(|_| format!("{groups} groups are too many for this machine"))?
}

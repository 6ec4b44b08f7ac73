//! A command that a running member cannot decode is refused without effect, and that check stops no other write.

use std::sync::Mutex;
use std::thread::{self, ThreadId};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use streamraft::Message;
use streamraft::raft::RaftMessage;
use streamraft::replicated::{ReplicatedHandle, RequestError, StateMachine};
use support::traces::listen;
use tokio::time::Instant;
use tracing::Level;

use super::{Lenient, crash, run_with, stop};
use crate::ms;
use crate::node::Group;
use crate::replicated::{restart, short_log, three};

/// Like `Lenient`, with a second kind of command. No list of variants would reveal that kind.
#[derive(Default, Serialize, Deserialize)]
struct Canary {
    amounts: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Command {
    Order(u64),
    Cancel { reason: String },
}

impl StateMachine for Canary {
    type Command = Command;
    type Answer = usize;

    fn apply(&mut self, command: Command, _: u32) -> usize {
        match command {
            Command::Order(amount) => self.amounts.push(amount),
            Command::Cancel { .. } => self.amounts.clear(),
        }
        self.amounts.len()
    }
}

fn cancel(len: usize) -> Command {
    let reason = "x".repeat(len);
    Command::Cancel { reason }
}

async fn update(group: &mut Group, id: u64) -> ReplicatedHandle<Canary> {
    let store = stop(group, id).await;
    restart(group, id, store)
}

#[tokio::test(start_paused = true)]
async fn a_new_command_is_refused_until_all_run_its_release_whoever_leads() {
    for leads in [false, true] {
        let (mut group, [leader, id, third], [old, ..]) = three::<Lenient>(short_log()).await;
        let canary = update(&mut group, id).await;
        if leads {
            group.run(ms(500)).await;
            group.nodes.get_mut(&leader).unwrap().transfer(id).unwrap();
            group.run(ms(100)).await;
            assert_eq!(group.leader(), Some(id));
        }
        let commands = [
            cancel(1),
            Command::Order(1),
            cancel(1_000_000),
            Command::Order(2),
        ];
        let results = group
            .until(join_all(commands.map(|it| canary.write(it))))
            .await;
        for result in results.iter().step_by(2) {
            assert!(
                matches!(result, Err(RequestError::Invalid(it)) if it.contains("runs another release")),
                "{result:?}"
            );
        }
        assert_eq!([&results[1], &results[3]], [&Ok(1), &Ok(2)]);
        assert_eq!(group.until(old.read(Lenient::count)).await, Ok(2));

        let _others = [
            update(&mut group, leader).await,
            update(&mut group, third).await,
        ];
        assert_eq!(group.until(canary.write(cancel(1))).await, Ok(0));
        assert!(group.failures.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_stops_or_disconnects_delays_no_write_and_a_silent_one_only_briefly() {
    for (fate, limit) in [("stops", 0), ("disconnects", 0), ("is silent", 1_100)] {
        let (mut group, [a, b, old], _) = three::<Lenient>(short_log()).await;
        let [node, _other] = [update(&mut group, b).await, update(&mut group, a).await];
        group.until(node.write(Command::Order(1))).await.unwrap();
        if group.leader() == Some(old) {
            group.nodes.get_mut(&old).unwrap().transfer(a).unwrap();
        }
        group.run(ms(500)).await;
        match fate {
            "stops" => drop(stop(&mut group, old).await),
            _ => drop(crash(&mut group, old)),
        }
        if fate == "disconnects" {
            group
                .nodes
                .get_mut(&b)
                .unwrap()
                .on_receive(old, Message::disconnected(false).into());
        }
        let ((log, _guard), began) = (listen(Level::WARN), Instant::now());
        for amount in 0..20 {
            group
                .until(node.write(Command::Order(amount)))
                .await
                .unwrap();
        }
        assert!(
            began.elapsed() <= ms(limit),
            "{fate}: {:?}",
            began.elapsed()
        );
        assert_eq!(
            log.count("has not checked a command"),
            usize::from(limit > 0)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_the_member_that_is_asked_first_lets_no_command_pass_unchecked() {
    for election in [0, 2_000] {
        let (mut group, [leader, id, third], _) = three::<Lenient>(short_log()).await;
        let canary = update(&mut group, id).await;
        group.run(ms(500)).await;
        // The leader becomes the member that responds first.
        group.deaf = Some(third);
        group.until(canary.write(Command::Order(1))).await.unwrap();
        drop(crash(&mut group, leader));
        let write = tokio::spawn(async move { canary.write(cancel(1)).await });
        group.run(ms(election)).await;
        group.deaf = None;
        let written = group.until(write).await.unwrap();
        assert!(
            matches!(written, Err(RequestError::Invalid(_))),
            "{election}: {written:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_sample_is_sent_again() {
    let (mut group, [_, id, _], _) = three::<Lenient>(short_log()).await;
    let canary = update(&mut group, id).await;
    group.until(canary.write(Command::Order(1))).await.unwrap();
    let write = tokio::spawn(async move { canary.write(cancel(1_000)).await });
    let lost_until = Instant::now() + ms(100);
    run_with(&mut group, ms(600), |[from, _], message| {
        if from == id && message.size() > 1_000 && Instant::now() < lost_until {
            *message = RaftMessage::Unknown;
        }
    })
    .await;
    assert!(matches!(
        group.until(write).await.unwrap(),
        Err(RequestError::Invalid(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn members_of_one_release_exchange_nothing_for_a_write() {
    let (mut group, [leader, ..], [_, orders, _]) = three::<Lenient>(short_log()).await;
    let write = tokio::spawn(async move { orders.write(1).await });
    run_with(&mut group, ms(6_000), |ends, message| {
        assert!(ends.contains(&leader), "{message:?}");
    })
    .await;
    assert_eq!(write.await.unwrap(), Ok(()));
}

/// This thread polls the nodes. The user's `Deserialize` could otherwise cost them their lease.
#[tokio::test(start_paused = true)]
async fn a_command_is_decoded_outside_the_poll_of_its_node() {
    static THREADS: Mutex<Vec<ThreadId>> = Mutex::new(Vec::new());

    #[derive(Default, Serialize, Deserialize)]
    struct Watchful;

    #[derive(Serialize)]
    struct Refused;

    impl<'de> Deserialize<'de> for Refused {
        fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
            THREADS.lock().unwrap().push(thread::current().id());
            Err(serde::de::Error::custom("never valid"))
        }
    }

    impl StateMachine for Watchful {
        type Command = Refused;
        type Answer = ();

        fn apply(&mut self, _: Refused, _: u32) {}
    }

    let (mut group, [_, id, _], _) = three::<Watchful>(short_log()).await;
    let canary = update(&mut group, id).await;
    let refused = group.until(canary.write(Command::Order(7))).await;
    assert!(
        matches!(&refused, Err(RequestError::Invalid(it)) if it.contains("never valid")),
        "{refused:?}"
    );
    let threads = THREADS.lock().unwrap();
    assert!(!threads.is_empty() && !threads.contains(&thread::current().id()));
}

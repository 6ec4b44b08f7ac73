//! The rows for a static peer list. Each is named `cause/PeerList/history/Plain/replicas`.

use futures::FutureExt;
use streamraft::{Command, Config, TinyRaft};

use super::Row;
use super::score::Score;
use super::service::{Expected, Service};
use crate::cluster::ms;

#[derive(Clone, Copy, Debug)]
enum Cause {
    Unfit,
    Priority,
    Stop,
    Kill,
    Transfer,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum History {
    Fresh,
    /// Another leader resigned two minutes ago. That node is the one that gets the priority or the transfer.
    AfterHandover,
    /// The same, but that node is also the only fit follower.
    AfterHandoverOthersUnfit,
}

const NAMES: [&str; 3] = ["r0", "r1", "r2"];

async fn measure(cause: Cause, history: History) -> Score {
    let (mut service, mut ids) = (Service::new(), Vec::new());
    for (seed, name) in (1..).zip(NAMES) {
        let config = Config::new(name, NAMES).unwrap().drain_timeout(ms(20_000));
        let node = TinyRaft::new(config.seed(seed).first_term(1)).unwrap();
        ids.push(node.node_id().clone());
        service.add(node.node_id().clone(), &node.leadership(), node);
    }
    service.run(10_000).await;
    let mut target = (service.leader() + 1) % NAMES.len();
    if history != History::Fresh {
        target = service.leader();
        service.tell(target, Command::Resign);
        service.run(120_000).await;
    }
    let leader = service.leader();
    assert_ne!(leader, target);
    if history == History::AfterHandoverOthersUnfit {
        for other in (0..NAMES.len()).filter(|it| ![leader, target].contains(it)) {
            service.tell(other, Command::SetFit(false));
        }
        service.run(5_000).await;
    }
    match cause {
        Cause::Unfit => service.tell(leader, Command::SetFit(false)),
        Cause::Priority => service.tell(target, Command::SetPriority(10)),
        Cause::Stop => service.tell(leader, Command::Stop),
        Cause::Kill => service.kill(leader),
        Cause::Transfer => service.tell(leader, Command::Transfer(ids[target].clone())),
    }
    service.score(Expected::JobLeaves(leader)).await
}

pub(super) fn rows() -> Vec<Row> {
    use {Cause::*, History::*};
    let mut rows = Vec::new();
    for cause in [Unfit, Priority, Stop, Kill, Transfer] {
        for history in [Fresh, AfterHandover, AfterHandoverOthersUnfit] {
            let name = format!("{cause:?}/PeerList/{history:?}/Plain/{}", NAMES.len());
            rows.push((name, measure(cause, history).boxed_local()));
        }
    }
    rows
}

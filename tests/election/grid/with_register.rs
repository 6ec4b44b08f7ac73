//! The rows for a register. Each is named `cause/trouble/history/load/replicas`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use streamraft::{Command, RegisterNode, ReplicaConfig};

use super::Row;
use super::register::Database;
use super::score::Score;
use super::service::{Expected, Service, WINDOW};
use crate::cluster::ms;
use {Cause::*, History::*, Load::*, Trouble::*};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cause {
    Unfit,
    FailingJob,
    Priority,
    Stop,
    Kill,
    Nothing,
    /// The row measures how soon the follower's share moves.
    UnfitFollower,
}

/// What goes wrong, from the moment of the cause on.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    Quick,
    /// Every request takes 0.2 s.
    Distant,
    /// Every request of a standby takes 0.8 s.
    StandbySlow,
    /// The standbys' connections are closed, and a login takes 0.7 s.
    StandbyLogin,
    /// The same with 1.5 s, which is longer than the first timeout.
    StandbyLongLogin,
    /// The standbys may read, but not write.
    StandbyDenied,
    /// The standbys' requests get no answer.
    StandbyCutOff,
    /// The youngest standby dies.
    StandbyDead,
    /// The same with a promise of 5 s, half a second before the cause.
    StandbyDeadLongPromise,
    /// A second write within a second is rejected, and the replicas do not know of that limit.
    RateLimited,
    /// Each replica's calls share one lock, and each standby's next call hangs.
    OneLockStandbyHangs,
    /// The same with each standby's next two calls.
    OneLockStandbyHangsTwice,
    /// The same, but the leader's next call hangs.
    OneLockLeaderHangs,
    /// Calls run concurrently, and each replica's next call hangs.
    PoolHangs,
    /// Every request takes 2.2 s, and a login three times as long. A cancelled call loses its connection.
    Overloaded,
    /// Every request is refused for 10 s.
    Outage,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum History {
    Fresh,
    AfterOutage,
    AfterFailedHandover,
}

/// `Writes` is a schedule that runs twice a second.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Load {
    Plain,
    Shares,
    Writes,
    Both,
}

#[derive(Clone, Copy)]
struct Situation {
    cause: Cause,
    trouble: Trouble,
    history: History,
    load: Load,
    replicas: usize,
}

fn twice_a_second(after: SystemTime) -> Option<SystemTime> {
    let millis = after.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
    Some(UNIX_EPOCH + ms((millis / 500 + 1) * 500))
}

impl Situation {
    fn start(self, service: &mut Service<RegisterNode>, database: &Database, index: usize) {
        let promise = if self.trouble == StandbyDeadLongPromise {
            5_000
        } else {
            500
        };
        let config = ReplicaConfig::named("orders").id(format!("r{index}"));
        let config = config.address("127.0.0.1:7000").promise(ms(promise));
        let has_lock = matches!(
            self.trouble,
            OneLockStandbyHangs | OneLockStandbyHangsTwice | OneLockLeaderHangs
        );
        let mut node = RegisterNode::new(&config, database.client(index, has_lock)).unwrap();
        if matches!(self.load, Shares | Both) {
            let (shares, observer) = (node.shares(3).unwrap(), service.observer.clone());
            tokio::spawn(
                shares.each(async move |share, term| observer.share_job(index, share, term).await),
            );
        }
        if matches!(self.load, Writes | Both) {
            let observer = service.observer.clone();
            let clock =
                move || UNIX_EPOCH + Duration::from_secs(1_800_000_000) + ms(observer.now());
            let schedule = node.schedule("outbox", twice_a_second).unwrap();
            tokio::spawn(schedule.clock(clock).run(async |_, _| Ok(())));
        }
        service.add(node.node_id().clone(), &node.leadership(), node);
    }

    async fn replay_history(self, service: &mut Service<RegisterNode>, database: &Database) {
        match self.history {
            Fresh => return,
            AfterOutage => {
                // The outage outlasts the lease. The leader reaches the register first, and so resumes.
                for (index, length) in [29_000, 32_000, 32_000].into_iter().enumerate() {
                    database.conditions().links[index].down_until = service.observer.now() + length;
                }
                service.run(64_000).await;
            }
            AfterFailedHandover => {
                for (is_read_only, is_fit, length) in [
                    (true, false, 500),
                    (true, true, 3_000),
                    (false, true, 30_000),
                ] {
                    for link in &mut database.conditions().links[1..] {
                        link.is_read_only = is_read_only;
                    }
                    service.tell(0, Command::SetFit(is_fit));
                    service.run(length).await;
                }
            }
        }
        // Results are comparable only if the cause comes at about the same point between two renewals.
        for _ in 0..20 {
            let age = service.observer.now() - database.conditions().written_at;
            if matches!(self.load, Plain | Shares) && !(3_000..3_500).contains(&age) {
                service.run(500).await;
            }
        }
    }

    fn disturb(self, database: &Database, leader: usize, now: u64) {
        let mut conditions = database.conditions();
        if self.trouble == RateLimited {
            conditions.write_interval = 1_000;
        }
        for (index, link) in conditions.links.iter_mut().enumerate() {
            match (self.trouble, index == leader) {
                (Distant, _) => link.latency = 200,
                (StandbySlow, false) => link.latency = 800,
                (StandbyLogin, false) => (link.has_connection, link.login) = (false, 700),
                (StandbyLongLogin, false) => (link.has_connection, link.login) = (false, 1_500),
                (StandbyCutOff, false) => link.latency = 10 * WINDOW,
                (StandbyDenied, false) => link.is_read_only = true,
                (OneLockStandbyHangs, false) | (OneLockLeaderHangs, true) | (PoolHangs, _) => {
                    link.hangs = 1;
                }
                (OneLockStandbyHangsTwice, false) => link.hangs = 2,
                (Overloaded, _) => (link.latency, link.login) = (2_200, 6_600),
                (Outage, _) => link.down_until = now + 10_000,
                _ => {}
            }
        }
    }

    async fn measure(self) -> Score {
        let mut service = Service::new();
        let database = Database::new(service.observer.clone());
        for index in 0..self.replicas {
            self.start(&mut service, &database, index);
            service.run(30).await;
        }
        service.run(4_200).await;
        self.replay_history(&mut service, &database).await;
        let leader = service.leader();
        let standbys: Vec<_> = (0..self.replicas).filter(|it| *it != leader).collect();
        self.disturb(&database, leader, service.observer.now());
        if matches!(self.trouble, StandbyDead | StandbyDeadLongPromise) {
            service.kill(standbys[self.replicas - 2]);
            service
                .run(if self.trouble == StandbyDead { 0 } else { 500 })
                .await;
        }
        let mut expected = Expected::JobLeaves(leader);
        match self.cause {
            Unfit => service.tell(leader, Command::SetFit(false)),
            FailingJob => service.observer.state().job_fails_on = Some(leader),
            Priority => service.tell(standbys[0], Command::SetPriority(1)),
            Stop => service.tell(leader, Command::Stop),
            Kill => service.kill(leader),
            Nothing => expected = Expected::Nothing,
            UnfitFollower => {
                service.tell(standbys[0], Command::SetFit(false));
                expected = Expected::ShareLeaves(standbys[0]);
            }
        }
        service.score(expected).await
    }

    /// All combinations would take ten times as long, and most of them give the same result as another one.
    fn is_in_grid(self) -> bool {
        let (trouble, size) = (self.trouble, (self.load, self.replicas));
        match (self.history, self.cause) {
            // Shares do not allow such a long promise.
            _ if trouble == StandbyDeadLongPromise && matches!(self.load, Shares | Both) => false,
            _ if trouble == OneLockStandbyHangsTwice && self.cause != Kill => false,
            (Fresh, UnfitFollower) => {
                matches!(
                    trouble,
                    Quick | Distant | StandbyCutOff | RateLimited | Outage
                ) && size == (Shares, 3)
            }
            (_, UnfitFollower) => false,
            (Fresh, Nothing) => {
                matches!(
                    trouble,
                    RateLimited | OneLockLeaderHangs | Overloaded | Outage
                ) && size == (Both, 2)
            }
            (Fresh, FailingJob | Priority | Kill) => matches!(size, (Plain, 2) | (Shares, 3)),
            (Fresh, _) => matches!(size, (Plain | Both, 2) | (Shares | Writes, 3)),
            (_, Unfit) => matches!(
                (trouble, size),
                (Quick | StandbyLogin, (Plain | Writes, 2)) | (RateLimited, (Shares, 2))
            ),
            _ => (trouble, size) == (Quick, (Writes, 2)),
        }
    }
}

pub(super) fn rows() -> Vec<Row> {
    let troubles = [
        Quick,
        Distant,
        StandbySlow,
        StandbyLogin,
        StandbyLongLogin,
        StandbyDenied,
        StandbyCutOff,
        StandbyDead,
        StandbyDeadLongPromise,
        RateLimited,
        OneLockStandbyHangs,
        OneLockStandbyHangsTwice,
        OneLockLeaderHangs,
        PoolHangs,
        Overloaded,
        Outage,
    ];
    let sizes = [Plain, Shares, Writes, Both].map(|it| [(it, 2), (it, 3)]);
    let mut rows = Vec::new();
    for cause in [
        Unfit,
        FailingJob,
        Priority,
        Stop,
        Kill,
        Nothing,
        UnfitFollower,
    ] {
        for trouble in troubles {
            for history in [Fresh, AfterOutage, AfterFailedHandover] {
                for (load, replicas) in sizes.concat() {
                    let situation = Situation {
                        cause,
                        trouble,
                        history,
                        load,
                        replicas,
                    };
                    if situation.is_in_grid() {
                        let name = format!("{cause:?}/{trouble:?}/{history:?}/{load:?}/{replicas}");
                        rows.push((name, situation.measure().boxed_local()));
                    }
                }
            }
        }
    }
    rows
}

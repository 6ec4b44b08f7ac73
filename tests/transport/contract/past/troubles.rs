//! Plays the episodes of a past. After each one, all nodes are running and nothing is wrong.

use std::time::Duration;

use futures::future::join_all;
use streamraft::Command;
use support::store::Fault;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::plan::{Episode, Trouble};
use super::world::World;
use super::{MINUTE, SECOND};

impl World {
    pub(super) async fn play(&self, episode: &Episode) {
        sleep(episode.gap).await;
        self.ledger.note(format_args!("== {episode:?}"));
        let end = Instant::now() + episode.length;
        join_all(episode.troubles.iter().map(|it| self.suffer(it, end))).await;
    }

    async fn suffer(&self, trouble: &Trouble, end: Instant) {
        let (fault, without_register) = trouble.register_fault();
        self.set_register(without_register, fault);
        match trouble {
            Trouble::FailingJobs(nodes) => self.fail_jobs(nodes, end).await,
            Trouble::FailingChecks(nodes) => self.fail_checks(nodes, end).await,
            Trouble::FailingJobsAndChecks(nodes) => {
                futures::join!(self.fail_jobs(nodes, end), self.fail_checks(nodes, end));
            }
            Trouble::FlappingChecks(nodes, period) => {
                while Instant::now() < end {
                    self.fail_checks(nodes, Instant::now() + *period).await;
                    sleep(*period).await;
                }
            }
            Trouble::HarmlessErrors => {
                let _ = timeout_at(end, self.cause_harmless_errors()).await;
                self.ledger.entries().errors.clear();
            }
            Trouble::CrashLoop(node, patience) => self.crash_loop(*node, *patience, end).await,
            Trouble::Partition(nodes) | Trouble::NetworkOutage(nodes) => {
                self.isolate(nodes);
                sleep_until(end).await;
                self.isolate(&[]);
            }
            Trouble::FailedTransfers => {
                while Instant::now() < end {
                    self.fail_transfer().await;
                    sleep_until(end.min(Instant::now() + MINUTE)).await;
                }
            }
            Trouble::Restarts(pause) => {
                let nodes = self.nodes().into_iter().cycle();
                for node in nodes.take_while(|_| Instant::now() < end) {
                    self.stop(node).await;
                    sleep(3 * SECOND).await;
                    self.start(node);
                    sleep_until(end.min(Instant::now() + *pause)).await;
                }
            }
            Trouble::SlowHost => {
                let node = self.leader().unwrap_or(0);
                self.degrade(node, || Instant::now() >= end).await;
            }
            Trouble::RegisterRefuses(_) | Trouble::RegisterHangs(_) => sleep_until(end).await,
        }
        self.set_register(without_register, Fault::None);
    }

    async fn fail_jobs(&self, nodes: &[usize], end: Instant) {
        self.set_broken(nodes);
        sleep_until(end).await;
        self.set_broken(&[]);
    }

    async fn fail_checks(&self, nodes: &[usize], end: Instant) {
        self.set_unfit(nodes);
        sleep_until(end).await;
        self.set_unfit(&[]);
    }

    /// Never returns. The errors of one job are more than a minute apart, so they do not add up.
    pub(super) async fn cause_harmless_errors(&self) {
        let jobs = self.jobs();
        for job in jobs.iter().cycle() {
            self.ledger.entries().errors.insert(*job);
            sleep(90 * SECOND / jobs.len() as u32).await;
        }
    }

    /// Stalls a node again and again. The first stall extends its lease without expiring it, and each later one is a little longer.
    pub(super) async fn degrade(&self, node: usize, is_over: impl Fn() -> bool) {
        let mut stall = SECOND / 3;
        while !is_over() {
            self.stall(node, stall).await;
            sleep(2 * SECOND).await;
            stall = (stall * 13 / 10).min(5 * SECOND);
        }
    }

    async fn crash_loop(&self, node: usize, patience: Duration, end: Instant) {
        while Instant::now() < end {
            let limit = patience.min(end - Instant::now());
            self.until(limit, || self.leader() == Some(node)).await;
            sleep(10 * SECOND).await;
            self.crash(node);
            sleep(5 * SECOND).await;
            self.start(node);
        }
    }

    pub(super) async fn fail_transfer(&self) {
        let Some(leader) = self.leader() else { return };
        let mut successors = self.successors(leader);
        if self.plan.layout.has_voters() {
            successors.truncate(1);
            self.send(leader, Command::Transfer(successors[0] as u64));
        } else {
            // With a register, the leader chooses its successor.
            self.send(leader, Command::Resign);
        }
        self.isolate(&successors);
        self.set_register(&successors, Fault::Hangs);
        sleep(3 * SECOND).await;
        self.set_register(&successors, Fault::None);
        self.isolate(&[]);
    }
}

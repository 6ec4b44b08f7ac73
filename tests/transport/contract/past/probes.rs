//! What must follow each probe, and the bounds that the guide states for it.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{Either, select};
use futures::prelude::*;
use streamraft::Command;
use support::store::Fault;
use tokio::time::{Instant, sleep};

use super::ledger::Job;
use super::machines::WITNESS;
use super::plan::{Layout, Probe};
use super::world::World;
use super::{HOUR, MINUTE, SECOND};

/// Failing work and an unfit leader move within this time, plus three attempts.
const MOVE: Duration = Duration::from_secs(150);

/// The longest wait before a handover to a node whose earlier leaderships have failed.
const MAX_BACKOFF: Duration = Duration::from_secs(1_024);

/// The stalls of a degrading host add up to a handover within this time.
const DEGRADATION: Duration = Duration::from_secs(25);

/// How long after its last stall a node that has handed over claims its priority again.
const HOST_RECOVERY: Duration = Duration::from_secs(180);

/// "A few round trips", of the network and the register.
const ROUND_TRIPS: Duration = Duration::from_millis(150);

/// The error says which bound was exceeded.
pub(super) type Verdict<T = ()> = Result<T, String>;

impl World {
    /// Waits for the calm period, and then probes.
    pub(super) async fn probe(&self) -> Verdict {
        let (plan, calm_since) = (&self.plan, Instant::now());
        self.ledger.note("== calm");
        sleep(plan.calm).await;
        let leader = self.working_leader().await?;
        // The bounds of the probes leave no time for a successor's failed attempt.
        self.ledger.entries().cuts_idle_connections = false;
        self.ledger.note(format_args!("== {:?}", plan.probe));
        match plan.probe {
            Probe::FailingJob if plan.layout == Layout::Groups => self.failing_group(leader).await,
            Probe::FailingJob => {
                let limit = 3 * plan.attempt + MOVE + self.backoff(leader, calm_since);
                self.set_broken(&[leader]);
                self.moves(&self.jobs(), leader, limit).await
            }
            Probe::UnfitLeader if !plan.outage.is_zero() => self.unfit_in_outage(calm_since).await,
            Probe::UnfitLeader => {
                let limit = MOVE + self.backoff(leader, calm_since);
                self.set_unfit(&[leader]);
                self.moves(&self.jobs(), leader, limit).await
            }
            Probe::Crash => self.crash_leader(leader).await,
            Probe::Stop => self.stop_leader(leader).await,
            Probe::Removal => self.remove_leader(leader).await,
            Probe::PreferredReturns => self.preferred_returns().await.map(drop),
            Probe::PreferredRestarts => self.preferred_restarts().await,
            Probe::FailingShare => {
                let job = Job::Share((plan.seed % plan.shares() as u64) as u32);
                let owner = self.ledger.entries().workers[&job];
                self.ledger.entries().broken.insert((owner, job));
                self.moves(&[job], owner, 3 * plan.attempt + MOVE).await
            }
            Probe::SharesEvenOut => self.shares_even_out().await,
            Probe::ErrorInOutage => self.error_in_outage().await,
            Probe::FaultsAreLogged => self.faults_are_logged().await,
            Probe::DeletionIsLogged => self.deletion_is_logged().await,
            Probe::SlowHost => self.slow_host(leader, calm_since).await,
        }
    }

    async fn expect(&self, what: &str, limit: Duration, is_met: impl Fn() -> bool) -> Verdict {
        let since = Instant::now();
        if self.until(limit, &is_met).await {
            let took = since.elapsed();
            (self.ledger).note(format_args!("== {what} after {took:?} of {limit:?}"));
            return Ok(());
        }
        self.ledger.note(format_args!("== too late: {what}"));
        let took = match self.until(limit.max(10 * SECOND), is_met).await {
            true => format!("it took {:.1?}", since.elapsed()),
            false => format!("not even in {:.1?}", since.elapsed()),
        };
        Err(format!("expected that {what} within {limit:.1?}: {took}"))
    }

    /// Waits until all jobs work, and returns the leader.
    pub(super) async fn working_leader(&self) -> Verdict<usize> {
        self.ledger.entries().workers.clear();
        let works = |job: &Job| {
            let holder = self.ledger.holder(*job).map(|(node, _)| node);
            holder.is_some() && self.ledger.entries().workers.get(job) == holder.as_ref()
        };
        let (jobs, limit) = (self.jobs(), self.plan.attempt + MOVE);
        let all_work = || jobs.iter().all(works);
        self.expect("all jobs work", limit, all_work).await?;
        Ok(self.leader().unwrap())
    }

    /// Expects that these jobs work on other nodes.
    async fn moves(&self, jobs: &[Job], from: usize, limit: Duration) -> Verdict {
        self.ledger.entries().workers.clear();
        let has_moved =
            |job| (self.ledger.entries().workers.get(job)).is_some_and(|it| *it != from);
        let what = format!("the work leaves node {from}");
        (self.expect(&what, limit, || jobs.iter().all(has_moved))).await
    }

    /// How much longer the leader may avoid its best successor, because of that node's crashes and failed transfers. The wait doubles
    /// with each of them, and runs while this leader sees the node healthy.
    fn backoff(&self, leader: usize, calm_since: Instant) -> Duration {
        let losses = self
            .successors(leader)
            .into_iter()
            .map(|it| self.losses(it));
        let losses = losses.min().unwrap();
        if losses == 0 || !self.plan.layout.has_voters() {
            return Duration::ZERO;
        }
        let (_, led_for) = self.ledger.holder(Job::Leader).unwrap();
        let wait = MAX_BACKOFF.min(32 * SECOND * 2_u32.pow(losses.min(10)));
        wait.saturating_sub(led_for.min(calm_since.elapsed()))
    }

    /// A group's job is retried on its node, until the owner reports that node as unfit.
    async fn failing_group(&self, leader: usize) -> Verdict {
        let since = Instant::now();
        self.set_broken(&[leader]);
        let has_moved = || self.leader().is_some_and(|it| it != leader);
        if self.until(3 * self.plan.attempt + MOVE, has_moved).await {
            return Err("a group's job has moved by itself".to_owned());
        }
        self.until(SECOND, || self.leader().is_some()).await;
        let limit = MOVE + self.backoff(leader, since);
        self.set_unfit(&[leader]);
        self.moves(&[Job::Leader], leader, limit).await
    }

    /// The leader's own retries must not keep it from handing over.
    async fn unfit_in_outage(&self, calm_since: Instant) -> Verdict {
        self.set_broken(&self.nodes());
        sleep(self.plan.outage).await;
        let has_leader = || self.leader().is_some();
        self.expect("a node leads", 5 * SECOND, has_leader).await?;
        let leader = self.leader().unwrap();
        let limit = MOVE + self.backoff(leader, calm_since);
        self.set_unfit(&[leader]);
        let has_moved = || self.leader().is_some_and(|it| it != leader);
        self.expect("another node leads", limit, has_moved).await
    }

    /// The job leaves a degrading host, and does not return while the stalls last, even if that node is preferred.
    async fn slow_host(&self, leader: usize, calm_since: Instant) -> Verdict {
        let limit = DEGRADATION + self.backoff(leader, calm_since);
        let is_over = Cell::new(false);
        let leaves = async {
            let mut verdict = self.moves(&[Job::Leader], leader, limit).await;
            if verdict.is_ok() && self.until(MINUTE, || self.leader() == Some(leader)).await {
                verdict = Err(format!("the job has returned to node {leader}"));
            }
            is_over.set(true);
            verdict
        };
        future::join(leaves, self.degrade(leader, || is_over.get()))
            .await
            .0
    }

    async fn crash_leader(&self, leader: usize) -> Verdict {
        self.crash(leader);
        let job = self.plan.promise() + ROUND_TRIPS;
        self.moves(&[Job::Leader], leader, job).await?;
        // The leader's shares have no owner for 2 s longer than its job.
        (self.moves(&self.jobs(), leader, 2 * SECOND + ROUND_TRIPS)).await
    }

    async fn stop_leader(&self, leader: usize) -> Verdict {
        // With a register, the job first continues for 250 ms, and up to 1 s more while the shares move.
        let notice = match self.plan.layout {
            Layout::Register => SECOND / 4,
            Layout::Shares => SECOND / 4 + SECOND,
            _ => Duration::ZERO,
        };
        let jobs = self.jobs();
        let moves = self.moves(&jobs, leader, notice + ROUND_TRIPS);
        future::join(self.stop(leader), moves).await.1
    }

    async fn remove_leader(&self, leader: usize) -> Verdict {
        let others = self.nodes().into_iter().filter(|node| *node != leader);
        let witness = (self.plan.layout == Layout::Witness).then_some(WITNESS);
        let voters = others.map(|node| node as u64).chain(witness).collect();
        self.send(self.successors(leader)[0], Command::SetNodes(voters));
        // The request travels with the answer to a heartbeat.
        let limit = self.plan.heartbeat_interval + SECOND;
        self.moves(&[Job::Leader], leader, limit).await
    }

    async fn preferred_returns(&self) -> Verdict<usize> {
        let preferred = self.plan.preferred.unwrap();
        let limit = self.time_to_return(preferred);
        // A node that leads while it is unfit is about to hand over, so it has not returned yet.
        let leads = || self.leader() == Some(preferred) && !self.ledger.has_just_failed(preferred);
        (self.expect("the preferred node leads and is fit", limit, leads)).await?;
        Ok(preferred)
    }

    /// Troubles of the preferred node itself may keep it away. Those that it shares with all nodes may not.
    fn time_to_return(&self, preferred: usize) -> Duration {
        let mut troubles = self.plan.past.iter().flat_map(|it| &it.troubles);
        let is_blamed = troubles.any(|it| it.singles_out(preferred, self.plan.candidates()));
        let may_wait = self.plan.layout.has_voters() && (is_blamed || self.losses(preferred) > 0);
        let recovery = HOST_RECOVERY * u32::from(self.plan.had_slow_host());
        self.plan.attempt + MOVE + recovery + MAX_BACKOFF * u32::from(may_wait)
    }

    /// After an hour as the leader, a node's past no longer counts.
    async fn preferred_restarts(&self) -> Verdict {
        let preferred = self.preferred_returns().await?;
        sleep(HOUR + MINUTE).await;
        // If the node was still unfit when the probe began, it may have handed over, and its hour has begun with its return.
        let has_led = || {
            let holder = self.ledger.holder(Job::Leader);
            holder.is_some_and(|(node, led_for)| node == preferred && led_for >= HOUR + SECOND)
        };
        let limit = self.time_to_return(preferred);
        (self.expect("the preferred node has led for an hour", limit, has_led)).await?;
        self.stop(preferred).await;
        sleep(40 * SECOND).await;
        self.start(preferred);
        // It must be up to date for an election timeout. With a register, an outranked leader leaves within about 4 s.
        let leads = || self.leader() == Some(preferred);
        (self.expect("the preferred node leads again", 5 * SECOND, leads)).await
    }

    /// A replica on probation waits up to four minutes for a share, which must run for 30 s. Rebalancing takes up to 30 s more.
    async fn shares_even_out(&self) -> Verdict {
        let part = self.plan.shares() / self.plan.nodes;
        let has_part = |node| {
            let owners = self.jobs().into_iter().skip(1);
            let owners = owners.filter_map(|job| self.ledger.holder(job));
            owners.filter(|(owner, _)| *owner == node).count() == part
        };
        let is_even = || self.nodes().into_iter().all(has_part);
        let even = self.expect("the shares are even", 5 * MINUTE, is_even);
        match select(Box::pin(even), Box::pin(self.cause_harmless_errors())).await {
            Either::Left((verdict, _)) => verdict,
            Either::Right(_) => unreachable!("the errors never end"),
        }
    }

    /// The job keeps running for at least 17 s of an outage, and is retried after 1 s, and then after 2 s.
    ///
    /// That needs two of the leader's 16 tokens. It is a known limit that old errors can have used them up, and the job then waits for
    /// the register.
    async fn error_in_outage(&self) -> Verdict {
        let used = self.ledger.token(Job::Leader) - self.register.record().unwrap().token;
        self.set_register(&self.nodes(), Fault::Fails);
        if used + 2 >= 16 {
            println!(
                "seed {}: known limit, {used} tokens are used",
                self.plan.seed
            );
            for _ in 0..2 {
                self.ledger.entries().errors.insert(Job::Leader);
                sleep(5 * SECOND).await;
            }
            self.set_register(&self.nodes(), Fault::None);
            return self.working_leader().await.map(drop);
        }
        for pause in [SECOND, 2 * SECOND] {
            sleep(3 * SECOND).await;
            self.ledger.entries().errors.insert(Job::Leader);
            self.ledger.entries().workers.clear();
            let works = || self.ledger.entries().workers.contains_key(&Job::Leader);
            // The error comes with the next round.
            let limit = SECOND + pause + ROUND_TRIPS;
            self.expect("the job is retried", limit, works).await?;
        }
        Ok(())
    }

    /// A fault that returns after an hour is logged again.
    async fn faults_are_logged(&self) -> Verdict {
        let layout = self.plan.layout;
        self.ledger.entries().errors.insert(Job::Leader);
        self.warns("the job failed", 2 * SECOND).await?;
        sleep(5 * SECOND).await;
        if layout.has_register() {
            self.set_register(&self.nodes(), Fault::Fails);
            self.warns("register: connection refused", 2 * MINUTE)
                .await?;
            self.set_register(&self.nodes(), Fault::None);
        }
        if layout.has_voters() {
            let warning = self.warns("transfer", 3 * SECOND);
            future::join(warning, self.fail_transfer()).await.0?;
            let leader = self.working_leader().await?;
            self.set_unfit(&self.successors(leader));
            sleep(2 * SECOND).await;
            self.send(leader, Command::Resign);
            self.warns("without a successor", 2 * SECOND).await?;
        }
        self.isolate(&self.nodes());
        self.set_register(&self.nodes(), Fault::Fails);
        // The lease of a leader with a register can outlast its last renewal by 27 s.
        let limit = if layout.has_voters() { 5 } else { 35 } * SECOND;
        self.warns("no leader", limit).await
    }

    async fn deletion_is_logged(&self) -> Verdict {
        self.register.with(|it| it.value = None);
        let text = match self.plan.layout {
            Layout::Witness => "witness register",
            _ => "value was deleted",
        };
        self.warns(text, 2 * MINUTE).await
    }

    /// Expects a new warning with this text.
    async fn warns(&self, text: &str, limit: Duration) -> Verdict {
        let seen = self.ledger.entries().history.len();
        let is_match = |line: &String| line.contains("WARN") && line.contains(text);
        let has_warned = || self.ledger.entries().history[seen..].iter().any(is_match);
        (self.expect(&format!("a node warns of {text:?}"), limit, has_warned)).await
    }
}

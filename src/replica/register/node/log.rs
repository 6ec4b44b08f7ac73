//! The lines that a register node logs about its leader, its shares and its shutdown.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tracing::Span;

use super::lapses::Lapses;
use super::{Client, Election, RegisterNode, ReplicaId};
use crate::diagnostics::drop_log::{DropLog, Dropped};
use crate::diagnostics::no_leader::NoLeader;
use crate::diagnostics::rate_limit::LineBudget;
use crate::diagnostics::status_log::StatusLog;
use crate::register_election::record::Rank;
use crate::register_election::{Message, Outcome};
use crate::replica::ReplicaConfig;
use crate::replica::config::permission::Day;
use crate::replica::config::promise::{promise_for_latency, removal_budget};
use crate::replica::register::open::MAX_FOLLOWERS;
use crate::runtime::clock::now;

/// How long a replica may be without shares before a warning. A rolling update that changes their number takes some time.
const NO_SHARES_GRACE: Duration = Duration::from_secs(10);

const NO_SHARES_REPEAT: Duration = Duration::from_secs(3_600);

/// A condition is logged only if it lasts this long. Shares move one after the other, and would otherwise cause a line each.
const SETTLE_TIME: Duration = Duration::from_millis(300);

const OUTAGE_REPEAT: Duration = Duration::from_secs(60);

/// A leader that the register names, and whose heartbeats do not arrive.
struct UnheardLeader {
    rank: Rank,
    since: Instant,
    /// When this replica last read a new record. `None`: the leader was heard before, and has not written since.
    written_at: Option<Instant>,
    is_logged: bool,
}

/// A standby that fell silent, and that the record still listed when the lease expired.
struct LateRemoval {
    standby: ReplicaId,
    expired_at: Instant,
    promise: Duration,
}

/// Decides when a leader warns that no replica is fit.
#[derive(Default)]
struct UnfitWarning {
    /// This replica has been fit under a leader. Until then, the service may only be warming up.
    was_fit: bool,
    /// When the current occurrence began, and whether it was logged.
    occurrence: Option<(Instant, bool)>,
    /// A flapping health check must not use up the lines of other incidents.
    lines: LineBudget,
}

impl UnfitWarning {
    /// No replica is fit at this time. Returns whether to log that now.
    fn take_due(&mut self, time: Instant) -> bool {
        let (since, is_logged) = self.occurrence.get_or_insert((time, false));
        let is_warm = self.was_fit || *since + NO_SHARES_GRACE <= time;
        let is_due = !*is_logged && is_warm && self.lines.take(time).is_ok();
        *is_logged |= is_due;
        is_due
    }
}

#[derive(Default)]
pub(super) struct NodeLog {
    status: StatusLog,
    drops: DropLog,
    /// The span of the first poll. `Over` polls a leader once more when it is dropped, which happens outside the span that names the service.
    span: Option<Span>,
    /// How many shares this replica owns, and when to log that number.
    owned: (usize, Option<Instant>),
    /// When to warn that this replica gets no shares.
    no_shares_at: Option<Instant>,
    /// When to repeat the warning about an outage of the register.
    outage_at: Option<Instant>,
    /// Limits the first warnings of outages, because each failed renewal begins one.
    outages: LineBudget,
    unfit: UnfitWarning,
    unheard: Option<UnheardLeader>,
    /// The end of the lease at the last poll.
    lease: Option<Instant>,
    late_removal: Option<LateRemoval>,
    pub(super) lapses: Lapses,
    /// The last failover that was checked for a warning.
    failover_at: Option<Instant>,
    /// The last token whose handover was logged, because this replica had lost the register.
    yielded_token: Option<u64>,
    /// The last record whose deletion this replica has noticed. A leader reads the loss twice before it has put its record back.
    deleted: Option<Rank>,
    /// That deletion has not been logged yet.
    is_deletion_new: bool,
    /// Limits the warnings about failovers, deletions and missing standbys.
    incidents: LineBudget,
    /// For a standby in a crash loop, and a leader behind a link that comes and goes.
    peer_faults: LineBudget,
    /// When to log that a stopping replica is waiting for the register.
    pub(super) slow_stop_at: Option<Instant>,
}

impl NodeLog {
    /// `grace` replaces the usual time without a leader before the first warning.
    pub(super) fn new(grace: Option<Duration>) -> Self {
        Self {
            status: grace.map(StatusLog::with_grace).unwrap_or_default(),
            ..Self::default()
        }
    }
}

impl RegisterNode {
    /// Logs who leads, or why nobody does. Returns when the next line is due.
    pub(super) fn log_status(&mut self) -> Option<Instant> {
        let _span = self
            .log
            .span
            .get_or_insert_with(Span::current)
            .clone()
            .entered();
        self.log.drops.expire(now);
        self.warn_of_outage();
        self.warn_of_lost_register();
        self.warn_of_late_removal();
        self.warn_of_dropout();
        self.warn_of_failover();
        self.warn_of_deletion();
        self.warn_if_nobody_is_fit();
        self.explain_unheard_leader();
        let (election, client) = (&self.election, &self.client);
        let explain = || Some(explain(&self.me, election, client, &self.config));
        self.log.status.update(&self.state, &self.me.id, explain)
    }

    /// Any replica may join, so a transport that reports the wrong senders shows only in these two kinds of messages.
    pub(super) fn check_sender(&mut self, from: &ReplicaId, message: &Message<ReplicaId>) {
        let reason = match message {
            _ if *from == self.me => Dropped::OwnId,
            Message::Heartbeat { entry, .. } if entry.record.leader.as_ref() != Some(from) => {
                Dropped::OtherLeader
            }
            _ => return,
        };
        self.log.drops.add(now(), reason, from, None);
    }

    /// Call this before the election learns the outcome, because a follower then forgets the record that it knew.
    pub(super) fn check_for_deletion(&mut self, outcome: &Outcome<ReplicaId>) {
        let Outcome::Read(found) = outcome else {
            return;
        };
        // Another replica may have read the loss first, and has then written a record without a token.
        let is_blank =
            (found.as_ref()).is_none_or(|it| it.record.token == 0 && it.record.holder().is_none());
        if let Some(known) = self.election.record().filter(|it| is_blank && it.token > 0) {
            self.log.is_deletion_new |=
                self.log.deleted.replace(known.rank()) != Some(known.rank());
        }
    }

    fn warn_of_deletion(&mut self) {
        if std::mem::take(&mut self.log.is_deletion_new) && self.log.incidents.take(now()).is_ok() {
            tracing::warn!(
                "the register's value was deleted or emptied while this replica was running: the replicas recreate it, but find out \
                 what removed it, because that can stop the job or produce two leaders"
            );
        }
    }

    /// Call it when the owner tells this replica to resign.
    pub(super) fn warn_of_missing_successor(&mut self) {
        if self.election.lacks_successor(now()) && self.log.incidents.take(now()).is_ok() {
            tracing::warn!(
                node = %self.me,
                "this replica has resigned without a successor, and may lead again: no other replica is known to be able to take over"
            );
        }
    }

    /// A leader that has crashed logs nothing, so its successor is the only witness.
    fn warn_of_failover(&mut self) {
        let (election, log) = (&self.election, &mut self.log);
        let Some((at, leader)) = election.failed_leader() else {
            return;
        };
        if log.failover_at.replace(at) != Some(at) && log.incidents.take(now()).is_ok() {
            let cause = match election.has_exited(leader) {
                true => "exited without a handover: check its log for a crash",
                false => {
                    "stopped answering without a handover: check whether it has crashed, stalled or lost its network"
                }
            };
            let only = match election.leads() {
                true => "",
                false => "; this replica is stopping, so it leaves the job to the next one",
            };
            tracing::warn!("this replica has taken over from {leader}, which {cause}{only}");
            self.explain_failover(at, leader.clone());
        }
    }

    fn warn_if_nobody_is_fit(&mut self) {
        let warning = &mut self.log.unfit;
        warning.was_fit |= self.election.is_fit() && self.state.leader.is_some();
        match self.election.lacks_fit_replica() {
            Some(true) if warning.take_due(now()) => tracing::warn!(
                "all shares stop, because no replica is fit, and state that cannot be saved now is lost: the health check probably \
                 tests something that all replicas use, such as a database. Call `set_fit(false)` only for what can fail on one \
                 replica alone"
            ),
            Some(false) => warning.occurrence = None,
            _ => {}
        }
    }

    fn warn_of_outage(&mut self) {
        // Without a standby's answers, the lease ends long before the outage's deadline. `warn_of_late_removal` reports that.
        let has_all_standbys = || self.election.missing_standby().is_none();
        let Some(deadline) = self.election.outage_deadline() else {
            if self.log.outage_at.take().is_some()
                && self.state.lease.is_none()
                && has_all_standbys()
                && !(self.election.has_released() && self.log.lease > Some(now()))
            {
                tracing::warn!(
                    "the job has stopped on this replica, because the lease expired during an outage of the register"
                );
            }
            return;
        };
        let time = now();
        let first_at = || match self.log.outages.take(time) {
            Ok(()) => time,
            Err(_) => time + OUTAGE_REPEAT,
        };
        if *self.log.outage_at.get_or_insert_with(first_at) <= time && has_all_standbys() {
            let seconds = (deadline - time).as_secs();
            tracing::warn!(
                "the register is unavailable: the job stops in {seconds}s unless the register recovers or a standby \
                 can reach it by then"
            );
            self.log.outage_at = Some(time + OUTAGE_REPEAT);
        }
    }

    fn warn_of_lost_register(&mut self) {
        let token = self.election.token();
        if self.election.yields_to_writer()
            && self.log.yielded_token.replace(token) != Some(token)
            && self.log.incidents.take(now()).is_ok()
        {
            tracing::warn!(
                "this replica is handing over, because it cannot write to the register and a standby can: check its network and its credentials"
            );
        }
    }

    /// Explains a lease that expired because the register did not remove a crashed standby in time. The line is logged when that write has
    /// failed or succeeded, because the remedy depends on its outcome and its duration.
    fn warn_of_late_removal(&mut self) {
        let (election, time) = (&self.election, now());
        let lease = std::mem::replace(&mut self.log.lease, self.state.lease);
        let Some(record) = election.record().filter(|_| election.leads()) else {
            self.log.late_removal = None;
            return;
        };
        if let Some(expired_at) = lease.filter(|end| *end <= time && self.state.lease.is_none()) {
            self.log.late_removal = election.missing_standby().map(|standby| LateRemoval {
                standby: standby.clone(),
                expired_at,
                promise: election.promise(),
            });
            if self.log.late_removal.is_some() {
                self.log
                    .lapses
                    .on_expiry(expired_at, election.promise(), &self.settings);
            }
        }
        if self.client.is_failing() {
            let removal = self.log.late_removal.take();
            if let Some(removal) = removal.filter(|_| self.state.lease.is_none())
                && self.log.incidents.take(time).is_ok()
            {
                tracing::warn!(
                    "the job has stopped on this replica, because the standby {} stopped answering during an outage of the register: \
                     the job resumes when the register is back, or the same process of that standby answers again",
                    removal.standby
                );
            }
            return;
        }
        // The standby may be one that only the pending write names.
        let is_listed =
            |id: &ReplicaId| record.members.contains(id) || election.missing_standby() == Some(id);
        let is_over = |it: &mut LateRemoval| self.state.lease.is_some() || !is_listed(&it.standby);
        let removal = self.log.late_removal.take_if(is_over);
        let Some(removal) = removal.filter(|it| !is_listed(&it.standby)) else {
            return;
        };
        self.log.lapses.dismiss();
        if self.log.peer_faults.take(time).is_err() {
            return;
        }
        let took = removal_budget(removal.promise) + (time - removal.expired_at);
        let remedy = match promise_for_latency(took, self.settings.longest_promise()) {
            Some(promise) => format!("set {}={promise:?}", self.config.name("promise")),
            None => "use a faster register".to_owned(),
        };
        tracing::warn!(
            "the job was interrupted, because the standby {} stopped answering and the register took {}ms to remove it, which is \
             too long for a promise of {:?}: {remedy}",
            removal.standby,
            took.as_millis(),
            removal.promise
        );
    }

    /// A leader that keeps writing is only unreachable, which is permanent on some platforms. That gets one warning, and is not "no leader".
    fn explain_unheard_leader(&mut self) {
        let (election, time) = (&self.election, now());
        let is_unheard = self.state.leader.is_none()
            && !election.hears_leader()
            && !election.leads()
            && !election.has_diverged();
        let record = election.followed_record().filter(|_| is_unheard);
        let Some((record, leader)) = record.and_then(|it| Some((it, it.leader.as_ref()?))) else {
            self.log.unheard = None;
            return;
        };
        let unheard = self.log.unheard.get_or_insert_with(|| UnheardLeader {
            rank: record.rank(),
            since: time,
            written_at: (!election.has_heard_leader()).then_some(time),
            is_logged: false,
        });
        // A new leader has had no chance to be heard yet, however long the last one was silent.
        if unheard.rank.0 != record.token {
            unheard.since = time;
        }
        if std::mem::replace(&mut unheard.rank, record.rank()) != record.rank() {
            unheard.written_at = Some(time);
        }
        let Some(written_at) = unheard.written_at else {
            return;
        };
        // A running leader writes within a third of this time, and this replica reads within another sixth.
        self.log
            .status
            .postpone_warning(written_at + record.lifetime.min(self.settings.lifetime) * 2 / 3);
        if time >= unheard.since + self.log.status.grace()
            && !unheard.is_logged
            && self.log.peer_faults.take(time).is_ok()
        {
            unheard.is_logged = true;
            let lifetime = record.lifetime;
            let hint = if is_loopback(&leader.address) {
                "if the leader runs on another machine, it needs the setting `address`"
            } else {
                "open the leader's port, or shorten the setting `lifetime`"
            };
            tracing::warn!(
                "the leader {leader:?} is unreachable, so this replica gets no shares and cannot take over until it \
                 has seen no write to the register for {lifetime:?}: {hint}"
            );
        }
    }

    /// Logs once that this stopping replica only waits for the register, if that takes long.
    pub(super) fn log_slow_stop(&mut self) {
        let Some(until) = self.election.leaves_by() else {
            self.log.slow_stop_at = None;
            return;
        };
        let time = now();
        if *self.log.slow_stop_at.get_or_insert(time + SETTLE_TIME) <= time {
            let seconds = (until - time).as_secs_f32().ceil();
            tracing::info!(
                "stopping: waiting for the register to record that this replica is leaving, at most {seconds}s"
            );
            // The node has ended by then, so the line is not repeated.
            self.log.slow_stop_at = Some(until + SETTLE_TIME);
        }
    }

    /// Logs how many shares this replica owns, once that number is stable.
    pub(super) fn log_share_count(&mut self) {
        let (time, owned) = (now(), self.election.shares().count());
        let (counted, at) = self.log.owned;
        if owned != counted {
            self.log.owned = (owned, Some(time + SETTLE_TIME));
        } else if at.is_some_and(|at| at <= time) {
            self.log.owned.1 = None;
            tracing::info!(
                "this replica owns {owned} of {} shares",
                self.settings.shares
            );
        }
    }

    /// Warns if this replica has been without shares for long, and says why.
    pub(super) fn warn_if_no_shares(&mut self) {
        let time = now();
        let Some(reason) = self.election.explain_no_shares() else {
            self.log.no_shares_at = None;
            return;
        };
        let at = *self.log.no_shares_at.get_or_insert(time + NO_SHARES_GRACE);
        if at <= time {
            tracing::warn!("{reason}");
            self.log.no_shares_at = Some(time + NO_SHARES_REPEAT);
        }
    }
}

fn is_loopback(address: &str) -> bool {
    address
        .parse::<SocketAddr>()
        .is_ok_and(|it| it.ip().is_loopback())
}

/// Why there is no leader, as far as this replica knows.
fn explain(
    me: &ReplicaId,
    election: &Election<ReplicaId>,
    client: &Client,
    config: &ReplicaConfig,
) -> NoLeader {
    if let Some(problem) = client.problem() {
        return NoLeader::RegisterFails(problem);
    }
    let Some(record) = election.followed_record() else {
        return NoLeader::RegisterIsSilent;
    };
    let lifetime = election.time_to_expire(record);
    if let Some(holder) = record.holder() {
        return NoLeader::ForeignHolder(holder.to_owned(), lifetime);
    }
    match &record.leader {
        Some(leader) if election.has_diverged() => {
            NoLeader::RegisterIsACopy(leader.to_string(), lifetime)
        }
        Some(leader) if leader == me && election.has_released() => NoLeader::WaitingForOthers,
        Some(leader) if leader == me => NoLeader::StandbysAreSilent,
        Some(leader) if election.hears_leader() => NoLeader::LeaderDoesNotWrite(leader.to_string()),
        Some(ReplicaId { id, address }) => NoLeader::LeaderIsSilent {
            id: id.to_string(),
            address: address.to_string(),
            lifetime,
            is_loopback: is_loopback(address),
            max_followers: MAX_FOLLOWERS,
        },
        None if record.is_free => NoLeader::WaitingForOthers,
        None => NoLeader::RegisterWasEmpty(lifetime, config.permission_line(Day::today())),
    }
}

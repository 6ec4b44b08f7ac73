//! The lines that a replica with a register logs while it waits.

use std::net::SocketAddr;
use std::time::Duration;

use super::{MAX_FOLLOWERS, RegisterNode, ReplicaId};
use crate::clock::now;
use crate::no_leader::NoLeader;

/// How long a replica waits for shares before it logs that. An update that changes their number takes some time.
const PATIENCE: Duration = Duration::from_secs(10);

/// Shares that move one after the other are one change.
const REST: Duration = Duration::from_millis(300);

impl RegisterNode {
    /// Why there is no leader, as far as this replica knows.
    pub(crate) fn explain(&self) -> NoLeader {
        if let Some(problem) = self.client.problem() {
            return NoLeader::RegisterFails(problem);
        }
        let Some(record) = self.election.followed_record() else {
            return NoLeader::RegisterIsSilent;
        };
        let lifetime = record.lifetime;
        if let Some(holder) = record.holder() {
            return NoLeader::ForeignHolder(holder.to_owned(), lifetime);
        }
        match &record.leader {
            Some(leader) if *leader == self.me => NoLeader::MembersAreSilent,
            Some(leader) if self.election.hears_leader() => {
                NoLeader::LeaderDoesNotWrite(leader.to_string())
            }
            Some(ReplicaId { id, address }) => NoLeader::LeaderIsSilent {
                id: id.to_string(),
                address: address.to_string(),
                lifetime,
                is_loopback: address
                    .parse::<SocketAddr>()
                    .is_ok_and(|it| it.ip().is_loopback()),
                most_followers: MAX_FOLLOWERS,
            },
            None if record.is_free => NoLeader::WaitingForOthers,
            None => NoLeader::RegisterWasEmpty(lifetime),
        }
    }

    /// Logs once that this stopping replica only waits for the register, if that takes long.
    pub(super) fn tell_stop(&mut self) {
        let Some(until) = self.election.leaves_by() else {
            self.stops_at = None;
            return;
        };
        let time = now();
        if *self.stops_at.get_or_insert(time + REST) <= time {
            let seconds = (until - time).as_secs_f32().ceil();
            tracing::info!(
                "stopping: waiting for the register to show that this replica leaves, at most {seconds}s"
            );
            // It has ended by then.
            self.stops_at = Some(until + REST);
        }
    }

    /// Says how many shares this replica owns, when they have come to rest.
    pub(super) fn tell(&mut self) {
        let (time, owned) = (now(), self.election.shares().count());
        let (told, at) = self.owned;
        if owned != told {
            self.owned = (owned, Some(time + REST));
        } else if at.is_some_and(|at| at <= time) {
            self.owned.1 = None;
            tracing::info!(
                "this replica owns {owned} of {} shares",
                self.settings.shares
            );
        }
    }

    /// Says once why this replica gets no shares, if that lasts.
    pub(super) fn complain(&mut self) {
        let time = now();
        let Some(reason) = self.election.explain_no_shares() else {
            self.complains_at = None;
            return;
        };
        let at = *self.complains_at.get_or_insert(time + PATIENCE);
        if at <= time {
            tracing::warn!("{reason}");
            self.complains_at = Some(time + PATIENCE * 360);
        }
    }
}

//! The lines that a replica with a register logs while it waits.

use std::net::SocketAddr;
use std::time::Duration;

use super::{MOST_FOLLOWERS, Registered, Seat};
use crate::clock::now;

/// How long a replica waits for shares before it logs that. An update that changes their number takes some time.
const PATIENCE: Duration = Duration::from_secs(10);

/// Shares that move one after the other are one change.
const REST: Duration = Duration::from_millis(300);

impl Registered {
    /// Why there is no leader, as far as this replica knows.
    pub(crate) fn explain(&self) -> String {
        if let Some(problem) = self.client.problem() {
            return format!("the register: {problem}");
        }
        let Some((record, _)) = self.election.followed() else {
            return "the register has not answered yet".to_owned();
        };
        let lifetime = record.lifetime;
        if let Some(holder) = record.holder() {
            return format!(
                "{holder} holds the Lease, which is normal during a move from another library: waiting until it releases it or is silent for {lifetime:?}; if it belongs to another service, choose another name for the Lease"
            );
        }
        match &record.leader {
            Some(leader) if *leader == self.me => {
                "this replica waits for answers of those that may take over from it".to_owned()
            }
            Some(leader) if self.election.hears_leader() => {
                format!("{leader} runs, but does not write to the register: its log says why")
            }
            Some(Seat { id, address }) => {
                let cause = match address.parse::<SocketAddr>() {
                    Ok(address) if address.ip().is_loopback() => {
                        "runs on another machine, it needs the setting `address`".to_owned()
                    }
                    _ => format!(
                        "runs, this replica cannot reach that address, or {MOST_FOLLOWERS} others follow it already"
                    ),
                };
                format!(
                    "{id} at {address} is silent, and may lead for {lifetime:?} after its last write; if it {cause}"
                )
            }
            None if record.is_free => "waiting for one of the others to lead".to_owned(),
            None => format!(
                "the register was empty, so somebody may still lead: waiting for {lifetime:?} in all, which is normal at the first start"
            ),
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

//! The state of one replica, and how it takes messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::adaptive_lease::Pace;
use super::claims::Trust;
use super::operations::Swap;
use super::record::{Rank, Record, VersionedRecord};
use super::secrets::Words;
use super::settings::Settings;
use super::shares::{ShareSet, ShareState};
use super::standbys::{Beat, Peer};
use super::watermarks::Marks;
use super::{Action, Input, Kind, Message, Output, Standing};
use crate::election::timestamp::{MILLISECOND, Nanos, Timestamp, nanos};
use crate::id::Id;

/// An election among replicas that share a [`Register`](crate::Register), without a clock, I/O or randomness.
///
/// After each call that takes the time, take all outputs, and call [`handle_timeout`](Self::handle_timeout) at
/// [`poll_timeout`](Self::poll_timeout). Read the clock after you have received an input, never before.
#[derive(Clone, Debug)]
pub struct Election<I> {
    pub(super) me: I,
    pub(super) settings: Settings,
    /// Where this process runs, for the records in which it leads.
    pub(super) place: Option<String>,
    pub(super) origin: Instant,
    pub(super) words: Words,
    pub(super) marks: Marks,
    pub(super) pace: Pace<I>,
    /// The last known value of the register, and when this replica learned it.
    pub(super) known: Option<(Arc<VersionedRecord<I>>, Timestamp)>,
    /// The register holds something else by now.
    pub(super) is_outdated: bool,
    /// The rank of the newest record that this replica has ever seen.
    pub(super) newest: Rank,
    /// A write that may still take effect.
    pub(super) swap: Option<Swap<I>>,
    /// When the running operation began, and the newest rank at that time.
    pub(super) running: Option<(Timestamp, Rank)>,
    /// Counts the operations on the register.
    pub(super) operations: u64,
    /// When the running operation counts as failed.
    pub(super) busy_until: Option<Timestamp>,
    /// Operations have failed in a row: when the first and the last of them began.
    pub(super) failed: Option<(Timestamp, Timestamp)>,
    /// How long an operation may take.
    pub(super) patience: Nanos,
    pub(super) is_fit: bool,
    is_job_fit: bool,
    priority: u64,
    /// This replica stops, and ends then in any case, even if the register is away.
    pub(super) stop_until: Option<Timestamp>,
    /// A leader that stops works on until then.
    pub(super) leaves_at: Option<Timestamp>,
    has_stopped: bool,
    /// Processes that have certainly ended.
    pub(super) ended: Vec<I>,

    // As a follower.
    pub(super) trust: Trust<I>,
    /// The end of this replica's promise to the leader.
    pub(super) free_at: Option<Timestamp>,
    /// The end of its promises to senders that the register had not confirmed. They count once it confirms one.
    pub(super) promised_until: Option<Timestamp>,
    /// The newest heartbeat: its token and its round. An older one was delivered late or again, and proves nothing.
    pub(super) heard: (u64, u64),
    /// The token of the last heartbeat that got no answer, because this replica knows a greater one.
    pub(super) refused: Option<u64>,
    /// When the leader counts as silent. `None`: it does.
    pub(super) silent_at: Option<Timestamp>,
    pub(super) hello_at: Option<Timestamp>,
    pub(super) look_at: Option<Timestamp>,
    /// When the register last answered a read.
    pub(super) read_at: Option<Timestamp>,
    /// This leader has given up its lease under this token. After a deletion, another one can have the same token.
    pub(super) released: Option<(u64, I)>,

    // As the leader.
    pub(super) peers: BTreeMap<I, Peer>,
    /// The last heartbeats, the newest first.
    pub(super) beats: Vec<Beat>,
    pub(super) beat_at: Timestamp,
    /// When the last confirmed write began.
    pub(super) anchor: Option<Timestamp>,
    pub(super) lease: Option<Timestamp>,
    /// How many leases this leader has had and lost under the token of its record.
    pub(super) lapses: u64,
    /// The leader hands over. Its work may finish until then. Once its lease has ended, it gets no other one.
    pub(super) exit_at: Option<Timestamp>,
    /// Nobody took over when this leader left. It does not try again before.
    pub(super) stays_until: Option<Timestamp>,
    pub(super) has_told_of_distance: bool,

    /// The replica's part of the work, if the work is divided.
    pub(super) part: Option<ShareState<I>>,
    /// The others may still wait for a share of this replica.
    pub(super) is_sharing: bool,
    /// Counts the calls that can change anything.
    pub(super) calls: u64,

    /// The time of the last call. `None`: there was none.
    pub(super) called_at: Option<Timestamp>,
    /// At most one message of each kind for each receiver.
    pub(super) messages: BTreeMap<(I, Kind), Message<I>>,
    pub(super) operation: Option<(u64, Action<I>)>,
}

impl<I: Id> Election<I> {
    /// A replica that has just started. `me` must be new: no process ever uses the id of an earlier one.
    #[must_use]
    pub fn new(me: I, settings: Settings, now: Instant) -> Self {
        let (start, settings) = (Timestamp::new(now, now), settings.bounded());
        Self {
            me,
            settings,
            place: None,
            origin: now,
            words: Words::default(),
            marks: Marks::default(),
            pace: Pace::new(start),
            known: None,
            is_outdated: false,
            newest: (0, 0),
            swap: None,
            running: None,
            operations: 0,
            busy_until: None,
            failed: None,
            patience: settings.promise() * 2,
            is_fit: true,
            is_job_fit: true,
            priority: 0,
            stop_until: None,
            leaves_at: None,
            has_stopped: false,
            ended: Vec::new(),
            trust: Trust::new(start),
            free_at: None,
            promised_until: None,
            heard: (0, 0),
            refused: None,
            silent_at: None,
            hello_at: None,
            look_at: None,
            read_at: None,
            released: None,
            peers: BTreeMap::new(),
            beats: Vec::new(),
            beat_at: start,
            anchor: None,
            lease: None,
            lapses: 0,
            exit_at: None,
            stays_until: None,
            has_told_of_distance: false,
            part: (settings.shares > 0).then(|| ShareState::new(settings.shares, start)),
            is_sharing: false,
            calls: 0,
            called_at: None,
            messages: BTreeMap::new(),
            operation: None,
        }
    }

    /// Handles an input that has arrived by `now`.
    pub fn handle(&mut self, now: Instant, input: Input<I>) {
        let now = self.check_lease(now);
        match input {
            Input::Message(from, message) => self.receive(now, from, message),
            Input::Done(number, outcome) if number == self.operations => self.finish(now, outcome),
            Input::SetFit(is_fit) => self.is_fit = is_fit,
            Input::SetJobFit(is_fit) => self.is_job_fit = is_fit,
            Input::SetPriority(priority) => self.priority = priority,
            Input::Resign => self.begin_exit(now),
            Input::Stop => self.stop(now),
            Input::WorkDone if self.is_draining() && self.has_settled_shares() => {
                self.end_lease(now);
            }
            Input::SetUnfitShares(shares) => {
                if let Some(part) = &mut self.part {
                    part.set_unfit(&shares);
                }
            }
            Input::SharesDone(shares) => {
                if let Some(part) = &mut self.part {
                    part.let_go(&shares);
                }
            }
            Input::FinishShares(shares) => {
                if let Some(part) = &mut self.part {
                    let shares: ShareSet = shares.into_iter().collect();
                    part.finish(now, &self.settings, |number| shares.contains(number));
                }
            }
            Input::RaiseMark(name, value) => self.raise_mark(name, value),
            Input::LeaseSeenToEnd => self.end_lease(now),
            Input::Done(..) | Input::WorkDone | Input::Guest(..) => {}
        }
        self.advance(now);
    }

    /// Sets the date at `now`, in the unit of [`Settings::date`]. Somebody may have corrected the clock since the start.
    pub fn set_date(&mut self, now: Instant, date: u64) {
        let age = self.age(Timestamp::new(now, self.origin));
        self.settings.set_date(date, age);
    }

    /// Does what is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        let now = self.check_lease(now);
        self.advance(now);
    }

    fn advance(&mut self, now: Timestamp) {
        self.called_at = Some(now);
        if self.part.as_ref().is_some_and(ShareState::needs_token) {
            self.end_lease(now);
        }
        if let Some(until) = self.stop_until {
            let has_work = self.lease.is_some() || self.is_sharing;
            // Without work, there is only the handover to wait for.
            let end = now + self.settings.promise() * 8;
            let until = if has_work { until } else { until.min(end) };
            self.stop_until = Some(until);
            self.has_stopped |= until <= now;
        }
        if self.has_stopped {
            self.end_lease(now);
        } else if self.leads() {
            self.lead(now);
        } else if !self.is_done() {
            self.follow(now);
        }
        self.divide(now);
    }

    fn stop(&mut self, now: Timestamp) {
        if self.stop_until.is_some() {
            self.end_lease(now);
        }
        let notice = self.lease.map_or(0, |_| self.settings.notice());
        let has_work = self.lease.is_some() || self.is_sharing;
        let work = u64::from(has_work) * nanos(self.settings.drain_timeout);
        let leaves_at = now + notice;
        let until = leaves_at + work + self.settings.promise() * 8;
        self.leaves_at = Some(leaves_at);
        self.stop_until = Some(self.stop_until.map_or(until, |before| before.min(until)));
    }

    /// When to call [`handle_timeout`](Self::handle_timeout). `None`: only an input can change anything.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        Some(self.next_deadline()?.instant(self.origin))
    }

    /// The next instant at which this replica may have something to do. One that changes nothing costs a call.
    ///
    /// Only instants after the last call count. So code in `advance` that makes something due at once must run before the code that
    /// checks for it.
    fn next_deadline(&self) -> Option<Timestamp> {
        let Some(last) = self.called_at else {
            return Some(Timestamp::new(self.origin, self.origin));
        };
        let all = [
            self.stop_until,
            self.busy_until,
            self.retries_at(),
            self.part.as_ref().and_then(ShareState::wake),
            // As a follower.
            self.turn().and_then(|turn| turn.at),
            self.silent_at,
            self.hello_at,
            self.looks_at(),
            self.look_at,
            self.trust.verifies_at,
            // As the leader.
            self.lease,
            Some(self.beat_at),
            Some(self.settled_at()),
            self.leaves_at,
            self.stays_until,
            self.exit_at,
            self.returns_at(),
            self.renews_at(),
        ];
        all.into_iter().flatten().filter(|at| *at > last).min()
    }

    /// The next output, if there is one.
    pub fn poll_output(&mut self) -> Option<Output<I>> {
        if let Some((number, action)) = self.operation.take() {
            return Some(Output::Operate(number, action));
        }
        let ((to, _), message) = self.messages.pop_first()?;
        Some(Output::Send(to, message))
    }

    /// The fencing token and the end of the lease, if this replica has one.
    #[must_use]
    pub fn lease(&self) -> Option<(u64, Instant)> {
        Some((self.token(), self.lease?.instant(self.origin)))
    }

    /// The last known value of the register.
    #[must_use]
    pub fn record(&self) -> Option<&Record<I>> {
        Some(&self.known.as_ref()?.0.record)
    }

    /// Whether this replica is the leader of the newest record. It may have no lease.
    #[must_use]
    pub fn leads(&self) -> bool {
        let newest = self.record().filter(|it| it.rank() >= self.newest);
        newest.is_some_and(|record| record.leader.as_ref() == Some(&self.me))
    }

    /// The leader: this replica while it has a lease, or another one that it hears.
    #[must_use]
    pub fn leader(&self) -> Option<&I> {
        let is_there = if self.leads() {
            self.lease.is_some()
        } else {
            self.silent_at.is_some()
        };
        self.followed()?.0.leader.as_ref().filter(|_| is_there)
    }

    /// The token of this leader, or the newest one that this replica knows.
    #[must_use]
    pub fn token(&self) -> u64 {
        let claimed = self.trust.claimed();
        claimed.map_or(self.newest.0 + self.lapses, |record| record.token)
    }

    /// Whether the leader's work should finish now, because another replica is about to take over.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.exit_at.is_some() && self.lease.is_some()
    }

    /// Whether a replica that was told to stop may end.
    #[must_use]
    pub fn is_done(&self) -> bool {
        let is_needed = self.is_leader_or_standby() || self.swap.is_some() || self.is_sharing;
        self.has_stopped || self.stop_until.is_some() && !is_needed
    }

    /// Whether this replica is the leader or one of its members.
    pub(crate) fn is_leader_or_standby(&self) -> bool {
        let is_member = |(record, _): (&Record<I>, _)| record.members.contains(&self.me);
        self.leads() || self.followed().is_some_and(is_member)
    }

    /// The latest time at which a stopping replica ends. Its work is done, and the register must still show that it leaves.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn leaves_by(&self) -> Option<Instant> {
        let is_waiting = self.lease.is_none() && !self.is_sharing && !self.is_done();
        let until = self.stop_until.filter(|_| is_waiting)?;
        Some(until.instant(self.origin))
    }

    /// This replica has never led, and never will.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn give_up_leading(&mut self) {
        (self.settings.can_lead, self.swap) = (false, None);
    }

    /// Whether the leader of the record has sent a heartbeat within its promise. It may have no lease.
    #[cfg(all(feature = "tcp", feature = "file"))]
    pub(crate) fn hears_leader(&self) -> bool {
        self.heard.0 == self.newest.0 && self.free_at > self.called_at
    }

    pub(super) fn is_fit(&self) -> bool {
        self.is_fit && self.is_job_fit
    }

    /// How well this replica can lead.
    pub(super) fn standing(&self, now: Timestamp) -> Standing {
        Standing {
            is_leaving: self.stop_until.is_some() || !self.settings.can_lead,
            is_fit: self.is_fit(),
            priority: self.priority,
            age: self.age(now) / 1_000_000,
        }
    }

    /// The time since this replica has started.
    pub(super) fn age(&self, now: Timestamp) -> Nanos {
        now.since(Timestamp::new(self.origin, self.origin))
    }

    pub(super) fn send(&mut self, to: I, message: Message<I>) {
        self.messages.insert((to, message.kind()), message);
    }

    /// Forgets a lease that has run out.
    fn check_lease(&mut self, now: Instant) -> Timestamp {
        self.calls += 1;
        let now = Timestamp::new(now, self.origin);
        // The owner calls a replica at each deadline, unless its process or its task was suspended.
        let late = self.next_deadline().map_or(0, |due| now.since(due));
        self.calm_down(now);
        self.on_pause(now, late);
        if self.lease.is_some_and(|end| end <= now) {
            if late >= self.settings.promise() / 2 {
                let pause = Duration::from_millis(late / MILLISECOND);
                let (node, term) = (&self.me, self.token());
                tracing::warn!(
                    ?node,
                    term,
                    "stepped down: this node stood still for {pause:?}"
                );
            }
            self.end_lease(now);
        }
        if let Some(part) = &mut self.part {
            part.expire(now);
        }
        now
    }

    /// The lease is over, and with it its token. The next lease has another one.
    pub(super) fn end_lease(&mut self, now: Timestamp) {
        if self.lease.take().is_some() {
            self.lapses += 1;
            // The next heartbeat tells a successor.
            (self.exit_at, self.beat_at) = (self.exit_at.map(|_| now), now);
        }
    }

    /// Lets the owner's work finish, if there is any, and hands over.
    pub(super) fn begin_exit(&mut self, now: Timestamp) {
        if self.leads() && self.exit_at.is_none() {
            let drain = self.lease.map_or(0, |_| nanos(self.settings.drain_timeout));
            (self.exit_at, self.beat_at) = (Some(now + drain), now);
        }
    }
}

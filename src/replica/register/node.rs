//! [`RegisterNode`]: polls an [`Election`] and its operations on the register. No rule of the protocol is here.

mod log;
mod provisional;

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_sink::Sink;

use super::client::Client;
use super::exit_proof;
use crate::clock::{Alarm, date_token, now, seed};
use crate::election::LeaseEnd;
use crate::error::Error;
use crate::id::NodeId;
use crate::leadership::{Leadership, LeadershipTracker};
use crate::membership::Membership;
use crate::message::{Command, Inbound, MsgRouter};
use crate::over::Node;
use crate::register::Register;
use crate::register_election::{Election, Input, Message, Outcome, Output, ReplicaId, Settings};
use crate::replica::shares::{ShareViews, Shares};
use crate::replica::watermark::{WatermarkHandle, Watermarks};
use crate::state::{HardState, NodeState, NodeType};

/// How many replicas can follow a leader, beside its members.
pub(crate) const MAX_FOLLOWERS: usize = 1_000;

/// A replica whose election is anchored in a register.
pub(crate) struct RegisterNode {
    election: Election<ReplicaId>,
    me: ReplicaId,
    client: Client,
    state: NodeState,
    /// The owner has not seen the state yet.
    has_news: bool,
    tracker: LeadershipTracker<NodeId>,
    settings: Settings,
    shares: Option<ShareViews>,
    watermarks: Watermarks,
    /// Up to which call of the election the views show everything, and the metrics.
    shown: u64,
    #[cfg(feature = "metrics")]
    counted: u64,
    /// The shares whose work keeps failing here.
    unfit: Vec<u32>,
    /// How many shares this replica owns, and when to say so.
    owned: (usize, Option<Instant>),
    /// When to say why this replica gets no shares.
    complains_at: Option<Instant>,
    /// When to say that this replica stops, and waits only for the register.
    stops_at: Option<Instant>,
    has_begun: bool,
    /// `Some` while the election is provisional: the inputs that its replacement needs, too.
    early_inputs: Option<Vec<Input<ReplicaId>>>,
    /// Until when other jobs may finish, before failed work is tried again with another token.
    finish_until: Option<Instant>,
    alarm: Alarm,
    has_ended: bool,
}

impl RegisterNode {
    pub(crate) fn new<R: Register>(
        service: &str,
        me: ReplicaId,
        settings: Settings,
        register: R,
        server: Option<String>,
    ) -> Self {
        let mut election = Election::new(me.clone(), settings, now());
        election.set_exit_proof(exit_proof::here().map(|here| here.mark(&me)));
        Self {
            state: shown(&election, false),
            election,
            client: Client::new(service, me.clone(), &settings, register, server),
            me,
            has_news: true,
            tracker: LeadershipTracker::new(settings.promise, None),
            settings,
            shares: None,
            watermarks: Watermarks::new(),
            shown: 0,
            #[cfg(feature = "metrics")]
            counted: 0,
            unfit: Vec::new(),
            owned: (0, None),
            complains_at: None,
            stops_at: None,
            has_begun: false,
            early_inputs: None,
            finish_until: None,
            alarm: Alarm::default(),
            has_ended: false,
        }
    }

    /// Sets the least promise, without slowing down the heartbeats.
    pub(crate) fn promising(mut self, least: Duration) -> Self {
        self.election.set_min_promise(least);
        self
    }

    pub(crate) fn promise(&self) -> Duration {
        self.election.promise()
    }

    pub(crate) fn state(&self) -> &NodeState {
        &self.state
    }

    pub(crate) fn leadership(&self) -> Leadership {
        self.tracker.view(&self.state)
    }

    /// Divides the work. `None`: it is too late, because this replica has already begun.
    pub(crate) fn share(&mut self, count: u32) -> Option<Shares> {
        if self.shares.is_none() && !self.has_begun {
            self.settings.shares = count;
            self.election.set_shares(count);
            let views = ShareViews::new(
                count,
                self.me.id.clone(),
                self.settings.hold,
                self.leadership().jobs(),
            );
            self.shares = Some(views);
        }
        let shares = self.shares.as_ref()?;
        (self.settings.shares == count).then(|| shares.shares())
    }

    /// Lets the register remember a number under this name. The error says what is wrong with the name.
    pub(crate) fn remember(&mut self, name: &str) -> Result<WatermarkHandle, String> {
        let memory = self.watermarks.add(name)?;
        self.handle(Input::RaiseMark(name.to_owned(), 0));
        Ok(memory)
    }

    /// Whether this replica owns shares.
    pub(crate) fn has_shares(&self) -> bool {
        self.election.shares().next().is_some()
    }

    /// How many shares this replica owns, and for the leader, how many nobody owns. `None`: there is nothing new, or the work is not
    /// divided.
    #[cfg(feature = "metrics")]
    pub(crate) fn count_shares(&mut self) -> Option<(usize, Option<usize>)> {
        self.shares.as_ref()?;
        let calls = self.election.revision();
        let has_news = std::mem::replace(&mut self.counted, calls) != calls;
        has_news.then(|| (self.election.shares().count(), self.election.free_shares()))
    }

    /// For the leader: how long shares had no owner that have one again, and whether that is another replica.
    #[cfg(feature = "metrics")]
    pub(crate) fn take_share_gaps(&mut self) -> Vec<(Duration, bool)> {
        self.election.take_share_gaps()
    }

    /// The leader, if this replica leads or hears it.
    pub(crate) fn leader(&self) -> Option<&ReplicaId> {
        self.election.leader()
    }

    /// The replicas that this one must dial.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &ReplicaId> {
        self.election.contacts()
    }

    pub(crate) fn secrets(&self) -> &[u128] {
        self.election.secrets()
    }

    pub(crate) fn handle(&mut self, input: Input<ReplicaId>) {
        self.remember_if_provisional(&input);
        if matches!(&input, Input::Message(_, Message::Heir(heir)) if **heir == self.me) {
            self.client.prepare();
        }
        let before = self.election.newest_rank();
        self.election.handle(now(), input);
        if let Some(entry) = self.election.versioned_record()
            && self.election.newest_rank() != before
        {
            self.client.on_heard(entry);
        }
        self.look();
        self.alarm.wake();
    }

    /// Shows what has changed.
    fn look(&mut self) {
        self.watermarks.show(&self.election);
        if let Some(views) = &mut self.shares
            && (self.shown != self.election.revision() || views.have_news())
        {
            self.shown = self.election.revision();
            let (done, spent) = views.update(self.election.shares());
            let unfit = views.unfit();
            if self.unfit != unfit {
                self.unfit.clone_from(&unfit);
                self.election.handle(now(), Input::SetUnfitShares(unfit));
            }
            if !done.is_empty() {
                self.election.handle(now(), Input::SharesDone(done));
            }
            if !spent.is_empty() {
                self.election.handle(now(), Input::FinishShares(spent));
            }
            self.tell();
            self.complain();
        }
        if self.election.is_draining() && !self.tracker.has_work() {
            self.election.handle(now(), Input::WorkDone);
        }
        let is_draining = self.election.is_draining() || self.finish_until.is_some();
        let now = shown(&self.election, is_draining);
        let mut before = std::mem::replace(&mut self.state, now);
        // A lease that goes on is no news.
        if before.lease.is_some() && self.state.lease.is_some() {
            before.lease = self.state.lease;
        }
        self.has_news |= self.state != before;
        self.tracker.update(&self.state);
        self.tell_stop();
    }

    /// When to act next.
    fn wake(&self) -> Option<Instant> {
        let at = self.election.poll_timeout();
        at.into_iter().chain(self.stops_at).min()
    }

    /// Ends a lease that must end, as its views know. The next one has another token, and begins at once.
    fn end_lease(&mut self) {
        let why = self.tracker.lease_end(&self.state);
        if why == Some(LeaseEnd::Spent) && self.tracker.has_work() {
            let time = now();
            let until = *self
                .finish_until
                .get_or_insert(time + self.settings.drain_timeout);
            if time < until {
                return;
            }
        }
        self.finish_until = None;
        if why.is_some() {
            self.election.handle(now(), Input::LeaseSeenToEnd);
        }
    }

    fn on_done(&mut self, number: u64, outcome: Outcome<ReplicaId>) {
        self.election.set_date(now(), date_token());
        let random = u128::from(seed()) << 64 | u128::from(seed());
        self.election.set_next_secret(random);
        self.election.handle(now(), Input::Done(number, outcome));
        self.check_place();
        self.look();
    }

    /// Asks the kernel whether the leader's process has ended, if it ran in the same place. Then no promise has to run out.
    pub(crate) fn check_place(&mut self) {
        if let Some((here, record)) = exit_proof::here().zip(self.election.record())
            && !record.leader.iter().any(|id| self.election.has_exited(id))
            && let Some(leader) = here.ended(&self.me, record)
        {
            self.handle(Input::Message(leader.clone(), Message::Ended));
        }
    }
}

/// What the owner sees has the form of a Raft node's state: the token is its term, and it has no voters.
fn shown(election: &Election<ReplicaId>, is_draining: bool) -> NodeState {
    let hard_state = HardState::new(election.token(), None, Membership::initial([]));
    let mut state = NodeState::new(hard_state);
    state.lease = election.lease().map(|(_, end)| end);
    state.lease_ms = u32::try_from(election.promise().as_millis()).unwrap_or(u32::MAX);
    state.leader = election.leader().map(|seat| seat.id.clone());
    state.set_draining(is_draining);
    if election.leads() {
        state.node_type = NodeType::Leader;
        state.set_followers(election.followers().map(|it| it.id.clone()).collect());
    }
    state
}

impl Node for RegisterNode {
    type Id = ReplicaId;
    type Message = Message<ReplicaId>;
    type State = NodeState;
    type Command = Command;
    type Failure = Infallible;

    fn poll_output(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<MsgRouter<ReplicaId, Message<ReplicaId>, NodeState>, Infallible>>> {
        let this = &mut *self;
        if this.has_ended {
            return Poll::Ready(None);
        }
        this.has_begun = true;
        this.alarm.register(cx);
        this.tracker.confirm(&this.state);
        this.end_lease();
        while let Some(request) = this.watermarks.poll_request(cx) {
            this.election.handle(now(), request);
        }
        this.look();
        loop {
            let done = this.client.poll(cx);
            if this.client.broken_rule().is_some() {
                this.election.give_up_leading();
            }
            if let Poll::Ready((number, outcome)) = done {
                this.on_done(number, outcome);
            }
            let time = now();
            if this.wake().is_some_and(|at| at <= time) {
                this.election.handle_timeout(time);
                this.look();
            }
            if std::mem::take(&mut this.has_news) {
                this.tracker.emit(&this.state);
                return Poll::Ready(Some(Ok(MsgRouter::ToSelf(this.state.clone()))));
            }
            match this.election.poll_output() {
                Some(Output::Send(to, message)) => {
                    return Poll::Ready(Some(Ok(MsgRouter::ToNode(to, message))));
                }
                Some(Output::Operate(number, action)) => {
                    this.client.begin(number, action, &this.election);
                    continue;
                }
                None => {}
            }
            if this.election.is_done() {
                this.has_ended = true;
                return Poll::Ready(None);
            }
            this.client.poll_idle(&this.election, cx);
            match this.wake() {
                None => return Poll::Pending,
                Some(at) => ready!(this.alarm.poll(at, cx)),
            }
        }
    }

    fn state(&self) -> Option<&NodeState> {
        Some(&self.state)
    }
}

impl Sink<Inbound<ReplicaId, Message<ReplicaId>, Command>> for RegisterNode {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(if self.has_ended {
            Err(Error::Stopped)
        } else {
            Ok(())
        })
    }

    fn start_send(
        mut self: Pin<&mut Self>,
        input: Inbound<ReplicaId, Message<ReplicaId>, Command>,
    ) -> Result<(), Error> {
        if self.has_ended {
            return Err(Error::Stopped);
        }
        let input = match input {
            Inbound::FromNode(from, message) => Input::Message(from, message),
            Inbound::FromSelf(Command::Stop) => Input::Stop,
            Inbound::FromSelf(Command::Resign) => Input::Resign,
            Inbound::FromSelf(Command::SetFit(is_fit)) => Input::SetFit(is_fit),
            Inbound::FromSelf(Command::SetPriority(priority)) => Input::SetPriority(priority),
            Inbound::FromSelf(_) => return Err(Error::NoList),
        };
        self.handle(input);
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.handle(Input::Stop);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests;

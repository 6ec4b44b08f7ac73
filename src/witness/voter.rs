//! The vote of a witness as a pure state machine. It takes a node's messages for the witness, says what to do with the register,
//! and returns the witness's answers.
//!
//! Every message is judged by an [`Election`] that is restored from the register. So no rule of the protocol is written twice.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::election::Election;
use crate::types::id::Id;
use crate::types::membership::Membership;
use crate::types::message::{Inbound, Message, MessageKind, MsgRouter};
use crate::types::state::HardState;

/// How often an otherwise idle register is read, so that the loss of its content is detected.
const LOOK: Duration = Duration::from_secs(60);

/// The content of the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound(deserialize = "I: serde::de::DeserializeOwned"))]
pub(crate) struct Content<I> {
    /// Grows by one with every write, so that no content repeats. Some registers compare contents, or digests of them.
    version: u64,
    pub(super) hard_state: HardState<I>,
    /// The leader that relies on this vote, and its term.
    pub(super) promised: Option<(I, u64)>,
}

/// An operation on the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action<I> {
    Read,
    /// Writes this if the register still holds what it held when it was last read or written.
    Swap(Content<I>),
}

/// The outcome of an action. `Unknown` after a failure, too: nobody knows whether the action was done.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Outcome<I> {
    Read(Option<Content<I>>),
    Swapped,
    /// The register holds something else.
    Conflict,
    Unknown,
}

#[derive(Debug)]
struct Running<I> {
    began: Instant,
    /// The value to write, the message that caused it, and the answer to that message. `None`: the operation reads.
    swap: Option<Swap<I>>,
}

#[derive(Debug)]
struct Swap<I> {
    next: Content<I>,
    /// `None` if the write revokes a promise to this node.
    request: Option<Request<I>>,
    answer: Option<Message<I>>,
}

/// A message to the witness, and when it came.
#[derive(Clone, Debug)]
struct Request<I> {
    message: Message<I>,
    at: Instant,
}

/// One node's access to the witness's vote.
#[derive(Debug)]
pub(crate) struct Voter<I> {
    me: I,
    /// The settings with which the witness judges.
    config: Config<I>,
    election_timeout: Duration,
    lease_span: Duration,
    lease_duration: Duration,
    /// The seed for the disk ids of empty registers.
    seed: u32,
    /// The register's content at the last read or write. The outer `None`: not known.
    known: Option<Option<Content<I>>>,
    /// The version that this node sees, by disk and number, and since when.
    seen: Option<((u32, u64), Instant)>,
    /// The newest version that this node has ever seen.
    newest: (u32, u64),
    /// The register shows an older version than before: someone has restored a backup.
    went_back: bool,
    /// The newest message. It replaces an older one that waits.
    waiting: Option<Request<I>>,
    running: Option<Running<I>>,
    /// The number of the running action. So a late outcome of an abandoned action does not count.
    number: u64,
    action: Option<(u64, Action<I>)>,
    answer: Option<Message<I>>,
    /// No lease relies on the witness's answers after this instant.
    relied_until: Option<Instant>,
    /// The register may hold a promise to this node.
    owes: bool,
    /// After a failure: when to try again to take back a promise.
    retry_at: Instant,
    /// When the register is read again if nobody needs it until then.
    look_at: Instant,
}

impl<I: Id> Voter<I> {
    /// `node` has the settings of the node. The witness has the same durations.
    pub(crate) fn new(node: &Config<I>, witness: I, seed: u32, now: Instant) -> Self {
        let config = Config::join(witness)
            .cluster(node.get_cluster())
            .election_timeout(node.get_election_timeout())
            .heartbeat_interval(node.get_heartbeat_interval())
            .max_lease_duration(Duration::ZERO)
            .can_lead(false)
            .seed(0);
        let drift = 1.0 - node.get_max_clock_drift();
        let lease = node.get_lease_duration().mul_f64(drift);
        let mut voter = Self {
            me: node.node_id().clone(),
            config,
            election_timeout: node.get_election_timeout(),
            lease_span: lease.min(node.get_leadership_timeout()),
            lease_duration: node.get_lease_duration(),
            seed,
            known: None,
            seen: None,
            newest: (0, 0),
            went_back: false,
            waiting: None,
            running: None,
            // Differs between starts, so that no outcome from before a restart counts.
            number: u64::from(seed) << 32,
            action: None,
            answer: None,
            relied_until: None,
            owes: false,
            retry_at: now,
            look_at: now,
        };
        // The first read shows a promise from the start, and an unreachable register is noticed early.
        voter.begin(now, None);
        voter
    }

    /// The node sends this message to the witness.
    pub(crate) fn receive(&mut self, now: Instant, message: Message<I>) {
        self.waiting = Some(Request { message, at: now });
        self.proceed(now);
    }

    /// The next operation on the register, with the number by which the outcome is reported.
    pub(crate) fn poll_action(&mut self) -> Option<(u64, Action<I>)> {
        self.action.take()
    }

    /// The witness's next message to the node.
    pub(crate) fn poll_answer(&mut self) -> Option<Message<I>> {
        self.answer.take()
    }

    /// Whether the witness's next message extends the node's lease.
    pub(crate) fn gives_lease(&self) -> bool {
        self.answer.as_ref().is_some_and(is_promise)
    }

    /// When to call [`handle_timeout`](Self::handle_timeout) next.
    pub(crate) fn poll_timeout(&self) -> Instant {
        match &self.running {
            Some(running) => running.began + self.election_timeout,
            None if self.owes => self.release_at(),
            None => self.look_at,
        }
    }

    /// When to take back the promise: two leases after the witness last answered a heartbeat, plus the extra time that it asked for.
    fn release_at(&self) -> Instant {
        self.relied_until
            .map_or(self.retry_at, |at| at.max(self.retry_at))
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if now < self.poll_timeout() {
            return;
        }
        if self.running.is_some() {
            self.handle(now, self.number, Outcome::Unknown);
            return;
        }
        self.retry_at = now + self.election_timeout;
        let release = self.known.clone().flatten().filter(|_| self.owes);
        self.begin(
            now,
            release.map(|before| Swap {
                next: Content {
                    promised: None,
                    ..before.next()
                },
                request: None,
                answer: None,
            }),
        );
    }

    fn begin(&mut self, now: Instant, swap: Option<Swap<I>>) {
        self.number += 1;
        self.look_at = now + LOOK;
        let action = swap
            .as_ref()
            .map_or(Action::Read, |swap| Action::Swap(swap.next.clone()));
        self.action = Some((self.number, action));
        self.running = Some(Running { began: now, swap });
    }

    /// Goes on with the message that waits, unless the register is busy.
    fn proceed(&mut self, now: Instant) {
        while self.running.is_none()
            && let Some(request) = &self.waiting
        {
            // A pre-vote asks about the current state, so it needs a fresh read.
            let is_question = matches!(request.message.kind, MessageKind::PreVoteRequest { .. });
            // The first leader fills an empty register. Without a read, its successor would get no vote in the first handover.
            if is_question || matches!(self.known, None | Some(None)) {
                return self.begin(now, None);
            }
            self.judge(now);
        }
    }

    /// Answers the waiting message, or starts the write that its answer depends on.
    fn judge(&mut self, now: Instant) {
        let (Some(known), Some(request)) = (self.known.clone(), self.waiting.take()) else {
            return;
        };
        let kind = &request.message.kind;
        let is_heartbeat = matches!(kind, MessageKind::Heartbeat { .. });
        let before = match known.filter(|_| !self.went_back) {
            Some(content) => content,
            // The content was lost or never written, so the witness's earlier votes are unknown. The witness responds
            // with a new disk id, which makes the leader admit it like a new member.
            None if !is_heartbeat => return,
            None => Content::empty(self.new_disk()),
        };
        let long_ago = before.lease().max(self.election_timeout * 2);
        let free = now.checked_sub(long_ago).unwrap_or(now);
        let boot = match (&before.promised, self.seen) {
            (Some(_), Some((_, since))) => since,
            (Some(_), None) => now,
            (None, _) => free,
        };
        let Some((hard_state, answer)) = self.ask(now, boot, &before, &request.message) else {
            return;
        };
        let answered = answer.as_ref().map(|answer| &answer.kind);
        let promises = answer.as_ref().is_some_and(is_promise);
        let votes = matches!(
            answered,
            Some(MessageKind::VoteResponse { granted: true, .. })
        );
        let is_question = matches!(kind, MessageKind::PreVoteRequest { .. });
        if is_question || !promises && hard_state == before.hard_state {
            self.answer = answer;
            return;
        }
        let promised = if promises {
            Some((self.me.clone(), request.message.term))
        } else {
            before.promised.clone().filter(|_| !votes)
        };
        let next = Content {
            hard_state,
            promised,
            ..before.next()
        };
        self.begin(
            now,
            Some(Swap {
                next,
                request: Some(request),
                answer,
            }),
        );
    }

    /// A new id each time. The number never repeats, and multiplying it by an odd number keeps it unique.
    fn new_disk(&self) -> u32 {
        #[expect(clippy::cast_possible_truncation, reason = "any bits will do")]
        let number = self.number as u32;
        self.seed
            .wrapping_add(number.wrapping_mul(0x9E37_79B9))
            .max(1)
    }

    /// Asks a voter that started at `boot` with this content on its disk, and returns its answer.
    fn ask(
        &self,
        now: Instant,
        boot: Instant,
        before: &Content<I>,
        message: &Message<I>,
    ) -> Option<(HardState<I>, Option<Message<I>>)> {
        let config = self.config.clone().restore(before.hard_state.clone());
        let mut election = Election::new(config, boot).ok()?;
        election.trust_order();
        let input = Inbound::FromNode(self.me.clone(), message.clone());
        election.handle(now, input).ok()?;
        let mut answer = None;
        while let Some(output) = election.poll_output() {
            if let MsgRouter::ToNode(to, message) = output
                && to == self.me
            {
                answer = Some(message);
            }
        }
        if let Some(Message {
            kind:
                MessageKind::PreVoteResponse {
                    granted: false,
                    leader,
                    ..
                },
            term,
            ..
        }) = &mut answer
        {
            // The restored election knows no leader, so this names the one that has the promise.
            let promised = before.promised.clone();
            *leader = promised
                .filter(|(id, of)| of == term && *id != self.me)
                .map(|(id, _)| id);
        }
        Some((election.state().hard_state().clone(), answer))
    }

    /// The outcome of the action with this number.
    pub(crate) fn handle(&mut self, now: Instant, number: u64, outcome: Outcome<I>) {
        let Some(running) = self.running.take_if(|_| number == self.number) else {
            return;
        };
        match (running.swap, outcome) {
            (None, Outcome::Read(content)) => {
                self.learn(now, content);
                if self.waiting.is_none() && !self.has_vote() {
                    self.answer = Some(Message::disconnected(false));
                }
                self.judge(now);
            }
            (Some(swap), Outcome::Swapped) => {
                if let (Some(request), true) = (&swap.request, swap.next.is_promised_to(&self.me)) {
                    let extra = swap.next.lease().saturating_sub(self.lease_duration);
                    let until = request.at + self.lease_span * 2 + extra;
                    self.relied_until = self.relied_until.max(Some(until));
                }
                self.learn(now, Some(swap.next));
                self.answer = swap.answer;
                // The candidate may have asked again meanwhile.
                let is_same = |newer: &mut Request<I>| {
                    swap.request
                        .as_ref()
                        .is_some_and(|request| request.message == newer.message)
                };
                self.waiting.take_if(is_same);
            }
            (Some(swap), Outcome::Conflict) => {
                self.known = None;
                self.waiting = self.waiting.take().or(swap.request);
            }
            (swap, _) => {
                // The write may have happened. The node repeats what still matters, and then the register is read again.
                self.owes |= swap.is_some_and(|swap| swap.next.is_promised_to(&self.me));
                self.known = None;
                self.waiting = None;
                return;
            }
        }
        self.proceed(now);
    }

    /// The register is empty or older than before.
    fn has_no_memory(&self) -> bool {
        self.went_back || self.known == Some(None)
    }

    /// Whether the witness has a vote, by what the register holds.
    fn has_vote(&self) -> bool {
        let content = self.known.iter().flatten().next();
        let hard_state = content.map(|content| &content.hard_state);
        let me = self.config.node_id();
        !self.went_back
            && hard_state.is_some_and(|state| state.membership().has_vote(me, state.disk()))
    }

    /// Whether the witness has lost the vote that it had.
    pub(crate) fn has_lost_its_vote(&self) -> bool {
        self.newest != (0, 0) && self.has_no_memory()
    }

    /// The register holds this now.
    fn learn(&mut self, now: Instant, content: Option<Content<I>>) {
        let version = content.as_ref().map_or((0, 0), Content::full_version);
        if self.seen.is_none_or(|(seen, _)| seen != version) {
            self.seen = Some((version, now));
        }
        self.went_back = version.0 == self.newest.0 && version.1 < self.newest.1;
        if !self.went_back && version != (0, 0) {
            self.newest = version;
        }
        self.owes = content
            .as_ref()
            .is_some_and(|content| content.is_promised_to(&self.me));
        self.known = Some(content);
    }
}

fn is_promise<I>(answer: &Message<I>) -> bool {
    matches!(answer.kind, MessageKind::HeartbeatResponse { round, .. } if round != u64::MAX)
}

impl<I: Id> Content<I> {
    /// The content for an empty register. The leader gives the witness a vote after that.
    fn empty(disk: u32) -> Self {
        Self {
            version: 0,
            hard_state: HardState::new(0, None, Membership::none()).with_disk(disk),
            promised: None,
        }
    }

    fn next(&self) -> Self {
        Self {
            version: self.version + 1,
            ..self.clone()
        }
    }

    /// How long a promise lasts.
    fn lease(&self) -> Duration {
        Duration::from_millis(self.hard_state.lease_ms.into())
    }

    fn full_version(&self) -> (u32, u64) {
        (self.hard_state.disk(), self.version)
    }

    #[cfg(feature = "sim")]
    pub(crate) fn hard_state(&self) -> &HardState<I> {
        &self.hard_state
    }

    /// The leader that relies on this vote, and its term.
    #[cfg(feature = "sim")]
    pub(crate) fn promised(&self) -> Option<&(I, u64)> {
        self.promised.as_ref()
    }

    fn is_promised_to(&self, id: &I) -> bool {
        self.promised
            .as_ref()
            .is_some_and(|(leader, _)| leader == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what the witness answers when a candidate asks for its vote at these times (in ms) after the first read of a
    /// register with this content. That read took 300 ms.
    fn answers(
        content: Option<&Content<u64>>,
        times: impl IntoIterator<Item = u64>,
    ) -> Vec<Option<bool>> {
        let begin = Instant::now();
        let config = Config::with_id(1_u64, [1, 2]).unwrap().seed(1);
        let mut node = Election::new(config.clone(), begin).unwrap();
        let timeout = node.poll_timeout().unwrap();
        node.handle_timeout(timeout);
        let outputs = std::iter::from_fn(|| node.poll_output());
        let requests = outputs.filter_map(|output| match output {
            MsgRouter::ToNode(2, message) => Some(message),
            _ => None,
        });
        let request = requests.last().unwrap();

        let mut voter = Voter::new(&config, 9, 1, begin);
        let (read, _) = voter.poll_action().unwrap();
        let known = begin + Duration::from_millis(300);
        voter.handle(known, read, Outcome::Read(content.cloned()));
        assert_eq!(
            voter.poll_answer(),
            Some(Message::disconnected(false)),
            "it has no vote"
        );
        let ask = |after| {
            let now = known + Duration::from_millis(after);
            voter.receive(now, request.clone());
            let (read, action) = voter.poll_action().unwrap();
            assert_eq!(action, Action::Read);
            voter.handle(now, read, Outcome::Read(content.cloned()));
            assert_eq!(voter.poll_action(), None);
            match voter.poll_answer()?.kind {
                MessageKind::PreVoteResponse { granted, .. } => Some(granted),
                other => panic!("{other:?}"),
            }
        };
        times.into_iter().map(ask).collect()
    }

    #[test]
    fn an_empty_register_answers_no_candidate() {
        assert_eq!(answers(None, [0, 5_000]), [None, None]);
    }

    #[test]
    fn a_longer_promise_is_taken_back_later_and_then_binds_nobody() {
        let now = Instant::now();
        let mut content = Content::empty(7);
        content.hard_state.membership = Membership::initial([1, 2, 9]).into();
        let version = content.hard_state.membership.version;
        let mut voter = Voter::new(&Config::with_id(1_u64, [1, 2]).unwrap(), 9, 1, now);
        voter.handle(now, voter.number, Outcome::Read(Some(content)));
        let heartbeat = MessageKind::Heartbeat {
            round: 1,
            succession: None,
            lease_ms: 8_000,
        };
        voter.receive(now, Message::new(1, version, heartbeat));
        voter.handle(now, voter.number, Outcome::Swapped);
        assert!(voter.gives_lease());
        assert!(voter.poll_timeout() >= now + Duration::from_secs(8));

        let mut free = Content::empty(7);
        free.hard_state.lease_ms = 8_000;
        assert_eq!(answers(Some(&free), [0]), [Some(true)]);
    }

    #[test]
    fn a_promise_lasts_from_the_end_of_the_first_read() {
        let mut content = Content::empty(7);
        content.hard_state.lease_ms = 500;
        assert_eq!(answers(Some(&content), [0]), [Some(true)]);
        content.promised = Some((2, 0));
        assert_eq!(
            answers(Some(&content), [0, 300, 490, 1_500]),
            [Some(false), Some(false), Some(false), Some(true)]
        );
    }
}

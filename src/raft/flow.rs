//! Flow control for the log's bulk data, so that it never delays a heartbeat for long and fits into any transport's frames.
//!
//! A heartbeat overtakes the messages in a transport's queue, but not those in a socket, a router or a broker, and not the rest of a
//! frame. So a node holds bulk data back itself, in one queue per peer:
//!
//! ```text
//!   sender                                                    receiver
//!   AppendEntries, InstallSnapshot, Forward ──▶ if they are short ──▶
//!                                      Part ──▶ if they are long ───▶ joins the parts
//!                                      Mark ──▶ now and then ───────▶
//!   window ◀──────────────── Receipt, for each part and each mark ───
//! ```
//!
//! A receipt confirms that everything before it has left the network. It does not wait for the disk, so a slow disk does not look like a
//! slow link.
//!
//! The notes that carry commands to another release, and their findings, are bulk data too. They also travel between followers.
//!
//! A bare [`Replication`] knows neither parts nor receipts. It says so in its heartbeats and their responses, and then gets each message
//! whole and at once.
//!
//! Absent here: any rule of Raft. To the log, this is a transport that may delay, lose, duplicate and reorder messages.

mod parts;
mod recovery;
mod sender;
#[cfg(test)]
mod tests;
mod window;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::entry::RECORD_HEADER;
use super::limits::LogLimits;
use super::message::{LogHeader, Mark, Part, RaftMessage, Receipt, Whole};
use super::replication::Replication;
use crate::types::id::Id;
use crate::types::message::{Message, MessageKind};
use parts::Assembler;
use sender::Sender;
use window::MAX_PART;

/// A queue takes another message while it has fewer bytes than this, or than twice [`LogLimits::window`].
const MAX_QUEUED: u64 = 8 << 20;

/// How many receipts wait for a node that is not polled.
const MAX_RECEIPTS: usize = 1_024;

#[derive(Debug)]
pub(super) struct Flow<I> {
    /// The term of everything in `links` and `receipts`. Peers discard the messages of other terms.
    term: u64,
    links: Vec<Link<I>>,
    receipts: VecDeque<(I, u64)>,
    counters: Counters,
    max_part: u64,
    /// `false` if [`poll_output`](Self::poll_output) certainly has nothing. That is the usual case, and needs no reading of the clock.
    may_have_output: bool,
    transferred_at: Option<Instant>,
    /// When a link that had notes to deliver last made progress.
    pub(super) notes_moved_at: Option<Instant>,
}

#[derive(Debug)]
struct Link<I> {
    peer: I,
    sender: Sender<I>,
    assembler: Assembler,
    heard_at: Instant,
}

/// The state of a node's long messages and backlogs, by which the relay tells a slow write from a lost one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transfers {
    pub(super) is_sending: bool,
    /// When one last made progress, in either direction.
    pub(super) progressed_at: Option<Instant>,
}

/// What the links of one node share.
#[derive(Debug)]
struct Counters {
    /// The number of the latest part or mark. It starts at random, so that a peer never joins the parts of two processes.
    number: u64,
    /// The bulk bytes that this node has received or delivered.
    traffic: u64,
}

impl<I: Id> Flow<I> {
    /// `seed` must differ from that of the earlier processes of this node.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            term: 0,
            links: Vec::new(),
            receipts: VecDeque::new(),
            counters: Counters {
                number: seed / 2,
                traffic: 0,
            },
            max_part: MAX_PART,
            may_have_output: false,
            transferred_at: None,
            notes_moved_at: None,
        }
    }

    /// Lets a fast link use frames of [`LogLimits::frame_len`]. With short parts only, large writes take half as much CPU time again.
    #[cfg(feature = "tcp")]
    pub(super) fn allow_long_frames(&mut self, limits: &LogLimits) {
        // A peer may still have the default limits, while this node has higher ones.
        let frame = limits.frame_len().min(LogLimits::default().frame_len());
        // The other fields of a part need room too.
        self.max_part = frame as u64 - 256;
    }

    /// Whether the message may leave at once, in which case it counts as sent. Otherwise it belongs in the [queue](Self::push).
    #[inline]
    pub(super) fn try_pass(
        &mut self,
        log: &Replication<I>,
        to: &I,
        message: &RaftMessage<I>,
    ) -> bool {
        let Some(size) = bulk_size(message) else {
            return true;
        };
        self.term == log.state().term() && self.find(to).is_some_and(|it| it.sender.try_pass(size))
    }

    /// Queues a message, or drops it if the queue is full. The log and the relay repeat what is lost.
    pub(super) fn push(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        to: &I,
        message: RaftMessage<I>,
    ) {
        self.follow_term(log);
        self.may_have_output = true;
        let Some(link) = self.link(now, log, to) else {
            return;
        };
        if now.saturating_duration_since(link.heard_at) > max_silence(log) {
            // A peer that returns has probably missed a message, and would reject all that were queued behind that one.
            link.sender.clear_queue();
        }
        let max_bytes = MAX_QUEUED.max(log.limits().window.saturating_mul(2));
        link.sender.push(message, max_bytes);
    }

    #[inline]
    pub(super) fn may_have_output(&self) -> bool {
        self.may_have_output
    }

    pub(super) fn transfers(&self, log: &Replication<I>) -> Transfers {
        // The link to a former leader may never empty.
        let leader = log.state().leader();
        let link = self.links.iter().find(|it| Some(&it.peer) == leader);
        Transfers {
            is_sending: link.is_some_and(|it| it.sender.has_backlog()),
            progressed_at: self.transferred_at,
        }
    }

    /// The next receipt, mark, part or queued message.
    pub(super) fn poll_output(
        &mut self,
        now: Instant,
        log: &Replication<I>,
    ) -> Option<(I, RaftMessage<I>)> {
        self.follow_term(log);
        let header = log.header();
        if let Some((to, number)) = self.receipts.pop_front() {
            return Some((to, RaftMessage::Receipt(Receipt::new(header, number))));
        }
        let output = self.links.iter_mut().find_map(|link| {
            let message = link.sender.poll_output(now, header, &mut self.counters)?;
            Some((link.peer.clone(), message))
        });
        self.may_have_output = output.is_some();
        output
    }

    /// Whether the message is a part, a mark or a receipt, which belongs to [`receive`](Self::receive). Takes note of any other one.
    #[inline]
    pub(super) fn claims(
        &mut self,
        now: Instant,
        log: &Replication<I>,
        from: &I,
        message: &RaftMessage<I>,
    ) -> bool {
        match message {
            RaftMessage::Part(part) => is_from_peer(log, from, part.header),
            RaftMessage::Receipt(Receipt { header, .. })
            | RaftMessage::Mark(Mark { header, .. }) => is_from_peer(log, from, *header),
            RaftMessage::Election(message) => {
                self.on_election(now, log, from, message);
                false
            }
            other => {
                self.counters.traffic += bulk_size(other).unwrap_or(0);
                false
            }
        }
    }

    /// Handles a message that it [claims](Self::claims). Returns the whole message if this was its last part.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        log: &mut Replication<I>,
        from: &I,
        message: RaftMessage<I>,
    ) -> Option<RaftMessage<I>> {
        self.follow_term(log);
        self.may_have_output = true;
        match message {
            RaftMessage::Part(part) => return self.on_part(now, log, from, *part),
            RaftMessage::Mark(mark) => self.confirm(from, mark.number),
            RaftMessage::Receipt(receipt) => {
                let link = self.links.iter_mut().find(|it| it.peer == *from)?;
                link.heard_at = now;
                if link.sender.has_backlog() {
                    self.transferred_at = Some(now);
                    if link.sender.has_notes() {
                        self.notes_moved_at = Some(now);
                    }
                }
                (link.sender).on_receipt(now, receipt.number, log.lease(), &mut self.counters);
            }
            _ => {}
        }
        None
    }

    fn on_part(
        &mut self,
        now: Instant,
        log: &mut Replication<I>,
        from: &I,
        part: Part,
    ) -> Option<RaftMessage<I>> {
        self.confirm(from, part.number);
        self.transferred_at = Some(now);
        self.counters.traffic += part.data.len() as u64;
        let is_forwarded = matches!(part.whole, Whole::Proposals { .. });
        let is_leaders = !is_forwarded && log.state().leader() == Some(from);
        let max_bytes = max_incomplete(log.limits(), is_leaders);
        let whole = self
            .link(now, log, from)?
            .assembler
            .add(now, part, max_bytes);
        whole.unwrap_or_else(|parts::Malformed| {
            log.discard_malformed(now, from);
            None
        })
    }

    fn confirm(&mut self, to: &I, number: u64) {
        if self.receipts.len() < MAX_RECEIPTS {
            self.receipts.push_back((to.clone(), number));
        }
    }

    /// Heartbeats and their responses take the place of a timer.
    fn on_election(&mut self, now: Instant, log: &Replication<I>, from: &I, message: &Message<I>) {
        let is_current = message.term == self.term;
        if matches!(message.kind, MessageKind::Heartbeat { .. } if is_current)
            && self.links.iter().any(|it| it.peer != *from)
        {
            self.tick_followers(now, log, from);
        }
        let Some(link) = self.find(from) else {
            return;
        };
        match message.kind {
            MessageKind::Heartbeat { .. } | MessageKind::HeartbeatResponse { .. } if is_current => {
                link.heard_at = now;
                link.assembler.expire(now, || max_silence(log));
                (link.sender).set_bare(message.profile.is_some_and(|it| it.is_bare));
                link.sender.on_heartbeat(now, || log.lease());
            }
            MessageKind::Disconnected { .. } => link.sender.on_disconnected(),
            _ => return,
        }
        self.may_have_output |= link.sender.has_news();
    }

    /// Followers exchange no heartbeats, so those of the leader time their links too. The link to one that answers no mark is dropped with
    /// its queue, whose samples are out of date.
    #[cold]
    fn tick_followers(&mut self, now: Instant, log: &Replication<I>, leader: &I) {
        self.links.retain_mut(|link| {
            if link.peer == *leader {
                return true;
            }
            link.heard_at = now;
            link.assembler.expire(now, || max_silence(log));
            link.sender.on_heartbeat(now, || log.lease());
            self.may_have_output |= link.sender.has_news();
            !link.sender.is_unanswered()
        });
    }

    fn follow_term(&mut self, log: &Replication<I>) {
        if std::mem::replace(&mut self.term, log.state().term()) != self.term {
            self.links.clear();
            self.receipts.clear();
        }
    }

    fn find(&mut self, peer: &I) -> Option<&mut Link<I>> {
        self.links.iter_mut().find(|it| it.peer == *peer)
    }

    /// Finds or creates a link. A new one replaces those of former members.
    fn link(&mut self, now: Instant, log: &Replication<I>, peer: &I) -> Option<&mut Link<I>> {
        if self.find(peer).is_none() {
            let header = log.header();
            self.links.retain(|it| is_from_peer(log, &it.peer, header));
            self.links.push(Link {
                peer: peer.clone(),
                sender: Sender::new(now, self.max_part),
                assembler: Assembler::default(),
                heard_at: now,
            });
        }
        self.find(peer)
    }
}

/// The approximate length of a message that is subject to flow control. All other messages are short, and overtake these.
#[inline]
fn bulk_size<I>(message: &RaftMessage<I>) -> Option<u64> {
    let lengths = match message {
        // One without entries must keep its place too, because the follower rejects it if earlier entries are missing.
        RaftMessage::AppendEntries(_) | RaftMessage::InstallSnapshot(_) | RaftMessage::Note(_) => 0,
        // So must a read. A new leader that accepts a node's first write then also accepts the read by which that node catches up.
        RaftMessage::Forward(it) => it.proposals.len() * RECORD_HEADER,
        _ => return None,
    };
    Some((message.size() + lengths) as u64)
}

/// A leader that has removed itself is no member, but still sends entries.
fn is_from_peer<I: Id>(log: &Replication<I>, from: &I, header: LogHeader) -> bool {
    log.is_from_member(from, header) || log.state().leader() == Some(from) && log.admits(header)
}

/// After this time without a sign of life, a peer's queue or an incomplete message is given up.
fn max_silence<I: Id>(log: &Replication<I>) -> Duration {
    log.leadership_timeout() + log.lease()
}

/// The most bytes of one peer's incomplete messages. A leader may have higher limits than its follower, and can make it hold
/// [`LogLimits::uncommitted`] in complete messages anyway.
fn max_incomplete(limits: &LogLimits, is_leaders: bool) -> u64 {
    let longest = limits.message.max(limits.proposal + RECORD_HEADER) as u64;
    (2 * longest).max(if is_leaders { limits.uncommitted } else { 0 })
}

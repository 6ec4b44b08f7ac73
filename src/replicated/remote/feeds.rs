//! Decides which watched queries must run, and which watchers get their replies.
//!
//! The watchers of one query form a *feed*, which runs that query once for all of them. A feed keeps only the tag of its last reply,
//! so an idle watcher costs no memory for a reply.
//!
//! Absent here: the state, threads and time.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use tokio::sync::oneshot;

use super::Tag;
use crate::replicated::RequestError;

/// A reply followed by its tag.
pub(super) type Outcome = Result<Bytes, RequestError>;

/// One poll of a client.
pub(super) struct Watcher {
    pub(super) query: Bytes,
    /// The tag of the reply that the client has.
    pub(super) seen: Option<Tag>,
    pub(super) reply: oneshot::Sender<Outcome>,
}

#[derive(Default)]
struct Feed {
    watchers: Vec<(Option<Tag>, oneshot::Sender<Outcome>)>,
    /// The index of the state on which the query last ran, and the tag of that reply.
    last: Option<(u64, Tag)>,
    is_due: bool,
}

#[derive(Default)]
pub(super) struct Feeds {
    feeds: HashMap<Bytes, Feed>,
    /// The queries that must run, each at most once. They take turns, so constant writes starve none of them.
    due: VecDeque<Bytes>,
    /// The index of the state's last command.
    index: u64,
}

impl Feeds {
    pub(super) fn is_empty(&self) -> bool {
        self.feeds.is_empty()
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Records the state's current index, and adds watchers whose reads were confirmed before that index was read.
    pub(super) fn advance(&mut self, index: u64, arrivals: impl IntoIterator<Item = Watcher>) {
        let mut schedule = |query: &Bytes, feed: &mut Feed| {
            if !std::mem::replace(&mut feed.is_due, true) {
                self.due.push_back(query.clone());
            }
        };
        if std::mem::replace(&mut self.index, index) != index {
            for (query, feed) in &mut self.feeds {
                schedule(query, feed);
            }
        }
        for Watcher { query, seen, reply } in arrivals {
            let feed = self.feeds.entry(query.clone()).or_default();
            feed.watchers.push((seen, reply));
            if seen.is_none_or(|tag| feed.last != Some((index, tag))) {
                schedule(&query, feed);
            }
        }
    }

    /// Takes the next query that must run. Pass its result to [`complete`](Self::complete).
    pub(super) fn next_due(&mut self) -> Option<Bytes> {
        loop {
            let query = self.due.pop_front()?;
            if let Some(feed) = self.feeds.get_mut(&query) {
                feed.is_due = false;
                if feed.watchers.iter().any(|(_, reply)| !reply.is_closed()) {
                    return Some(query);
                }
            }
        }
    }

    /// Returns the tag of a query's reply, and removes the watchers that lack this reply. After a failure, that is all of them.
    pub(super) fn complete(
        &mut self,
        query: &Bytes,
        reply: Option<&[u8]>,
    ) -> (Option<Tag>, Vec<oneshot::Sender<Outcome>>) {
        let Some(feed) = self.feeds.get_mut(query) else {
            return (None, Vec::new());
        };
        // A reply with a `HashMap` has other bytes in each run. With a new tag for the same state, each watcher that arrives would wake
        // all others, and they would keep each other busy forever.
        let same_state = feed.last.filter(|(index, _)| *index == self.index);
        let tag = reply.map(|reply| same_state.map_or_else(|| tag_of(reply), |(_, tag)| tag));
        feed.last = tag.map(|tag| (self.index, tag));
        let outdated = (feed.watchers).extract_if(.., |(seen, _)| tag.is_none() || *seen != tag);
        (tag, outdated.map(|(_, reply)| reply).collect())
    }

    /// Forgets the polls that have ended, and the queries that nobody watches.
    pub(super) fn sweep(&mut self) {
        self.feeds.retain(|_, feed| {
            feed.watchers.retain(|(_, reply)| !reply.is_closed());
            feed.is_due || !feed.watchers.is_empty()
        });
    }

    /// Removes all watchers.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = oneshot::Sender<Outcome>> {
        let watchers = std::mem::take(self).feeds.into_values();
        watchers.flat_map(|it| it.watchers).map(|(_, reply)| reply)
    }
}

/// A collision would hide a change, so a checksum does not suffice.
fn tag_of(reply: &[u8]) -> Tag {
    let hash = digest(&SHA256, reply);
    Tag::from_le_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watcher(query: &'static str, seen: Option<Tag>) -> (Watcher, oneshot::Receiver<Outcome>) {
        let (query, (reply, outcome)) = (query.into(), oneshot::channel());
        (Watcher { query, seen, reply }, outcome)
    }

    /// Runs all due queries with this reply. Returns how many watchers each one has answered.
    fn run(feeds: &mut Feeds, reply: &str) -> Vec<usize> {
        let mut answered = Vec::new();
        while let Some(query) = feeds.next_due() {
            answered.push(feeds.complete(&query, Some(reply.as_bytes())).1.len());
        }
        answered
    }

    #[test]
    fn a_query_runs_once_per_state_and_answers_only_outdated_watchers() {
        let (mut feeds, current) = (Feeds::default(), Some(tag_of(b"a")));
        let polls = [None, Some(7), current].map(|seen| watcher("q", seen));
        let (polls, _outcomes): (Vec<_>, Vec<_>) = polls.into_iter().unzip();
        feeds.advance(1, polls);
        assert_eq!(run(&mut feeds, "a"), [2]);

        let (poll, _outcome) = watcher("q", current);
        feeds.advance(1, [poll]);
        assert_eq!(run(&mut feeds, "a"), [0; 0]);
        feeds.advance(2, []);
        assert_eq!(run(&mut feeds, "a"), [0]);
        feeds.advance(3, []);
        assert_eq!(run(&mut feeds, "b"), [2]);
    }

    #[test]
    fn a_change_between_two_polls_is_found() {
        let (mut feeds, (first, _outcome)) = (Feeds::default(), watcher("q", None));
        feeds.advance(1, [first]);
        assert_eq!(run(&mut feeds, "a"), [1]);
        feeds.advance(2, []);
        assert_eq!(run(&mut feeds, "b"), [0; 0], "nobody waits");
        let (second, _outcome) = watcher("q", Some(tag_of(b"a")));
        feeds.advance(2, [second]);
        assert_eq!(run(&mut feeds, "b"), [1]);
    }

    #[test]
    fn other_bytes_for_the_same_state_wake_nobody() {
        let (mut feeds, (old, _outcome)) = (Feeds::default(), watcher("q", Some(tag_of(b"ab"))));
        feeds.advance(1, [old]);
        assert_eq!(run(&mut feeds, "ab"), [0]);
        let (new, _outcome) = watcher("q", None);
        feeds.advance(1, [new]);
        assert_eq!(run(&mut feeds, "ba"), [1]);
    }

    #[test]
    fn constant_writes_starve_no_query_and_ended_polls_leave_nothing() {
        let (mut feeds, seen) = (Feeds::default(), Some(tag_of(b"")));
        let polls = ["a", "b", "c"].map(|query| watcher(query, seen));
        let (polls, outcomes): (Vec<_>, Vec<_>) = polls.into_iter().unzip();
        feeds.advance(1, polls);
        for (index, expected) in (2..8).zip(["a", "b", "c"].into_iter().cycle()) {
            assert_eq!(feeds.next_due().unwrap(), expected);
            feeds.advance(index, []);
        }
        drop(outcomes);
        assert_eq!(feeds.next_due(), None);
        feeds.sweep();
        assert!(feeds.is_empty());
    }
}

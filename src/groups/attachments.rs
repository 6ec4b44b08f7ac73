//! The groups that are attached to a link, as one end of the link knows them.
//!
//! When one end ends an attachment, the other end must not count the next heartbeat for that group. So each heartbeat and each
//! response reports the attachments that its sender has ended, until the other end has confirmed the report.

use std::collections::BTreeMap;

use crate::types::message::{Attachment, LinkHeartbeat};

/// If the other end has missed more reports than this, a new session is cheaper than a longer list.
const MAX_NEWS: usize = 8_192;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Attachments {
    /// The index of each attached group, by the number of its attachment.
    groups: BTreeMap<u64, u32>,
    /// How many attachments this end has ended in this session.
    detached: u64,
    /// The numbers of the ended attachments that the other end has not confirmed.
    news: Vec<u64>,
    /// How many attachments the other end has reported as ended.
    heard: u64,
}

impl Attachments {
    pub(super) fn attach(&mut self, number: u64, group: u32) {
        self.groups.insert(number, group);
    }

    /// Ends an attachment and reports it to the other end.
    pub(super) fn detach(&mut self, number: u64) {
        if self.groups.remove(&number).is_some() {
            self.report(number);
        }
    }

    /// Reports an attachment as ended that only the other end knows.
    pub(super) fn reject(&mut self, number: u64) {
        if !self.news.contains(&number) {
            self.report(number);
        }
    }

    fn report(&mut self, number: u64) {
        self.detached += 1;
        self.news.push(number);
    }

    /// Removes an attachment that the other end has reported as ended.
    pub(super) fn remove(&mut self, number: u64) {
        self.groups.remove(&number);
    }

    pub(super) fn group(&self, number: u64) -> Option<u32> {
        self.groups.get(&number).copied()
    }

    /// The indices of the attached groups, oldest attachment first.
    pub(super) fn groups(&self) -> impl Iterator<Item = u32> {
        self.groups.values().copied()
    }

    /// Whether no group is attached and nothing is left to report.
    pub(super) fn is_idle(&self) -> bool {
        self.groups.is_empty() && self.news.is_empty()
    }

    pub(super) fn has_too_much_news(&self) -> bool {
        self.news.len() > MAX_NEWS
    }

    /// The attachment `number` as an offer or an agreement names it.
    pub(super) fn describe(&self, session: u64, listener: u64, number: u64) -> Attachment {
        Attachment::new(session, listener, number, self.detached)
    }

    /// Whether an offer or an agreement may name an attachment that its sender has ended by now. `detached` is the sender's
    /// count in that message.
    pub(super) fn is_outdated(&self, detached: u64) -> bool {
        detached < self.heard
    }

    /// A link heartbeat, or the response to one, with all that this end has to report.
    pub(super) fn heartbeat(
        &self,
        session: u64,
        listener: Option<u64>,
        round: u64,
    ) -> LinkHeartbeat {
        LinkHeartbeat {
            session,
            listener,
            round,
            detached: self.detached,
            news: self.news.clone(),
            heard: self.heard,
        }
    }

    /// Whether a correct node can have sent these reports.
    pub(super) fn is_possible(&self, message: &LinkHeartbeat) -> bool {
        let news = u64::try_from(message.news.len()).unwrap_or(u64::MAX);
        news <= message.detached && message.heard <= self.detached
    }

    /// The other end has confirmed this many reports.
    pub(super) fn confirm(&mut self, heard: u64) {
        let unconfirmed = self.detached.saturating_sub(heard);
        let keep = usize::try_from(unconfirmed).unwrap_or(usize::MAX);
        if let Some(confirmed) = self.news.len().checked_sub(keep) {
            self.news.drain(..confirmed);
        }
    }

    /// Counts the other end's reports as heard. False if a report is missing between the last message and this one.
    pub(super) fn hear(&mut self, message: &LinkHeartbeat) -> bool {
        let news = u64::try_from(message.news.len()).unwrap_or(u64::MAX);
        let before = message.detached.checked_sub(news);
        let is_complete = before.is_some_and(|before| before <= self.heard);
        if is_complete {
            self.heard = self.heard.max(message.detached);
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(attachments: &Attachments) -> LinkHeartbeat {
        attachments.heartbeat(1, None, 0)
    }

    #[test]
    fn ended_attachments_are_reported_until_they_are_confirmed() {
        let (mut here, mut there) = (Attachments::default(), Attachments::default());
        for number in 0..5 {
            here.attach(number, 7);
        }
        here.detach(3);
        here.detach(1);
        here.detach(1);
        let first = message(&here);
        assert_eq!((first.detached, &first.news[..]), (2, &[3, 1][..]));
        assert!(there.hear(&first));
        assert_eq!(message(&there).heard, 2);
        here.detach(0);
        here.confirm(2);
        let second = message(&here);
        assert_eq!((second.detached, &second.news[..]), (3, &[0][..]));
        assert!(there.hear(&first), "a duplicate changes nothing");
        assert_eq!(message(&there).heard, 2);
        assert!(there.hear(&second));
        assert_eq!(message(&there).heard, 3);
    }

    #[test]
    fn incomplete_and_impossible_reports_are_refused() {
        let mut attachments = Attachments::default();
        let told = |detached, news: &[u64]| LinkHeartbeat {
            detached,
            news: news.to_vec(),
            ..LinkHeartbeat::new(1, None, 0)
        };
        assert!(!attachments.hear(&told(2, &[9])), "the first is missing");
        assert!(!attachments.hear(&told(1, &[9, 8])), "two reports of one");
        assert!(!attachments.is_possible(&told(1, &[9, 8])));
        assert_eq!(message(&attachments).heard, 0);
        let confirms_nothing = LinkHeartbeat {
            heard: 1,
            ..told(0, &[])
        };
        assert!(!attachments.is_possible(&confirms_nothing));
    }
}

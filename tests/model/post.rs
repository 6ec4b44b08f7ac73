//! The messages in flight.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// One message. Each distinct content has one letter, so the number identifies it.
#[derive(Debug)]
pub(crate) struct Letter<M> {
    pub(crate) number: u32,
    /// The group of the message. 0 in a world without groups, and for a link heartbeat and its response.
    pub(crate) key: u8,
    pub(crate) from: u8,
    pub(crate) to: u8,
    pub(crate) message: M,
}

impl<M> PartialEq for Letter<M> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

/// All messages in flight, ordered by number. Each may be delivered at any time, any number of times, or never. So loss,
/// duplication, delay and reordering are unbounded.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Post<M: 'static>(Arc<[&'static Letter<M>]>);

impl<M> Post<M> {
    pub(crate) fn new() -> Self {
        Self(Arc::new([]))
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, &'static Letter<M>> {
        self.0.iter()
    }

    pub(crate) fn contains(&self, letter: &'static Letter<M>) -> bool {
        let found = self.0.binary_search_by_key(&letter.number, |it| it.number);
        found.is_ok()
    }

    /// Puts in flight the letters that are new and can have an effect, and returns them.
    pub(crate) fn put(
        &mut self,
        sent: &[&'static Letter<M>],
        matters: impl Fn(&'static Letter<M>) -> bool,
    ) -> Vec<&'static Letter<M>> {
        let mut new = sent.to_vec();
        new.retain(|letter| !self.contains(letter) && matters(letter));
        if !new.is_empty() {
            new.dedup();
            let mut all = [&*self.0, &new].concat();
            // Most letters are in order already, which this sort makes use of.
            all.sort_by_key(|letter| letter.number);
            self.0 = all.into();
        }
        new
    }

    pub(crate) fn remove(&mut self, is_over: impl Fn(&'static Letter<M>) -> bool) {
        if self.iter().any(|letter| is_over(letter)) {
            self.0 = self.iter().copied().filter(|it| !is_over(it)).collect();
        }
    }
}

impl<M> Hash for Post<M> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for pair in self.0.chunks(2) {
            let both = pair.iter().fold(0, |both, letter| {
                (both << 32) | u64::from(letter.number + 1)
            });
            state.write_u64(both);
        }
    }
}

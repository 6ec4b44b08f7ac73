//! The secrets in the record. A replica that knows one of them has read the register.

use std::fmt;

use super::election::Election;
use super::record::Record;
use super::settings::tokens_in;
use crate::election::timestamp::nanos;
use crate::id::Id;

/// The field of [`Record::more`] with these numbers in hexadecimal digits: the token, the token that brought the first word, and the words.
pub(super) const FIELD: &str = "words";

/// A new leader adds a word, and a record keeps the newest ones. So followers can connect with a new leader before they have read its word.
const KEPT: usize = 3;

#[derive(Clone, Default)]
pub(super) struct Words {
    /// The newest first. Empty while an earlier release leads.
    known: Vec<u128>,
    /// The token that brought the newest word. Tokens follow the date.
    since: u64,
    /// The word for this replica's next takeover. `None`: its transport checks no words.
    next: Option<u128>,
}

impl Words {
    /// Adopts the words of a record that has come from the register itself.
    pub(super) fn adopt<I: Id>(&mut self, record: &Record<I>) {
        (self.since, self.known) = record.words();
    }

    /// Adds the words of a record that is older than the newest one. Its leader may be the real one, with a token that has fallen.
    pub(super) fn add<I: Id>(&mut self, record: &Record<I>) {
        let (_, mut words) = record.words();
        self.known.retain(|word| !words.contains(word));
        words.extend(self.known.iter().take(KEPT));
        self.known = words;
    }

    /// Whether the members of the known record cannot connect with this replica.
    pub(super) fn are_missing(&self) -> bool {
        self.known.is_empty() && self.next.is_some()
    }

    /// Puts the words into a record that this replica writes.
    pub(super) fn write<I: Id>(&self, record: Record<I>, takes_over: bool) -> Record<I> {
        let mut record = record.without_words();
        if let Some(next) = self.next {
            // In a rolling update, leaders change faster than the followers read. They must still share a word.
            let is_old = record.token.abs_diff(self.since) >= tokens_in(nanos(record.lifetime));
            let new = (takes_over && is_old || self.known.is_empty()).then_some(next);
            let since = new.map_or(self.since, |_| record.token);
            let words = new.iter().chain(&self.known).take(KEPT);
            let words: Vec<String> = words.map(|word| format!("{word:x}")).collect();
            let field = format!("\"{:x} {since:x} {}\"", record.token, words.join(" "));
            record.more.insert(FIELD.to_owned(), field);
        }
        record
    }
}

impl fmt::Debug for Words {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} words", self.known.len())
    }
}

impl<I: Id> Record<I> {
    /// A leader of an earlier release keeps the field, and sends it to anybody. That leader has another token, so those words never count.
    fn words(&self) -> (u64, Vec<u128>) {
        let field = self.more.get(FIELD).map_or("", |it| it.trim_matches('"'));
        let parts = field.split(' ');
        let mut numbers = parts.map_while(|it| u128::from_str_radix(it, 16).ok());
        let is_secret = numbers.next() == Some(self.token.into());
        let since = numbers.next().and_then(|it| it.try_into().ok());
        let words = numbers.take(if is_secret { KEPT } else { 0 });
        (since.unwrap_or(0), words.collect())
    }

    pub(super) fn without_words(mut self) -> Self {
        self.more.remove(FIELD);
        self
    }
}

impl<I: Id> Election<I> {
    /// Sets the secret that this replica adds to the record if it takes over. Pass a new random one before each
    /// [`Input::Done`](super::Input::Done). A transport that admits only the service's own replicas needs none.
    pub fn set_next_secret(&mut self, random: u128) {
        self.words.next = Some(random);
    }

    /// The secrets from the register. The transport must refuse a sender that has proven none of them.
    /// If all of them are replaced at once, earlier proofs are void.
    #[must_use]
    pub fn secrets(&self) -> &[u128] {
        &self.words.known
    }

    #[doc(hidden)]
    pub fn set_next_word(&mut self, random: u128) {
        self.set_next_secret(random);
    }

    #[doc(hidden)]
    #[must_use]
    pub fn words(&self) -> &[u128] {
        self.secrets()
    }
}

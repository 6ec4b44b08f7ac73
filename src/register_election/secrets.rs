//! [`Secrets`]: random numbers in the record. A peer that proves one of them to the transport has read the register.

use std::fmt;

use super::record::Record;
use super::settings::tokens_in;
use crate::election::timestamp::Nanos;
use crate::types::id::Id;

/// The field of [`Record::more`] with these numbers in hexadecimal digits: the token, the token that brought the first secret, and the secrets.
pub(super) const FIELD: &str = "words";

/// A new leader adds a secret, and a record keeps the newest ones. So followers can connect with a new leader before they have read its secret.
const MAX_SECRETS: usize = 3;

#[derive(Clone, Default)]
pub(super) struct Secrets {
    /// The newest first.
    known: Vec<u128>,
    /// The token that brought the newest secret. Tokens follow wall-clock time, so this also tells the secret's age.
    since: u64,
    /// The secret for this replica's next takeover. `None`: its transport checks no secrets.
    next: Option<u128>,
}

impl Secrets {
    pub(super) fn known(&self) -> &[u128] {
        &self.known
    }

    pub(super) fn set_next(&mut self, random: u128) {
        self.next = Some(random);
    }

    /// Adopts the secrets of a record that has come from the register itself.
    pub(super) fn adopt<I: Id>(&mut self, record: &Record<I>) {
        (self.since, self.known) = record.secrets();
    }

    /// Adds the secrets of a record that is older than the newest one. Its leader may be the real one, with a token that has fallen.
    pub(super) fn add<I: Id>(&mut self, record: &Record<I>) {
        let (_, mut secrets) = record.secrets();
        self.known.retain(|secret| !secrets.contains(secret));
        secrets.extend(self.known.iter().take(MAX_SECRETS));
        self.known = secrets;
    }

    /// Puts the secrets into a record that this replica writes. With `min_age`, a new secret is added if the newest one is that old.
    pub(super) fn write<I: Id>(&self, record: Record<I>, min_age: Option<Nanos>) -> Record<I> {
        let mut record = record.without_secrets();
        if let Some(next) = self.next {
            // In a rolling update, leaders change faster than the followers read. If each added a secret, the followers would soon know none.
            let is_old = |age| record.token.abs_diff(self.since) >= tokens_in(age);
            let new = (min_age.is_some_and(is_old) || self.known.is_empty()).then_some(next);
            let since = new.map_or(self.since, |_| record.token);
            let secrets = new.iter().chain(&self.known).take(MAX_SECRETS);
            let secrets: Vec<String> = secrets.map(|secret| format!("{secret:x}")).collect();
            let field = format!("\"{:x} {since:x} {}\"", record.token, secrets.join(" "));
            record.more.insert(FIELD.to_owned(), field);
        }
        record
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} secrets", self.known.len())
    }
}

impl<I: Id> Record<I> {
    /// Secrets count only under the token that they were written with. A record that 0.1.1 has stored can have the field of an
    /// earlier leader, which that release has disclosed in its heartbeats.
    pub(crate) fn secrets(&self) -> (u64, Vec<u128>) {
        let field = self.more.get(FIELD).map_or("", |it| it.trim_matches('"'));
        let parts = field.split(' ');
        let mut numbers = parts.map_while(|it| u128::from_str_radix(it, 16).ok());
        let is_own_token = numbers.next() == Some(self.token.into());
        let since = numbers.next().and_then(|it| it.try_into().ok());
        let secrets = numbers.take(if is_own_token { MAX_SECRETS } else { 0 });
        (since.unwrap_or(0), secrets.collect())
    }

    pub(super) fn without_secrets(mut self) -> Self {
        self.more.remove(FIELD);
        self
    }
}

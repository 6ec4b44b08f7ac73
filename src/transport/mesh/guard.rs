//! Admits the replicas of one register. The **suffix** of an id says what its process must prove:
//!
//! | suffix | process | proof |
//! |---|---|---|
//! | 16 characters | a build with rustls | a word, and to another such process the key with this fingerprint |
//! | 12 characters | a build without rustls | a word |
//! | any other | a **guest**: an earlier release, or a stranger | none |
//!
//! A **word** is a secret in the register. It is never sent. A hello carries **passes** instead: a MAC of both ids under each word.
//! The dialling side shows its passes first, and dials only addresses of replicas. So a stranger can get only the pass for an
//! address that it has taken over, and nobody else accepts that one.
//!
//! Absent here: who may lead, and what a guest may do.

use std::hash::Hasher;
use std::sync::Arc;
use std::{fmt, io};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Mesh;
use super::accept::Acceptor;
use super::builder::{MeshBuilder, MeshSettings};
use super::handshake::{FramedSocket, HandshakeError, Side, framed};
use super::sockets::Io;
#[cfg(feature = "__rustls")]
use super::{key::Key, peek::begins_tls};
use crate::clock::seed;
use crate::codec::Wire;
use crate::id::Id;

/// The length of a suffix that is a fingerprint. These are 95 bits, which leave 46 bytes of an id for the name of a pod.
const KEYED: usize = 16;

/// The length of the suffix in a build without rustls.
const PLAIN: usize = 12;

/// The longest frame of a guest. A record with 100 schedules takes up to 7 KB. One of 64 KB would take 9 ms to parse.
const GUEST_FRAME_LEN: usize = 8_192;

#[derive(Clone)]
pub(crate) struct Guard<I> {
    suffix_of: fn(&I) -> &str,
    own_suffix: String,
    words: Vec<u128>,
    #[cfg(feature = "__rustls")]
    key: Option<Key>,
}

impl<I> Guard<I> {
    /// A guard for a new process. It has a key if the build has rustls.
    pub(crate) fn new(suffix_of: fn(&I) -> &str) -> io::Result<Self> {
        let guard = Self::without_key(suffix_of);
        #[cfg(feature = "__rustls")]
        let guard = {
            let key = Key::new().map_err(io::Error::other)?;
            Self {
                own_suffix: base62(key.fingerprint, KEYED),
                key: Some(key),
                ..guard
            }
        };
        Ok(guard)
    }

    fn without_key(suffix_of: fn(&I) -> &str) -> Self {
        Self {
            suffix_of,
            own_suffix: base62(seed().into(), PLAIN),
            words: Vec::new(),
            #[cfg(feature = "__rustls")]
            key: None,
        }
    }

    /// The suffix that the id of this process must have.
    pub(crate) fn own_suffix(&self) -> &str {
        &self.own_suffix
    }

    pub(super) fn is_guest(&self, id: &I) -> bool {
        is_guest((self.suffix_of)(id))
    }

    /// The fingerprint of the key that this peer must sign with. `None`: the connection with it is plain text.
    fn fingerprint_of<'a>(&self, peer: &'a I) -> Option<&'a str> {
        let suffix = (self.suffix_of)(peer);
        (suffix.len() == KEYED && self.own_suffix.len() == KEYED).then_some(suffix)
    }

    fn check_key(&self, peer: &I, found: Option<u128>) -> Result<(), HandshakeError> {
        let found = found.map(|bits| base62(bits, KEYED));
        let has_key = self.fingerprint_of(peer) == found.as_deref();
        has_key.then_some(()).ok_or(HandshakeError::Unproven {
            problem: "it is another process than its id says",
            needs_owner: false,
        })
    }

    /// Returns the connection, and the fingerprint of the peer's key if the connection is encrypted.
    async fn encrypt(
        &self,
        io: Box<dyn Io>,
        side: &Side<I>,
    ) -> io::Result<(Box<dyn Io>, Option<u128>)> {
        #[cfg(feature = "__rustls")]
        if let Some(key) = &self.key {
            let encrypted = match side {
                Side::Dialling(peer) if self.fingerprint_of(peer).is_none() => {
                    return Ok((io, None));
                }
                Side::Dialling(_) => key.dial(io).await?,
                Side::Accepting(progress) => match begins_tls(io).await? {
                    (true, io) => key.accept(io, progress).await?,
                    (false, io) => return Ok((io, None)),
                },
            };
            return Ok((encrypted.io, encrypted.fingerprint));
        }
        let _ = side;
        Ok((io, None))
    }
}

impl<I: Id + Serialize + DeserializeOwned> Guard<I> {
    /// The passes for a connection between these two. `is_reply`: those of the side that was dialled.
    fn passes(&self, dialling: &I, dialled: &I, is_reply: bool) -> Vec<u64> {
        let text = postcard::to_extend(&(dialling, dialled, is_reply), Vec::new());
        let text = text.ok();
        let text = text.filter(|_| !self.is_guest(dialling) && !self.is_guest(dialled));
        let passes = text.map(|text| self.words.iter().map(|word| mac(*word, &text)).collect());
        passes.unwrap_or_default()
    }

    fn check_passes(&self, peer: &I, shown: &[u64], valid: &[u64]) -> Result<(), HandshakeError> {
        let is_admitted = self.is_guest(peer) || shown.iter().any(|pass| valid.contains(pass));
        // Otherwise one of the two may have yet to read its first word.
        let needs_owner = !shown.is_empty() && !valid.is_empty();
        let problem = match needs_owner {
            true => {
                "it has not read the same register as this replica: if it belongs to this service, give both the same register"
            }
            false => {
                "it has not read the same register as this replica yet, which is normal for a moment after a start or an update"
            }
        };
        is_admitted.then_some(()).ok_or(HandshakeError::Unproven {
            problem,
            needs_owner,
        })
    }

    /// Encrypts a connection if both sides have a key, and exchanges hellos and passes.
    pub(super) async fn open<M: Wire>(
        &self,
        io: Box<dyn Io>,
        side: &Side<I>,
        settings: &MeshSettings<I>,
    ) -> Result<(I, FramedSocket<M>), HandshakeError> {
        let (io, fingerprint) = self.encrypt(io, side).await?;
        let me = &settings.hello.node_id;
        let (peer, agreement, connection) = if let Side::Dialling(dialled) = side {
            self.check_key(dialled, fingerprint)?;
            let mut hello = settings.hello.clone();
            hello.passes = self.passes(me, dialled, false);
            let (peer, agreement, connection) = hello.exchange(io).await?;
            // The caller refuses any other id, and says who has answered.
            if peer == *dialled {
                self.check_passes(&peer, &agreement.passes, &self.passes(me, &peer, true))?;
            }
            (peer, agreement, connection)
        } else {
            let check = |peer: &I, shown: &[u64]| {
                self.check_key(peer, fingerprint)?;
                self.check_passes(peer, shown, &self.passes(peer, me, false))
            };
            let reply = |peer: &I, shown: &[u64]| {
                check(peer, shown).map_or(Vec::new(), |()| self.passes(peer, me, true))
            };
            let (peer, agreement, connection) = settings.hello.answer(io, reply).await?;
            check(&peer, &agreement.passes)?;
            (peer, agreement, connection)
        };
        let limit = if self.is_guest(&peer) {
            GUEST_FRAME_LEN
        } else {
            settings.max_frame_len
        };
        Ok((peer, framed(connection, agreement, limit)))
    }
}

impl<I, M> MeshBuilder<I, M> {
    /// Admits only peers that know one of the mesh's [words](Mesh::set_words), and guests.
    pub(crate) fn guard(mut self, guard: Option<Guard<I>>) -> Self {
        self.settings.guard = guard;
        self
    }
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> Mesh<I, M> {
    /// Replaces the words. If none of them stays, they may have leaked, so all peers that they have admitted are removed.
    pub(crate) fn set_words(&mut self, words: &[u128]) {
        let guard = self.settings.guard.as_ref();
        let Some(guard) = guard.filter(|guard| guard.words != words) else {
            return;
        };
        if !guard.words.iter().any(|word| words.contains(word)) {
            self.peers.retain(|id| guard.is_guest(id));
            self.acceptor = Acceptor::new(&self.settings);
        }
        if let Some(guard) = &mut Arc::make_mut(&mut self.settings).guard {
            words.clone_into(&mut guard.words);
        }
        self.wake();
    }

    /// Whether a connection with this peer needs a word, and the mesh has none yet.
    pub(crate) fn lacks_word_for(&self, peer: &I) -> bool {
        let guard = self.settings.guard.as_ref();
        guard.is_some_and(|guard| guard.words.is_empty() && !guard.is_guest(peer))
    }
}

impl<I> fmt::Debug for Guard<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.own_suffix).finish()
    }
}

/// Whether anybody can connect with an id that has this suffix.
pub(crate) fn is_guest(suffix: &str) -> bool {
    ![KEYED, PLAIN].contains(&suffix.len())
}

/// SipHash-2-4, which is a MAC for short texts. Builds without rustls have no other one.
#[expect(
    deprecated,
    reason = "its replacement takes no key, and may change its algorithm"
)]
fn mac(word: u128, text: &[u8]) -> u64 {
    let mut hasher = std::hash::SipHasher::new_with_keys(word as u64, (word >> 64) as u64);
    hasher.write(text);
    hasher.finish()
}

/// The lowest digits of a number, the lowest first.
fn base62(mut bits: u128, len: usize) -> String {
    let digits = ('0'..='9').chain('a'..='z').chain('A'..='Z');
    let next = |_| {
        let digit = digits.clone().nth((bits % 62) as usize);
        bits /= 62;
        digit
    };
    (0..len).filter_map(next).collect()
}

#[cfg(test)]
mod tests;

//! Authenticates the replicas of one register. The **suffix** of an id says what its process must prove:
//!
//! | suffix | process | proof |
//! |---|---|---|
//! | 16 characters | a build with rustls | a secret, and to another such process the key with this fingerprint |
//! | any other | a build without rustls | a secret |
//!
//! The secrets are stored in the register, and are never sent. A hello carries a MAC of both ids under each secret instead.
//! The dialling side shows its MACs first, and dials only addresses of replicas. So an attacker can obtain only the MAC for an
//! address that it has taken over, and no other replica accepts that one.
//!
//! A peer without a valid MAC gets no hello in return. It learns no id or address, and its handshake fails. Refusing it later would be
//! unsafe: under `no_proxies`, a peer takes an unannounced close of an established connection as proof that this process has exited.
//!
//! Absent here: who may lead.

use std::hash::Hasher;
use std::sync::Arc;
use std::{fmt, io};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Mesh;
use super::builder::MeshBuilder;
use super::handshake::{HandshakeError, Side};
use super::settings::MeshSettings;
use super::sockets::Io;
#[cfg(feature = "__rustls")]
use super::{key::Key, peek::begins_tls};
use crate::codec::{CodecError, Greeted, Wire};
use crate::runtime::clock::seed;
use crate::types::id::Id;

/// The length of a suffix that is a fingerprint. It holds 95 bits, and leaves 46 bytes of an id for the name of a pod.
const KEYED_SUFFIX_LEN: usize = 16;

/// The length of the suffix in a build without rustls.
const PLAIN_SUFFIX_LEN: usize = 12;

#[derive(Clone)]
pub(crate) struct Guard<I> {
    suffix_of: fn(&I) -> &str,
    own_suffix: String,
    secrets: Vec<u128>,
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
                own_suffix: base62(key.fingerprint, KEYED_SUFFIX_LEN),
                key: Some(key),
                ..guard
            }
        };
        Ok(guard)
    }

    fn without_key(suffix_of: fn(&I) -> &str) -> Self {
        Self {
            suffix_of,
            own_suffix: base62(seed().into(), PLAIN_SUFFIX_LEN),
            secrets: Vec::new(),
            #[cfg(feature = "__rustls")]
            key: None,
        }
    }

    /// The suffix that the id of this process must have.
    pub(crate) fn own_suffix(&self) -> &str {
        &self.own_suffix
    }

    /// The fingerprint of the key that this peer must sign with. `None`: the connection with it is plain text.
    fn fingerprint_of<'a>(&self, peer: &'a I) -> Option<&'a str> {
        let suffix = (self.suffix_of)(peer);
        (suffix.len() == KEYED_SUFFIX_LEN && self.own_suffix.len() == KEYED_SUFFIX_LEN)
            .then_some(suffix)
    }

    fn check_key(&self, peer: &I, found: Option<u128>) -> Result<(), HandshakeError> {
        let found = found.map(|bits| base62(bits, KEYED_SUFFIX_LEN));
        let has_key = self.fingerprint_of(peer) == found.as_deref();
        has_key.then_some(()).ok_or(HandshakeError::Unproven {
            problem: "the peer is a different process than its id says",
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
    /// One MAC per secret for a connection between these two. With `is_reply`, the MACs are those of the side that was dialled, so
    /// that an attacker cannot answer a hello by echoing it.
    fn macs(&self, dialling: &I, dialled: &I, is_reply: bool) -> Vec<u64> {
        let text = postcard::to_vec(&(dialling, dialled, is_reply));
        let macs = text.map(|text| {
            self.secrets
                .iter()
                .map(|secret| mac(*secret, &text))
                .collect()
        });
        macs.unwrap_or_default()
    }

    /// Encrypts a connection if both sides have a key, and exchanges hellos and MACs.
    pub(super) async fn open<M: Wire>(
        &self,
        io: Box<dyn Io>,
        side: &Side<I>,
        settings: &MeshSettings<I>,
    ) -> Result<Greeted<I, Box<dyn Io>, M>, HandshakeError> {
        let (io, fingerprint) = self.encrypt(io, side).await?;
        let me = &settings.hello.node_id;
        if let Side::Dialling(dialled) = side {
            self.check_key(dialled, fingerprint)?;
            let mut hello = settings.hello.clone();
            hello.passes = self.macs(me, dialled, false);
            let (peer, agreement, connection) = hello.exchange(io).await.map_err(explain_close)?;
            // Another process may have taken over the address. The caller refuses it, with an error that names both ids.
            if peer == *dialled {
                check_macs(&agreement.passes, &self.macs(me, &peer, true))?;
            }
            Ok((peer, agreement, connection))
        } else {
            let admit = |peer: &I, shown: &[u64]| {
                self.check_key(peer, fingerprint)?;
                check_macs(shown, &self.macs(peer, me, false))?;
                Ok::<_, HandshakeError>(self.macs(peer, me, true))
            };
            settings.hello.answer(io, admit).await
        }
    }
}

/// The peer has no secret in common with this replica, and one of the two may not have read any yet.
const NO_COMMON_SECRET: HandshakeError = HandshakeError::Unproven {
    problem: "the peer has not read the same register as this replica yet, which is normal for a moment after a start or \
         an update",
    needs_owner: false,
};

fn check_macs(shown: &[u64], valid: &[u64]) -> Result<(), HandshakeError> {
    if shown.iter().any(|mac| valid.contains(mac)) {
        Ok(())
    } else if shown.is_empty() || valid.is_empty() {
        Err(NO_COMMON_SECRET)
    } else {
        Err(HandshakeError::Unproven {
            problem: "the peer has not read the same register as this replica: if it belongs to this service, give both \
                 the same register",
            needs_owner: true,
        })
    }
}

/// A replica refuses a peer by closing the connection instead of sending its hello.
fn explain_close(error: CodecError) -> HandshakeError {
    match error {
        CodecError::Truncated { have: 0, .. } => NO_COMMON_SECRET,
        CodecError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => NO_COMMON_SECRET,
        error => error.into(),
    }
}

impl<I, M> MeshBuilder<I, M> {
    /// Admits only peers that know one of the mesh's [secrets](Mesh::set_secrets).
    pub(crate) fn guard(mut self, guard: Option<Guard<I>>) -> Self {
        self.settings.guard = guard;
        self
    }
}

impl<I: Id + Serialize + DeserializeOwned, M: Wire> Mesh<I, M> {
    /// Replaces the secrets. If none of them stays, they may have leaked, so all peers that they have admitted are removed.
    pub(super) fn set_secrets(&mut self, secrets: &[u128]) {
        let guard = self.settings.guard.as_ref();
        let Some(guard) = guard.filter(|guard| guard.secrets != secrets) else {
            return;
        };
        if !guard.secrets.iter().any(|secret| secrets.contains(secret)) {
            self.peers.clear();
            self.listener.reset();
        }
        if let Some(guard) = &mut Arc::make_mut(&mut self.settings).guard {
            secrets.clone_into(&mut guard.secrets);
        }
        self.alarm.wake();
    }

    /// Whether connections need a secret, and the mesh has none yet.
    pub(super) fn lacks_secret(&self) -> bool {
        let guard = self.settings.guard.as_ref();
        guard.is_some_and(|guard| guard.secrets.is_empty())
    }
}

impl<I> fmt::Debug for Guard<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.own_suffix).finish()
    }
}

/// SipHash-2-4, which is a MAC for short texts. Builds without rustls have no other one.
#[expect(
    deprecated,
    reason = "its replacement takes no key, and may change its algorithm"
)]
fn mac(secret: u128, text: &[u8]) -> u64 {
    let mut hasher = std::hash::SipHasher::new_with_keys(secret as u64, (secret >> 64) as u64);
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

#[cfg(feature = "__rustls")]
#[cfg(test)]
mod tests;

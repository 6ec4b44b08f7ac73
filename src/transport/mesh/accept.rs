//! Passes the connections that a mesh accepts to its peers, and counts the others.
//!
//! Absent here: who is welcome.

use std::io;
use std::task::{Context, Poll, ready};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::MeshContext;
use super::handshake::{Handshake, HandshakeError, Side, handshake};
use super::listener::{Event, Listener, Turn};
use super::peers::MeshPeers;
use super::sockets::Opening;
use crate::codec::Wire;
use crate::types::id::Id;

/// Continues the handshakes, then accepts. Ready: the listener has started to fail.
pub(super) fn poll_accept<I: Id + Serialize + DeserializeOwned, M: Wire>(
    listener: &mut Listener<Opening, Handshake<I, M>>,
    peers: &mut MeshPeers<I, M>,
    mesh: &mut MeshContext<'_, I>,
    cx: &mut Context<'_>,
) -> Poll<io::Error> {
    let (settings, mut turn) = (mesh.settings, Turn::default());
    let begin = |opening, progress| handshake(opening, Side::Accepting(progress), settings);
    loop {
        match ready!(listener.poll(&mut turn, &mut mesh.endpoint.rng, cx, begin)) {
            Event::Accepted { has_evicted } => {
                mesh.stats.accepted += 1;
                mesh.stats.too_many += u64::from(has_evicted);
            }
            Event::Finished(Ok((id, socket))) => peers.welcome(id, socket, mesh),
            Event::Finished(Err(HandshakeError::Operator)) => {}
            Event::Finished(Err(error)) => report_refusal(&error, mesh),
            Event::Failed { error, is_repeat } => {
                mesh.stats.accept_failed += 1;
                if !is_repeat {
                    return Poll::Ready(error);
                }
            }
        }
    }
}

#[cold]
fn report_refusal<I: Id>(error: &HandshakeError, mesh: &mut MeshContext<'_, I>) {
    if error.needs_owner() {
        let problem = format!("refused a node that dialed this one: {error}");
        mesh.warn(None, &problem);
    } else {
        tracing::debug!(%error, "refused a connection");
    }
    mesh.stats.count_refusal(error, false);
}

#[cfg(feature = "tls")]
#[cfg(test)]
mod tests;

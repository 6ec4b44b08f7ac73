//! The entry of the fuzz target for the client protocol. A running node decodes its messages only behind a handshake.

use super::backup::Announcement;
use super::link::Link;
use super::settings::dialer;
use super::{ClusterStatus, Report, no_leader};
use crate::replicated::members::Progress;
use crate::replicated::remote::{Response, decode_request, frame};
use crate::transport::Mesh;
use crate::types::id::NodeId;

/// Decodes the bytes as each kind of message, and returns the status if they begin with reports. Not part of the public interface.
#[doc(hidden)]
#[must_use]
pub fn __decode_messages(mut bytes: &[u8]) -> Option<ClusterStatus> {
    let _ = decode_request(bytes).map(|it| frame(&it));
    let _ = postcard::from_bytes::<Response>(bytes).map(Response::into_frame);
    let _ = postcard::from_bytes::<Announcement>(bytes);
    let _ = postcard::from_bytes::<NodeId>(bytes);
    let _ = postcard::from_bytes::<Progress>(bytes);
    let mut reports = Vec::new();
    while let Some((report, rest)) = Report::decode(bytes) {
        reports.push(report);
        bytes = rest;
    }
    let dialer = dialer(&Mesh::builder("", reports.first()?.id.clone()));
    let link = |it: &Report| Link::Peer(it.id.clone(), String::new(), dialer.clone());
    let links = Vec::from_iter(reports.iter().map(link));
    let answers = Vec::from_iter(links.into_iter().zip(reports.into_iter().map(Ok)));
    no_leader(&answers);
    Some(ClusterStatus::new(&answers))
}

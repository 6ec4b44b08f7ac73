//! Decodes the commands that other releases send for a check.
//!
//! That runs the user's code, so it must not delay the node. It has a thread of its own, because the state machine can be busy for
//! longer than the sender waits. The thread starts with the first sample, so only a node in a rollout has one.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::entries::Key;
use crate::agreement::{Agreement, Finding, Undecodable, Vetting};
use crate::raft::replication::Replication;
use crate::raft::session::SessionRequest;
use crate::runtime::blocking::{self, Answer, Worker};
use crate::types::id::Id;

/// Decodes a command, and drops the result. It never panics.
pub(crate) type Decode = fn(&[u8]) -> Result<(), Undecodable>;

/// The members whose samples are being decoded, and the findings for each.
type Running<I> = (Vec<I>, Answer<Vec<Vec<Finding>>>);

#[derive(Debug)]
pub(super) struct Examiner<I> {
    decode: Decode,
    worker: Option<Worker>,
    running: Option<Running<I>>,
}

impl<I: Id> Examiner<I> {
    pub(super) fn new(decode: Decode) -> Self {
        Self {
            decode,
            worker: None,
            running: None,
        }
    }

    #[inline]
    pub(super) fn poll(
        &mut self,
        log: &Replication<I>,
        agreement: &mut Agreement<I>,
        cx: &mut Context<'_>,
    ) {
        loop {
            if let Some((members, answer)) = &mut self.running {
                let Poll::Ready(findings) = Pin::new(answer).poll(cx) else {
                    return;
                };
                for (member, findings) in members.iter().zip(findings.unwrap_or_default()) {
                    agreement.on_examined(&log.cluster(), member, findings);
                }
                self.running = None;
            }
            match agreement.vetting().map(Vetting::take_samples) {
                Some(samples) if !samples.is_empty() => self.begin(samples),
                _ => return,
            }
        }
    }

    /// If the system refuses a thread, the samples are dropped. Their senders then log that this member checks no command.
    #[cold]
    fn begin(&mut self, samples: Vec<(I, Vec<Bytes>)>) {
        let (members, samples): (Vec<_>, Vec<_>) = samples.into_iter().unzip();
        let decode = self.decode;
        let examine_all = move |proposals: Vec<Bytes>| {
            Vec::from_iter(proposals.iter().filter_map(|it| examine(decode, it)))
        };
        let work = blocking::with_context(move || samples.into_iter().map(examine_all).collect());
        self.worker = (self.worker.take()).or_else(|| Worker::start("state-samples").ok());
        self.running = self.worker.as_ref().map(|it| (members, it.run(work)));
    }
}

fn examine(decode: Decode, proposal: &Bytes) -> Option<Finding> {
    Some(Finding {
        command: Key::of(proposal)?.command()?,
        checksum: crc32fast::hash(proposal),
        error: decode(proposal.get(SessionRequest::OVERHEAD..)?).err(),
    })
}

//! [`Admin::backup`]: chooses a node, and streams its backup into a file.
//!
//! The response to [`Request::Backup`] holds an [`Announcement`]. The bytes of the file follow it, outside any frame.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::link::{Link, UNREADABLE, explain};
use super::status::Cluster;
use super::{Admin, Answer, RETRY_PAUSE, Report, failures, no_leader, reports};
use crate::replica::config::parse::tidy;
use crate::replicated::backup::{BackupWriter, Freshness, stale_warning};
use crate::replicated::remote::Request;
use crate::replicated::remote::patience::Patience;
use crate::replicated::{BackupInfo, RequestError};
use crate::runtime::blocking;
use crate::transport::ClientSocket;
use crate::types::id::NodeId;

/// The bytes go to the thread that writes the file in chunks of this size, and this many chunks can wait for it.
const CHUNK_LEN: u64 = 256 << 10;
const MAX_CHUNKS: usize = 8;

/// Follows "the backup" in an error, in place of a file's name.
const OUTPUT: &str = "to its output";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Announcement {
    pub(super) len: u64,
    /// How many entries of the node's log follow the backup.
    pub(super) later_entries: u64,
}

enum Failure {
    /// Another node may succeed.
    OfNode(String),
    Final(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Final(error)
    }
}

impl Admin {
    /// Returns an `Admin` whose backups call `progress` with the number of bytes received and the size of the file. The count starts
    /// again if a backup moves to another node.
    #[must_use]
    pub fn with_progress(&self, progress: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        Self {
            progress: Some(Arc::new(progress)),
            ..self.clone()
        }
    }

    /// Fetches a backup that includes every write that had completed before this call, verifies it, and replaces `file` by the rules of
    /// [`ReplicatedHandle::backup`](crate::replicated::ReplicatedHandle::backup).
    ///
    /// It prefers a follower, so that the leader keeps serving while the state is encoded, and tries the next node if one fails. It
    /// needs a few megabytes of memory, whatever the size of the state. A node works on one backup at a time. If all nodes are busy, this
    /// call keeps trying until its [timeout](Self::with_timeout). Dropping the future removes the temporary file.
    ///
    /// # Errors
    /// Fails if the cluster has no leader, if the state cannot be stored, or if the file cannot be written or may not be replaced. An
    /// existing file is then unchanged.
    pub async fn backup(&self, file: impl AsRef<Path>) -> io::Result<BackupInfo> {
        let writer = open(file.as_ref(), Freshness::Confirmed).await?;
        self.fetch_in_time(writer, None).await
    }

    /// Like [`backup`](Self::backup), but writes the bytes to `output`, on a thread of its own.
    ///
    /// # Errors
    /// Fails like [`backup`](Self::backup), but tries no other node once it has begun to write. The node gives up if
    /// `output` takes nothing for 10 s. Discard the output after an error.
    pub async fn backup_to(&self, output: impl Write + Send + 'static) -> io::Result<BackupInfo> {
        let writer = BackupWriter::to(
            OUTPUT.as_ref(),
            Freshness::Confirmed,
            Some(Box::new(output)),
        );
        self.fetch_in_time(Arc::new(writer), None).await
    }

    /// Fetches a backup that **can lack acknowledged writes**, from a cluster that has lost its majority. It comes from the node with the id
    /// `node`, or else from the node that has applied the most, preferring those that are ready. Otherwise it is like
    /// [`ReplicatedHandle::backup_stale`](crate::replicated::ReplicatedHandle::backup_stale).
    ///
    /// # Errors
    /// Fails if that node has no state or stays busy until the timeout, if the state cannot be stored, or if the file cannot be written or already has content.
    pub async fn backup_stale(
        &self,
        file: impl AsRef<Path>,
        node: Option<&str>,
    ) -> io::Result<BackupInfo> {
        let writer = open(file.as_ref(), Freshness::Stale).await?;
        self.fetch_in_time(writer, node).await
    }

    /// Like [`backup_stale`](Self::backup_stale), but writes the bytes to `output`, on a thread of its own.
    ///
    /// # Errors
    /// Fails like [`backup_stale`](Self::backup_stale). Discard the output after an error.
    pub async fn backup_stale_to(
        &self,
        output: impl Write + Send + 'static,
        node: Option<&str>,
    ) -> io::Result<BackupInfo> {
        let writer = BackupWriter::to(OUTPUT.as_ref(), Freshness::Stale, Some(Box::new(output)));
        self.fetch_in_time(Arc::new(writer), node).await
    }

    async fn fetch_in_time(
        &self,
        writer: Arc<BackupWriter>,
        node: Option<&str>,
    ) -> io::Result<BackupInfo> {
        let (deadline, mut logged) = (Instant::now() + self.timeout(), BTreeSet::new());
        loop {
            let mut causes = Vec::new();
            let nodes = match writer.freshness {
                Freshness::Confirmed => self.best_nodes(&mut causes).await?,
                Freshness::Stale => vec![self.stale_node(node).await.map_err(io::Error::other)?],
            };
            for link in nodes {
                let cause = match self.fetch(&link, &writer).await {
                    Ok(info) => return Ok(info),
                    Err(Failure::Final(error)) => return Err(error),
                    Err(Failure::OfNode(cause)) => format!("{link}: {cause}"),
                };
                if !writer.can_retry() {
                    return Err(io::Error::other(format!(
                        "the backup is incomplete: {cause}"
                    )));
                }
                if logged.insert(cause.clone()) {
                    tracing::warn!("the backup has failed at {cause:?}");
                }
                causes.push(cause);
            }
            if Instant::now() >= deadline {
                return Err(io::Error::other(format!(
                    "cannot fetch a backup: {}",
                    causes.join("; ")
                )));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The nodes to try. If there are none at the moment, it adds the cause.
    async fn best_nodes(&self, causes: &mut Vec<String>) -> io::Result<Vec<Link>> {
        let is_best = |it: &Report| it.unready.is_none() && it.leader.is_some() && !it.is_leader();
        let answers = self.survey(self.search_time(), is_best).await;
        let mut answers = answers.map_err(io::Error::other)?;
        if !reports(&answers).any(|(_, it)| it.leader.is_some()) {
            causes.push(no_leader(&answers) + ": a stale backup needs none");
            return Ok(Vec::new());
        }
        // The search ends early, so a node that has not answered yet can still be the one that works.
        answers.sort_by_key(|(_, answer)| match answer {
            Ok(it) if it.unready.is_none() => (0, it.is_leader()),
            Err(_) => (1, false),
            Ok(it) => (2, !it.is_leader()),
        });
        let cluster = Cluster::of(&answers);
        let is_ours = |it: &&Answer| !it.1.as_ref().is_ok_and(|it| cluster.is_foreign(it));
        Ok(answers
            .iter()
            .filter(is_ours)
            .map(|it| it.0.clone())
            .collect())
    }

    /// The named node, or else the one with the most recent state.
    async fn stale_node(&self, node: Option<&str>) -> Result<Link, String> {
        let node = node.map(tidy);
        let is_named = |link: &&Link| node.is_some() && link.id().map(NodeId::as_str) == node;
        if let Some(link) = self.links.iter().find(is_named) {
            return Ok(link.clone());
        }
        let answers = self.survey(self.search_time(), |_| false).await?;
        if let Some(node) = node {
            let link = answers.iter().map(|(link, _)| link).find(is_named).cloned();
            return link
                .ok_or_else(|| format!("{node:?} is neither a member nor in the peer list"));
        }
        let cluster = Cluster::of(&answers);
        // A node whose state differs from that of a majority is not ready, however much it has applied.
        let rank = |it: &Report| (!cluster.is_foreign(it), it.unready.is_none(), it.applied);
        let best = reports(&answers).min_by_key(|(_, it)| Reverse(rank(it)));
        if answers.iter().any(|(_, it)| it.is_err()) {
            tracing::warn!(
                "a silent node may have a newer state: {}",
                failures(&answers)
            );
        }
        (best.map(|(link, _)| link.clone())).ok_or_else(|| failures(&answers))
    }

    async fn fetch(&self, link: &Link, writer: &Arc<BackupWriter>) -> Result<BackupInfo, Failure> {
        let is_stale = writer.freshness == Freshness::Stale;
        let request = Request::Backup { is_stale };
        let asked = link.ask(&self.service, &request, self.max_silence()).await;
        let (content, mut socket) = asked.map_err(|error| match error {
            RequestError::Invalid(cause) => Failure::Final(io::Error::other(cause)),
            error => Failure::OfNode(error.cause().to_owned()),
        })?;
        let announced = postcard::from_bytes::<Announcement>(&content);
        let announced = announced.map_err(|_| Failure::OfNode(UNREADABLE.to_owned()))?;

        let (chunks, arrived) = mpsc::channel(MAX_CHUNKS);
        let (from, to, part) = (
            Arrivals(arrived, Bytes::new()),
            Arc::clone(writer),
            writer.name_part(),
        );
        // If this future is dropped, the process may exit before the thread can remove the temporary file.
        let _removal = part.clone();
        let written = blocking::run("state-backup", move || to.write(from, part))?;
        let received = self.receive(&mut socket, announced.len, chunks).await;
        drop(socket);
        // The temporary file is gone when the writer has ended.
        let written = written.await.map_err(io::Error::other)?;
        received.map_err(|error| Failure::OfNode(explain(&error)))?;
        let info = written.map_err(|error| match error.kind() {
            io::ErrorKind::Interrupted => Failure::OfNode(error.to_string()),
            _ => Failure::Final(error),
        })?;
        if is_stale {
            let warning = stale_warning(info.index, announced.later_entries);
            tracing::warn!(node = %link, file = ?writer.file, "{warning}");
        }
        Ok(info)
    }

    /// Passes `len` bytes to the writer, or fewer if that fails.
    async fn receive(
        &self,
        socket: &mut ClientSocket,
        len: u64,
        chunks: mpsc::Sender<Bytes>,
    ) -> io::Result<()> {
        let mut received = 0;
        while received < len
            && let Ok(place) = chunks.reserve().await
        {
            // The wait for the disk does not count as the node's silence.
            let mut patience = Patience::new(self.max_silence(), None);
            let size = CHUNK_LEN.min(len - received);
            let (mut chunk, mut rest) = (Vec::with_capacity(size as usize), socket.take(size));
            while rest.limit() > 0 {
                if patience.wait(rest.read_buf(&mut chunk)).await?? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            place.send(chunk.into());
            received += size;
            if let Some(progress) = &self.progress {
                progress(received, len);
            }
        }
        Ok(())
    }
}

async fn open(file: &Path, freshness: Freshness) -> io::Result<Arc<BackupWriter>> {
    let path = file.to_owned();
    let writer = blocking::run("state-backup", move || BackupWriter::new(&path, freshness))?;
    writer.await.map_err(io::Error::other)?.map(Arc::new)
}

/// The chunks that have arrived, and the unread part of the oldest one. Reading it blocks.
struct Arrivals(mpsc::Receiver<Bytes>, Bytes);

impl Read for Arrivals {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.blocking_recv().unwrap_or_default();
        }
        (&mut self.1).reader().read(buffer)
    }
}

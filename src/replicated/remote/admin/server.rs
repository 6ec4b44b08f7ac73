//! Answers the operators that a node's mesh has admitted.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use serde::Serialize;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::backup::Announcement;
use super::link::Link;
use crate::leadership::Leadership;
use crate::replicated::RequestError;
use crate::replicated::backup::{Backup, Freshness};
use crate::replicated::control::ControlHandle;
use crate::replicated::remote::patience::Patience;
use crate::replicated::remote::{
    KEEPALIVE_INTERVAL, Request, Response, SEND_TIMEOUT, decode_request, frame, receive, send,
    send_frame,
};
use crate::replicated::untyped::UntypedHandle;
use crate::runtime::blocking;
use crate::transport::ClientSocket;
use crate::types::id::NodeId;

/// How many operators are served at once, and how many more can wait.
const MAX_OPERATORS: usize = 32;

/// How long a node may take to describe itself. It is shorter than the wait of a status, so that the cause arrives in time.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the operators of one node. Its thread starts with the first operator, because most nodes rarely see one.
pub(in crate::replicated) struct OperatorServer {
    admitted: mpsc::Sender<ClientSocket>,
    /// Until the first operator has arrived.
    unstarted: Option<(Node, mpsc::Receiver<ClientSocket>)>,
}

impl OperatorServer {
    pub(in crate::replicated) fn new(
        handle: UntypedHandle,
        control: ControlHandle,
        (id, leadership): (NodeId, Leadership),
    ) -> Self {
        let (admitted, sockets) = mpsc::channel(MAX_OPERATORS);
        let node = Node {
            handle,
            control,
            id,
            leadership,
        };
        let unstarted = Some((node, sockets));
        Self {
            admitted,
            unstarted,
        }
    }

    /// Where the mesh sends the connections.
    pub(in crate::replicated) fn entrance(&self) -> mpsc::Sender<ClientSocket> {
        self.admitted.clone()
    }

    /// Call it after each poll of the mesh.
    pub(in crate::replicated) fn start_if_needed(&mut self) {
        if let Some((node, sockets)) = self.unstarted.take_if(|it| !it.1.is_empty())
            && let Err(error) = blocking::isolate("state-operators", node.serve_all(sockets))
        {
            tracing::error!(
                "this node serves no operators until it restarts, because it cannot start a thread: {error}"
            );
        }
    }
}

struct Node {
    handle: UntypedHandle,
    control: ControlHandle,
    id: NodeId,
    leadership: Leadership,
}

/// The content of a response, and the backup that follows it.
type Reply = (Bytes, Option<Backup>);

impl Node {
    async fn serve_all(self, mut sockets: mpsc::Receiver<ClientSocket>) {
        let sockets = stream::poll_fn(|cx| sockets.poll_recv(cx));
        let serving = sockets.for_each_concurrent(MAX_OPERATORS, |socket| async {
            if let Err(error) = self.serve(socket).await {
                tracing::debug!(%error, "an operator's connection has ended");
            }
        });
        select(pin!(self.handle.ended()), pin!(serving)).await;
    }

    async fn serve(&self, mut socket: ClientSocket) -> io::Result<()> {
        let mut patience = Patience::new(SEND_TIMEOUT, Some(Instant::now() + SEND_TIMEOUT));
        let len = patience.wait(socket.read_u32()).await??;
        let request = decode_request(&receive(&mut socket, len, 0, &mut patience).await?);
        // The hello has told the operator the name of the service.
        let mut reply = pin!(self.respond(request.map(|(request, _)| request)));
        let reply = loop {
            let closed = timeout(KEEPALIVE_INTERVAL, socket.read_u8());
            match select(&mut reply, pin!(closed)).await {
                Either::Left((reply, _)) => break reply,
                Either::Right((Ok(_), _)) => return Err(io::Error::other("it has given up")),
                Either::Right((Err(_), _)) => {}
            }
            timeout(SEND_TIMEOUT, send_frame(&mut socket, &0_u32.to_be_bytes())).await??;
        };
        let (result, backup) = match reply {
            Ok((content, backup)) => (Ok(Some(content)), backup),
            Err(error) => (Err(error), None),
        };
        let response = frame(&Response {
            node: self.id.clone(),
            leader: self.leadership.state().leader().cloned(),
            result,
        })?;
        let mut patience = Patience::new(SEND_TIMEOUT, None);
        send(&mut socket, &response, &mut patience).await?;
        if let Some(backup) = backup {
            let sent = async {
                let [header, snapshot, checksum] = backup.pieces.clone();
                for piece in [header, snapshot] {
                    send(&mut socket, &piece, &mut patience).await?;
                }
                // The operator's next backup must not find this node busy with this one.
                drop(backup);
                send(&mut socket, &checksum, &mut patience).await
            };
            sent.await.inspect_err(|error| {
                tracing::warn!("an operator has not received all of its backup: {error}");
            })?;
            tracing::info!("sent a backup to an operator");
        }
        Ok(())
    }

    async fn respond(&self, request: Option<Request>) -> Result<Reply, RequestError> {
        let content = match request {
            Some(Request::Status) => self.control.report().await?.encode(),
            Some(Request::Members(change)) => encode(&self.control.change(change).await?),
            Some(Request::Transfer { to }) => encode(&self.control.transfer(to).await?),
            Some(Request::Backup { is_stale }) => return self.back_up(is_stale).await,
            _ => Err(RequestError::Invalid(
                "the node does not know this request of an operator: upgrade the node".to_owned(),
            )),
        };
        Ok((content?, None))
    }

    async fn back_up(&self, is_stale: bool) -> Result<Reply, RequestError> {
        let busy = || RequestError::Unavailable("the node is busy with another backup".to_owned());
        let turn = Arc::clone(&self.handle.shared.backups).try_acquire_owned();
        let freshness = match is_stale {
            true => Freshness::Stale,
            false => self
                .handle
                .check_confirmed()
                .map(|()| Freshness::Confirmed)?,
        };
        let backup = self
            .handle
            .encode_backup(freshness, turn.map_err(|_| busy())?)
            .await?;
        let announcement = Announcement {
            len: backup.pieces.iter().map(|it| it.len() as u64).sum(),
            later_entries: backup.later_entries,
        };
        Ok((encode(&announcement)?, Some(backup)))
    }
}

/// The content of the response to a client's [`Request::Status`].
pub(in crate::replicated) async fn own_report(
    handle: &UntypedHandle,
) -> Result<Bytes, RequestError> {
    let mut links = handle.admin.iter().flat_map(|it| it.links.iter());
    let control = links.find_map(|link| match link {
        Link::Local(.., control) => Some(control),
        _ => None,
    });
    let control = control.ok_or_else(|| RequestError::Invalid(super::NOT_REPLICATED.to_owned()))?;
    let unpolled = "the node is not being polled: look for a call that blocks its task";
    let report = timeout(REPORT_TIMEOUT, control.report()).await;
    (report.map_err(|_| RequestError::Unavailable(unpolled.to_owned()))??).encode()
}

pub(super) fn encode(content: &impl Serialize) -> Result<Bytes, RequestError> {
    let encoded = postcard::serialize_with_flavor(content, Vec::new());
    (encoded.map(Bytes::from)).map_err(|error| RequestError::Invalid(error.to_string()))
}

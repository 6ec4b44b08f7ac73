//! [`Link`]: the way to one node, and one request on it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use tokio::io::AsyncReadExt;

use super::settings::dialer;
use super::{Report, contact};
use crate::replicated::RequestError;
use crate::replicated::control::ControlHandle;
use crate::replicated::remote::patience::Patience;
use crate::replicated::remote::{MAX_REQUEST, Request, Response, frame, receive, send};
use crate::replicated::untyped::MAX_TIMEOUT;
use crate::transport::{ClientSecret, ClientSocket, DialError, Mesh, OperatorDialer};
use crate::types::id::NodeId;

#[derive(Clone)]
pub(super) enum Link {
    /// The node in this process, with its address in the peer list.
    Local(NodeId, Option<String>, ControlHandle),
    Peer(NodeId, String, Arc<OperatorDialer>),
    /// A member at an address that another node has reported.
    Learned(NodeId, String, Arc<OperatorDialer>),
    /// A node without a peer list, with the directory that has its [`contact`] file.
    Single(NodeId, PathBuf, Arc<OperatorDialer>),
    /// An address for clients, which may lead to any node.
    Client(String, ClientSecret),
}

impl Link {
    pub(super) fn id(&self) -> Option<&NodeId> {
        match self {
            Self::Local(id, ..)
            | Self::Peer(id, ..)
            | Self::Learned(id, ..)
            | Self::Single(id, ..) => Some(id),
            Self::Client(..) => None,
        }
    }

    pub(super) fn address(&self) -> Option<&str> {
        match self {
            Self::Local(_, address, _) => address.as_deref(),
            Self::Peer(_, address, _) | Self::Learned(_, address, _) | Self::Client(address, _) => {
                Some(address)
            }
            Self::Single(..) => None,
        }
    }

    pub(super) fn is_learned(&self) -> bool {
        matches!(self, Self::Learned(..))
    }

    /// The caller limits the time.
    pub(super) async fn report(&self, service: &str) -> Result<Report, String> {
        let cause = |error: RequestError| error.cause().to_owned();
        if let Self::Local(.., control) = self {
            return control.report().await.map_err(cause);
        }
        let asked = self.ask(service, &Request::Status, MAX_TIMEOUT).await;
        let (report, _) = asked.map_err(cause)?;
        let report = Report::decode(&report).map(|(it, _)| it);
        report.ok_or_else(|| UNREADABLE.to_owned())
    }

    /// Returns the content of the response, and the connection. The error is `Unknown` if the request was sent but not answered.
    pub(super) async fn ask(
        &self,
        service: &str,
        request: &Request,
        max_silence: Duration,
    ) -> Result<(Bytes, ClientSocket), RequestError> {
        let mut patience = Patience::new(max_silence, None);
        let unsent = |error| RequestError::Unavailable(explain(&error));
        let dialled = patience.wait(self.dial(service)).await.map_err(unsent)?;
        let mut socket = dialled.map_err(RequestError::Unavailable)?;
        let request = frame(&(request, service)).map_err(unsent)?;
        (send(&mut socket, &request, &mut patience).await).map_err(unsent)?;
        let response = async {
            let mut len = 0;
            // A keepalive has the length 0.
            while len == 0 {
                len = patience.wait(socket.read_u32()).await??;
            }
            receive(&mut socket, len, MAX_REQUEST, &mut patience).await
        };
        let response = response.await;
        let response = response.map_err(|error| RequestError::Unknown(explain(&error)))?;
        let response = postcard::from_bytes::<Response>(&response);
        let response = response.map_err(|_| RequestError::Unknown(UNREADABLE.to_owned()))?;
        Ok((response.result?.unwrap_or_default(), socket))
    }

    async fn dial(&self, service: &str) -> Result<ClientSocket, String> {
        match self {
            Self::Local(..) => Err("this node needs no connection to itself".to_owned()),
            Self::Peer(id, address, dialer) | Self::Learned(id, address, dialer) => dialer.dial(id, address).await,
            Self::Single(id, directory, configured) => match contact::read(directory).await? {
                (address, Some(secret)) => {
                    let dialer = dialer(&Mesh::builder(service, id.clone()).secret(secret));
                    dialer.dial(id, &address).await
                }
                (address, None) => configured.dial(id, &address).await,
            },
            Self::Client(address, secret) => match secret.dial(address.as_str().into()).await {
                Ok(socket) => Ok(socket),
                Err(DialError::Failed(cause)) => Err(cause),
                Err(DialError::Refused) => Err(
                    "the node does not accept the secret: use its client secret, and its address for clients".to_owned(),
                ),
            },
        }
    }
}

pub(super) const UNREADABLE: &str = "the node's response is unreadable: upgrade this program";

pub(super) fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::TimedOut => "the node has fallen silent".to_owned(),
        io::ErrorKind::UnexpectedEof => "the node has closed the connection".to_owned(),
        _ => error.to_string(),
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(id, ..) | Self::Single(id, ..) => write!(f, "{id}"),
            Self::Peer(id, address, _) | Self::Learned(id, address, _) => {
                write!(f, "{id} at {address}")
            }
            Self::Client(address, _) => f.write_str(address),
        }
    }
}

//! Connections of operators, such as `streamraft status`, to the port on which a node listens for its peers.
//!
//! ```text
//!   operator ◀──── TLS and proofs, as between peers ────▶ node
//!            ◀──── the node's hello ─────────────────────
//!            ───── `REQUEST` instead of a hello ─────────▶
//!            ◀──── one byte: `ADMITTED`, or a refusal ───
//! ```
//!
//! An operator claims no id, so it never displaces a peer. To a mesh without a gate, `REQUEST` is just no hello, and it closes the connection.
//!
//! Absent here: what is said on an admitted connection.

use std::sync::Arc;

use bytes::Buf;
use futures_util::StreamExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::codec::{Framed, FramedParts, FramedRead};

use super::handshake::HandshakeError;
use super::route::Route;
use super::secret::Secrets;
use super::settings::MeshSettings;
use super::sockets::Io;
use super::tls::Authenticator;
use super::{ClientSocket, Mesh, MeshBuilder, peek, system};
use crate::codec::{CodecError, Greeted, Hello, HelloCodec, Wire};
use crate::types::id::{Id, NodeId};

/// As the length of a hello, these bytes are far too large, so the decoder reports them at once.
const REQUEST: [u8; 4] = *b"\xf5sro";

const ADMITTED: u8 = 0;
const NEEDS_SECRET: u8 = 1;
const NEEDS_CERTIFICATE: u8 = 2;
const BUSY: u8 = 3;

/// Passes the connections of operators from a mesh to their server.
#[derive(Clone, Debug)]
pub(super) struct OperatorGate<I> {
    /// `None`: the node admits no operators.
    admitted: Option<mpsc::Sender<ClientSocket>>,
    /// A CA may also sign for other services, so only the certificates of these nodes count.
    listed: Vec<I>,
}

impl MeshBuilder {
    /// Sends the connections of operators to `admitted`.
    ///
    /// Any admitted peer can already vote and read the state. That does not hold for a single node, so such a node needs a
    /// secret, or every local user could fetch its state.
    pub(crate) fn admit_operators(
        &mut self,
        admitted: mpsc::Sender<ClientSocket>,
        listed: &[NodeId],
    ) {
        let is_open = listed.len() > 1 || self.has_credentials();
        let me = std::slice::from_ref(&self.settings.hello.node_id);
        self.settings.operators = Some(OperatorGate {
            admitted: is_open.then_some(admitted),
            listed: [listed, me].concat(),
        });
    }

    /// Whether the mesh admits only those who prove a secret or a certificate.
    pub(crate) fn has_credentials(&self) -> bool {
        let secrets = self.settings.secrets();
        self.settings.tls.is_some() || secrets.is_some_and(|it| !it.allows_plain())
    }
}

impl<M: Wire> Mesh<NodeId, M> {
    /// Accepts the certificates of this node and of its current peers from operators.
    pub(crate) fn admit_operators_of_peers(&mut self) {
        let ids = self
            .peers()
            .map(|(id, _)| id)
            .chain([&self.hello().node_id]);
        let ids = ids.cloned().collect();
        if let Some(gate) = &mut Arc::make_mut(&mut self.settings).operators {
            gate.listed = ids;
        }
    }
}

impl<I: Id + Serialize + DeserializeOwned> OperatorGate<I> {
    /// Exchanges the hellos on an accepted connection, unless an operator has dialled. `is_certified` says whether the other side may
    /// act for a node.
    pub(super) async fn greet<M: Wire>(
        &self,
        mut io: Box<dyn Io>,
        settings: &MeshSettings<I>,
        is_certified: impl Fn(&I) -> bool,
    ) -> Result<Greeted<I, Box<dyn Io>, M>, HandshakeError> {
        match settings.hello.exchange::<M, _>(&mut io).await {
            Ok((peer, agreement, borrowed)) => {
                let FramedParts {
                    codec, read_buf, ..
                } = borrowed.into_parts();
                let mut parts = FramedParts::new::<M>(io, codec);
                parts.read_buf = read_buf;
                return Ok((peer, agreement, Framed::from_parts(parts)));
            }
            Err(CodecError::NotHello { start }) if start == REQUEST => {}
            Err(error) => return Err(error.into()),
        }
        let place = match &self.admitted {
            None => Err(NEEDS_SECRET),
            Some(_) if !self.listed.iter().any(is_certified) => Err(NEEDS_CERTIFICATE),
            Some(admitted) => admitted.try_reserve().map_err(|_| BUSY),
        };
        let verdict = place.as_ref().map_or_else(|it| *it, |_| ADMITTED);
        io.write_u8(verdict).await?;
        io.flush().await?;
        if let Ok(place) = place {
            peek::unwrap(&mut io);
            place.send(io);
        }
        Err(HandshakeError::Operator)
    }
}

/// Dials nodes as an operator, with the secret or the certificate of a node.
#[derive(Clone, Debug)]
pub(crate) struct OperatorDialer {
    cluster: String,
    payload: &'static str,
    secrets: Option<Secrets>,
    tls: Option<Authenticator<NodeId>>,
}

impl OperatorDialer {
    /// For the nodes of this mesh, which carries the messages `M`.
    pub(crate) fn new<M: Wire>(mesh: &MeshBuilder) -> Self {
        Self {
            cluster: mesh.settings.hello.cluster.clone(),
            payload: M::NAME,
            secrets: mesh.settings.secrets().cloned(),
            tls: mesh.settings.tls.clone(),
        }
    }

    /// Returns a connection on which the node expects a request, or the reason why there is none.
    pub(crate) async fn dial(&self, id: &NodeId, address: &str) -> Result<ClientSocket, String> {
        let (mut io, is_plain) = self.connect(id, address).await.map_err(|it| match it {
            HandshakeError::Unproven { .. } => {
                "the node does not accept the secret: use the peers' secret of this service, and the node's address for peers".to_owned()
            }
            error => error.to_string(),
        })?;
        // A node with a secret is silent until it has seen the first bytes. With TLS, the request waits for the hello, because the node
        // could otherwise read it, and close the connection, before it has sent its hello.
        if is_plain {
            request(&mut io).await.map_err(|it| it.to_string())?;
        }
        let mut hello = FramedRead::new(&mut io, HelloCodec::<NodeId>::new());
        self.check(hello.next().await, id)?;
        let mut rest = hello.read_buffer_mut().split();
        let verdict = async {
            if !is_plain {
                request(&mut io).await?;
            }
            match rest.try_get_u8() {
                Ok(verdict) => Ok(verdict),
                Err(_) => io.read_u8().await,
            }
        };
        let refusal = match verdict.await {
            Ok(ADMITTED) => return Ok(io),
            Ok(NEEDS_SECRET) => {
                "a single node with a fixed port serves operators only if it has a peers' secret other than `none`: give it one from `openssl rand -hex 32`"
            }
            Ok(NEEDS_CERTIFICATE) => {
                "the certificate belongs to no node of the peer list: use that of a node"
            }
            Ok(BUSY) => "the node is busy with other operators: try again",
            Ok(_) => {
                "the node has refused the connection for an unknown reason: upgrade this program"
            }
            Err(_) => {
                "the node has closed the connection: check that it is a `Replicated`, and try again"
            }
        };
        Err(refusal.to_owned())
    }

    /// Also returns whether the connection lacks TLS.
    async fn connect(
        &self,
        id: &NodeId,
        address: &str,
    ) -> Result<(Box<dyn Io>, bool), HandshakeError> {
        let plain = || system::dial(address.into(), &Route::default());
        let io = plain().await?;
        match (&self.tls, &self.secrets) {
            (Some(tls), _) => Ok((tls.dial(io, id).await?.0, false)),
            (None, Some(secrets)) => match secrets.dial(io).await {
                Err(HandshakeError::RetryPlain) => Ok((plain().await?, true)),
                secured => Ok((secured?, false)),
            },
            (None, None) => Ok((io, true)),
        }
    }

    fn check(&self, hello: Option<Result<Hello, CodecError>>, id: &NodeId) -> Result<(), String> {
        let problem = match hello {
            Some(Ok(hello)) if hello.cluster != self.cluster => format!(
                "the node belongs to the service {:?}, not to {:?}: correct the name or the peer list",
                hello.cluster, self.cluster
            ),
            Some(Ok(hello)) if hello.payload != self.payload => {
                "the node has no replicated state: check the peer list".to_owned()
            }
            Some(Ok(hello)) if hello.node_id != *id => format!(
                "the node at this address is {:?}: correct the peer list",
                hello.node_id.as_str()
            ),
            Some(Ok(_)) => return Ok(()),
            Some(Err(error)) => {
                format!("{error}: check the address, and the secret or the certificates")
            }
            None => "the node has closed the connection: check the secret or the certificates"
                .to_owned(),
        };
        Err(problem)
    }
}

async fn request(io: &mut Box<dyn Io>) -> std::io::Result<()> {
    io.write_all(&REQUEST).await?;
    io.flush().await
}

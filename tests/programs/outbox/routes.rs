//! Each node's route to the database, which a test can cut in the middle of a transaction.

use std::net::SocketAddr;

use support::PATIENCE;
use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

#[derive(Clone, Copy, PartialEq)]
enum State {
    Open,
    /// The next node that commits is cut off.
    Armed,
    /// This node's bytes are held back in both directions, on new connections too. Neither side gets an error.
    Cut(usize),
}

pub(super) struct Routes(watch::Sender<State>);

impl Routes {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(State::Open))
    }

    /// Returns the address at which this node reaches the database.
    pub(super) async fn add(&self, node: usize, database: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, state) = (listener.local_addr().unwrap(), self.0.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(database).await.unwrap();
                let [(from_client, to_client), (from_server, to_server)] =
                    [client, server].map(|socket| {
                        socket.set_nodelay(true).unwrap();
                        socket.into_split()
                    });
                tokio::spawn(pass(node, state.clone(), from_client, to_server));
                tokio::spawn(pass(node, state.clone(), from_server, to_client));
            }
        });
        address
    }

    /// Runs `cause`, and cuts off the next node that commits, before its commit reaches the database. Returns that node.
    pub(super) async fn cut_at_commit(&self, cause: impl Future) -> usize {
        self.0.send_replace(State::Armed);
        cause.await;
        let mut states = self.0.subscribe();
        let cut = timeout(PATIENCE, states.wait_for(|state| *state != State::Armed));
        let State::Cut(node) = *cut.await.expect("a commit").unwrap() else {
            unreachable!("only `heal` opens the routes");
        };
        node
    }

    /// Delivers the bytes that were held back.
    pub(super) fn heal(&self) {
        self.0.send_replace(State::Open);
    }
}

async fn pass(
    node: usize,
    state: watch::Sender<State>,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut states, mut buffer) = (state.subscribe(), [0; 8192]);
    loop {
        let length = from.read(&mut buffer).await.unwrap_or(0);
        let bytes = &buffer[..length];
        if bytes == b"Q\0\0\0\x0bCOMMIT\0" && *state.borrow() == State::Armed {
            state.send_replace(State::Cut(node));
        }
        let _ = states.wait_for(|state| *state != State::Cut(node)).await;
        if bytes.is_empty() {
            return Ok(());
        }
        to.write_all(bytes).await?;
    }
}

//! Real sockets: their options, silent clients, and a process that has no free file descriptors.

use std::net::SocketAddr;

use futures::prelude::*;
use streamraft::codec::Hello;
use streamraft::transport::{Acceptor, Dialer, PeerSocket};
use support::PATIENCE;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

async fn bind() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn has_nodelay(socket: &PeerSocket) -> bool {
    let socket = socket.downcast_ref::<TcpStream>().expect("TCP");
    socket.nodelay().unwrap()
}

#[tokio::test]
async fn silent_clients_do_not_keep_a_restarting_peer_out() {
    let (listener, address) = bind().await;
    let (one, two) = (Hello::new("", 1), Hello::new("", 2));
    // No silent client times out, so only eviction makes room.
    let acceptor = Acceptor::new(listener, |socket| one.handshake(socket));
    let mut acceptor = acceptor.max_pending(4).handshake_timeout(10 * PATIENCE);
    let restarts = async {
        for _ in 0..3 {
            let connects = [(); 6].map(|()| TcpStream::connect(address));
            let _silent = future::try_join_all(connects).await.unwrap();
            let mut dialer = Dialer::new(|_, socket| two.handshake(socket)).peers([(1, address)]);
            dialer = dialer.handshake_timeout(PATIENCE);
            let (accepted, dialed) = tokio::join!(acceptor.next(), dialer.next());
            let (accepted, dialed) = (accepted.unwrap(), dialed.unwrap());
            assert_eq!((accepted.0, dialed.0), (2, 1));
            assert!(has_nodelay(accepted.1.get_ref()) && has_nodelay(dialed.1.get_ref()));
        }
    };
    timeout(PATIENCE, restarts).await.expect("the peer gets in");
}

#[cfg(unix)]
mod without_descriptors {
    use std::cell::Cell;
    use std::fs::File;
    use std::pin::pin;

    use streamraft::codec::{CodecError, FrameCodec};
    use streamraft::transport::Router;
    use streamraft::{Config, Message, TinyRaft};
    use support::program::in_own_process;
    use support::traces::listen;
    use tokio::io::{AsyncRead, AsyncWrite};
    use tokio::time::{Instant, sleep};
    use tokio_util::codec::Framed;
    use tracing::Level;

    use super::*;
    use crate::streams::MS;

    /// Runs two nodes in one task, while the listener of the first one fails.
    async fn keeps_a_leader<S, T: AsyncRead + AsyncWrite + Unpin>(
        accept: impl FnOnce(TcpListener) -> S,
    ) where
        S: Stream<Item = (u64, Connection<T>)>,
    {
        let (listener, address) = bind().await;
        let last_accepted = Cell::new(0);
        let accepted = accept(listener).inspect(|(id, _)| last_accepted.set(*id));
        let dialed = Dialer::new(|_, socket| greet(2, socket)).peers([(1, address)]);
        let node = |id| TinyRaft::new(Config::with_id(id, [1, 2]).unwrap()).unwrap();
        let (one, two) = (node(1), node(2));
        let views = [one.leadership(), two.leadership()];
        let elected = || future::select_all(views.iter().map(|view| view.elected().boxed()));
        let one = one.over(Router::from_connections(accepted).idle_timeout(PATIENCE));
        let two = two.over(Router::from_connections(dialed).idle_timeout(PATIENCE));
        let mut nodes = pin!(future::join(one.count(), two.count()));
        let polls = Cell::new(0);
        let nodes = future::poll_fn(|cx| {
            polls.set(polls.get() + 1);
            nodes.as_mut().poll(cx)
        });
        let story = async {
            elected().await;
            // Nothing is accepted between these lines, because they do not wait.
            let client = std::net::TcpStream::connect(address).unwrap();
            let files: Vec<_> = (0..64)
                .map_while(|_| File::open("/dev/null").ok())
                .collect();
            let (since, polls_before) = (Instant::now(), polls.get());
            // Any lease from before has expired after this time.
            sleep(1_500 * MS).await;
            elected().await;
            let polls = polls.get() - polls_before;
            assert!(polls < 2 * since.elapsed().as_millis(), "{polls} polls");

            drop((client, files));
            let dialer = Dialer::new(|_, socket| greet(3, socket)).peers([(1, address)]);
            let _connection = dialer.into_future().await;
            while last_accepted.get() != 3 {
                sleep(MS).await;
            }
        };
        tokio::select! {
            _ = nodes => panic!("the nodes have ended"),
            told = timeout(PATIENCE, story) => told.unwrap(),
        }
    }

    type Connection<T> = Framed<T, FrameCodec<Message<u64>>>;

    async fn greet<T: AsyncRead + AsyncWrite + Unpin>(
        me: u64,
        socket: T,
    ) -> Result<(u64, Connection<T>), CodecError> {
        let (peer, framed) = Hello::new("", me).handshake(socket).await?;
        Ok((peer, framed.map_codec(FrameCodec::new)))
    }

    #[tokio::test]
    async fn an_acceptor_neither_spins_nor_costs_leadership() {
        if in_own_process(64) {
            let (log, _guard) = listen(Level::WARN);
            keeps_a_leader(|listener| Acceptor::new(listener, |socket| greet(1, socket))).await;
            assert_eq!(log.count("cannot accept connections"), 1);
        }
    }

    #[tokio::test]
    async fn a_stream_that_skips_errors_neither_spins_nor_costs_leadership() {
        if in_own_process(64) {
            keeps_a_leader(|listener| {
                let accepts = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some));
                accepts.filter_map(async |it| greet(1, it.ok()?.0).await.ok())
            })
            .await;
        }
    }
}

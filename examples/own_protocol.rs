//! The election inside an application's own protocol. One variant of the application's `Packet` carries the node's messages over the
//! connections that the application already has. Run it with `cargo run --example own_protocol`, and append `-- 1000000` for more packets.
//!
//! `share` and `serve` are the part to copy. `application` adds a codec, and dials and redials over TCP. `story` floods the connections
//! of three nodes, and then kills, restarts, freezes and stops their leaders.

use futures::channel::mpsc::{Receiver, Sender, channel};
use futures::{prelude::*, stream::PollNext};
use streamraft::{Inbound::FromNode, Message, TinyRaft, transport::Router};

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A peer's id, and the node's ends of the connection to that peer.
type Link = (u64, Sender<Message<u64>>, Receiver<Message<u64>>);

#[derive(serde::Serialize, serde::Deserialize)]
enum Packet {
    Chat(String),
    Election(Message<u64>),
}

/// Runs one connection until it ends. `outbox` and `inbox` are the application's own channels.
async fn share<E: std::error::Error + Send + Sync + 'static>(
    peer: u64,
    socket: impl Stream<Item = Result<Packet, E>> + Sink<Packet, Error = E>,
    (outbox, mut inbox): (Receiver<String>, Sender<String>),
    mut links: Sender<Link>,
) -> Result<(), Failure> {
    let ((to_peer, from_node), (mut to_node, from_peer)) = (channel(0), channel(0));
    links.send((peer, to_peer, from_peer)).await?;
    let (election, chat) = (from_node.map(Packet::Election), outbox.map(Packet::Chat));
    let packets = stream::select_with_strategy(election, chat, |(): &mut ()| PollNext::Left);
    let (writer, mut reader) = socket.split();
    let read = async {
        while let Some(packet) = reader.try_next().await? {
            match packet {
                Packet::Chat(text) => inbox.send(text).await?,
                Packet::Election(message) => _ = to_node.send(message).await, // the node may have stopped
            }
        }
        Ok(())
    };
    tokio::select! {
        Err(error) = packets.map(Ok).forward(writer) => Err(error.into()),
        ended = read => ended,
    }
}

/// Runs the node until `stop` resolves. It never waits for a connection.
async fn serve(
    node: TinyRaft<u64>,
    mut links: Receiver<Link>,
    stop: impl Future,
) -> Result<(), Failure> {
    let mut node = node.stop_on(stop);
    let (mut readers, mut writers) = (tokio_stream::StreamMap::new(), Router::new());
    loop {
        tokio::select! {
            item = node.try_next() => match item? {
                Some(item) => writers.send(item).await?,
                None => return Ok(writers.close().await?), // passes the handover to `share`
            },
            Some((peer, writer, reader)) = links.next() => {
                writers.insert(peer, writer);
                readers.insert(peer, reader.chain(stream::iter([Message::disconnected(false)])));
            }
            Some((peer, message)) = readers.next() => node.send(FromNode(peer, message)).await?,
            _ = writers.failed() => {} // polling this future sends the queued messages
        }
    }
}
// end of the snippet

/// The rest of the application: its codec and its connections.
mod application {
    use std::collections::BTreeMap;
    use std::io;
    use std::net::SocketAddr;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use futures::channel::mpsc::{Receiver, Sender, channel};
    use futures::{future::ready, prelude::*};
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::sleep;
    use tokio_util::codec::{Framed, LinesCodec, LinesCodecError};

    use super::{Failure, Link, Packet, share};

    const RETRY: Duration = Duration::from_millis(100);

    /// The application's ends of one connection.
    pub(crate) type Chat = (Sender<String>, Receiver<String>);

    /// A heartbeat waits behind the packets in the kernel's buffers, which grow to megabytes unless they are limited.
    /// Accepted sockets inherit the limits from their listener.
    pub(crate) fn socket() -> io::Result<TcpSocket> {
        let socket = TcpSocket::new_v4()?;
        socket.set_send_buffer_size(64 << 10)?;
        socket.set_recv_buffer_size(64 << 10)?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    #[derive(Clone)]
    pub(crate) struct App {
        pub(crate) me: u64,
        pub(crate) links: Sender<Link>,
        pub(crate) chats: Arc<Mutex<BTreeMap<u64, Chat>>>,
    }

    impl App {
        /// Exchanges the ids, without authentication, and then one line of JSON per packet.
        pub(crate) async fn talk(
            &self,
            mut socket: impl AsyncRead + AsyncWrite + Unpin,
        ) -> Result<(), Failure> {
            socket.write_u64(self.me).await?;
            let peer = socket.read_u64().await?;
            let invalid = |error| LinesCodecError::Io(io::Error::from(error));
            let socket = Framed::new(socket, LinesCodec::new_with_max_length(65_536))
                .and_then(move |line| ready(serde_json::from_str(&line).map_err(invalid)))
                .with(move |it: Packet| ready(serde_json::to_string(&it).map_err(invalid)));
            let ((sender, outbox), (inbox, receiver)) = (channel(1_024), channel(1_024));
            self.chats.lock().unwrap().insert(peer, (sender, receiver));
            share(peer, socket, (outbox, inbox), self.links.clone()).await
        }

        /// Dials a peer, and dials again whenever the connection ends.
        pub(crate) async fn dial(&self, address: SocketAddr) {
            loop {
                let connection = async { self.talk(socket()?.connect(address).await?).await };
                self.report(connection.await);
                sleep(RETRY).await;
            }
        }

        pub(crate) async fn accept(&self, listener: &TcpListener) {
            let mut connections = stream::FuturesUnordered::new();
            let mut retry_at = tokio::time::Instant::now();
            loop {
                let accept = tokio::time::sleep_until(retry_at).then(|()| listener.accept());
                tokio::select! {
                    accepted = accept => match accepted {
                        Ok((socket, _)) => connections.push(self.talk(socket)),
                        Err(error) => {
                            self.report(Err(error.into()));
                            retry_at = tokio::time::Instant::now() + RETRY;
                        }
                    },
                    Some(ended) = connections.next() => self.report(ended),
                }
            }
        }

        fn report(&self, ended: Result<(), Failure>) {
            if let Err(error) = ended {
                println!("  a connection of node {} has failed: {error}", self.me);
            }
        }
    }
}

/// What happens to the application's processes.
mod story {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    use futures::channel::{mpsc, oneshot};
    use futures::{future::BoxFuture, prelude::*};
    use streamraft::{Config, Leadership, TinyRaft};
    use tokio::time::{Instant, sleep, timeout};

    use super::application::{App, Chat, socket};
    use super::{Failure, serve};

    const IDS: [u64; 3] = [1, 2, 3];

    /// Stands for one process. It runs only while `program` is polled, and is killed when it is dropped.
    struct Process {
        program: BoxFuture<'static, Result<(), Failure>>,
        app: App,
        leadership: Leadership<u64>,
        stop: oneshot::Sender<()>,
    }

    #[derive(Default)]
    struct Cluster(BTreeMap<u64, Process>);

    impl Cluster {
        /// Starts a process, whose connections `connect` runs.
        fn start<F>(&mut self, me: u64, connect: impl FnOnce(App) -> F) -> Result<(), Failure>
        where
            F: Future<Output = ()> + Send + 'static,
        {
            // In production, add a store with `durable`. `serve` then differs only in the type of `node`.
            let node = TinyRaft::new(Config::with_id(me, IDS)?.cluster("chat"))?;
            let ((links, new_links), (stop, stopped)) = (mpsc::channel(0), oneshot::channel());
            let (leadership, chats) = (node.leadership(), Arc::default());
            let app = App { me, links, chats };
            let connections = connect(app.clone());
            let program = Box::pin(async {
                tokio::select! {
                    ended = serve(node, new_links, stopped) => ended,
                    () = connections => Err("no connection is left".into()),
                }
            });
            self.0.insert(
                me,
                Process {
                    program,
                    app,
                    leadership,
                    stop,
                },
            );
            Ok(())
        }

        fn remove(&mut self, id: u64) -> Result<Process, Failure> {
            Ok(self.0.remove(&id).ok_or("no such process")?)
        }

        fn take_chat(&self, me: u64, peer: u64) -> Result<Chat, Failure> {
            let chat = self.0[&me].app.chats.lock().unwrap().remove(&peer);
            Ok(chat.ok_or("no such connection")?)
        }

        async fn run_until<T>(&mut self, done: impl Future<Output = T>) -> Result<T, Failure> {
            let programs = self.0.values_mut().map(|it| &mut it.program);
            tokio::select! {
                (ended, ..) = future::select_all(programs) => Err(format!("a node has ended: {ended:?}").into()),
                output = timeout(Duration::from_secs(600), done) => Ok(output?),
            }
        }

        /// Runs the processes until all of them follow one that has a lease, and returns its id.
        async fn agreed_leader(&mut self, event: &str) -> Result<u64, Failure> {
            let views = self.0.iter().map(|(&id, it)| (id, it.leadership.clone()));
            let views: BTreeMap<_, _> = views.collect();
            let agreed = async {
                let since = Instant::now();
                loop {
                    sleep(Duration::from_millis(10)).await;
                    let follow = |id| views.values().all(|it| it.state().leader() == Some(id));
                    let leader = views.iter().find(|(id, it)| it.is_leader() && follow(id));
                    if let Some((&id, _)) = leader {
                        println!("{event}: all follow {id} after {:.0?}", since.elapsed());
                        return id;
                    }
                }
            };
            self.run_until(agreed).await
        }

        /// The leader floods both peers, of which only one reads. Returns whether the leader has kept its lease throughout.
        async fn flood(&mut self, leader: u64, packets: u64) -> Result<bool, Failure> {
            let (reading, stalled) = (leader % 3 + 1, (leader + 1) % 3 + 1);
            let view = self.0[&leader].leadership.clone();
            let (token, mut has_kept_lease) = (view.token(), true);
            let send = |(sender, _): Chat| {
                let texts = stream::iter(0_u64..).map(|serial| Ok(serial.to_string()));
                tokio::spawn(texts.forward(sender)); // ends with the connection
            };
            send(self.take_chat(leader, reading)?);
            send(self.take_chat(leader, stalled)?);
            let (_, mut received) = self.take_chat(reading, leader)?;
            let _unread = self.take_chat(stalled, leader)?;
            let read = async {
                for serial in 0..packets {
                    assert_eq!(received.next().await, Some(serial.to_string()));
                    if serial % 500 == 0 {
                        sleep(Duration::from_millis(2)).await; // slower than the sender
                        has_kept_lease &= view.token() == token;
                    }
                }
            };
            self.run_until(read).await?;
            Ok(has_kept_lease)
        }
    }

    pub(crate) async fn play(packets: u64) -> Result<(), Failure> {
        let (mut listeners, mut addresses) = (BTreeMap::new(), BTreeMap::new());
        for id in IDS {
            let socket = socket()?;
            socket.bind(([127, 0, 0, 1], 0).into())?;
            addresses.insert(id, socket.local_addr()?);
            listeners.insert(id, Arc::new(socket.listen(16)?));
        }
        let connect = |app: App| {
            let listener = Arc::clone(&listeners[&app.me]);
            // The node with the lower id dials, so that two nodes have only one connection.
            let higher = addresses.clone().split_off(&(app.me + 1));
            async move {
                let dials = future::join_all(higher.into_values().map(|it| app.dial(it)));
                tokio::join!(app.accept(&listener), dials);
            }
        };
        let mut cluster = Cluster::default();
        for id in IDS {
            cluster.start(id, connect)?;
        }
        let leader = cluster.agreed_leader("three nodes start").await?;

        let has_kept_lease = cluster.flood(leader, packets).await?;
        let verb = if has_kept_lease { "keeps" } else { "loses" };
        println!("{packets} packets arrive in order, and {leader} {verb} its lease");
        let leader = cluster.agreed_leader("its peers hang up").await?;

        drop(cluster.remove(leader)?);
        cluster.agreed_leader("the leader is killed").await?;
        cluster.start(leader, connect)?;
        let leader = cluster.agreed_leader("it restarts and reconnects").await?;

        let frozen = cluster.remove(leader)?;
        cluster.agreed_leader("the leader freezes").await?;
        cluster.0.insert(leader, frozen);
        let leader = cluster.agreed_leader("it thaws").await?;

        let Process { program, stop, .. } = cluster.remove(leader)?;
        drop(stop);
        tokio::try_join!(program, cluster.agreed_leader("the leader stops"))?;
        Ok(())
    }

    #[tokio::test]
    async fn the_cluster_survives_a_kill_a_reconnect_a_freeze_and_a_stop() {
        play(5_000).await.unwrap();
    }

    /// In memory and on the paused clock, so that the load of the machine cannot cost the lease.
    #[tokio::test(start_paused = true)]
    async fn a_million_packets_arrive_in_order_while_another_peer_has_stopped_reading() {
        let [(ab, ba), (ac, ca), (bc, cb)] = [8 << 10; 3].map(tokio::io::duplex);
        let mut cluster = Cluster::default();
        for (id, first, second) in [(1, ab, ac), (2, ba, bc), (3, ca, cb)] {
            let connect = |app: App| async move {
                let _ = tokio::join!(app.talk(first), app.talk(second));
            };
            cluster.start(id, connect).unwrap();
        }
        let leader = cluster.agreed_leader("three nodes start").await.unwrap();
        assert!(cluster.flood(leader, 1_000_000).await.unwrap());
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let packets = std::env::args().nth(1).map_or(Ok(50_000), |it| it.parse());
    story::play(packets.map_err(|_| "the argument must be a number of packets")?).await
}

//! The election inside an application's own protocol. One variant of the application's `Packet` carries the node's messages over the
//! connections that the application already has. Run it with `cargo run --example own_protocol`.
//!
//! `serve` is the part to copy. The rest connects three nodes in memory, and then kills, restarts, freezes and stops their leaders.

use futures::prelude::*;
use std::error::Error;
use streamraft::transport::{Payload, Queueing, Router};
use streamraft::{Inbound::FromNode, Message, MsgRouter::ToNode, TinyRaft};
use tokio_stream::{StreamMap, StreamNotifyClose};

#[derive(serde::Serialize, serde::Deserialize)]
enum Packet {
    Chat(String),
    Election(Message<u64>),
}

impl Payload for Packet {
    type Key = <Message<u64> as Payload>::Key;

    fn queueing(&self) -> Queueing<Self::Key> {
        match self {
            Self::Chat(text) => Queueing::InOrder { bytes: text.len() },
            Self::Election(message) => message.queueing(),
        }
    }
}

async fn serve<E, S: Stream<Item = Result<Packet, E>> + Sink<Packet>>(
    node: TinyRaft<u64>,
    mut connections: impl Stream<Item = (u64, S)> + Unpin,
    stop: impl Future,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut node = node.stop_on(stop);
    let (mut readers, mut writers) = (StreamMap::new(), Router::new());
    loop {
        let mut lost = None;
        tokio::select! {
            item = node.try_next() => match item? {
                Some(ToNode(peer, message)) => writers.send(ToNode(peer, Packet::Election(message))).await?,
                Some(_) => {}
                None => return Ok(writers.close().await?), // sends the handover
            },
            Some((peer, socket)) = connections.next() => {
                let (writer, reader) = socket.split();
                readers.insert(peer, StreamNotifyClose::new(reader));
                writers.insert(peer, writer);
                writers.send(ToNode(peer, Packet::Chat("hello".into()))).await?;
            }
            Some((peer, packet)) = readers.next() => match packet {
                Some(Ok(Packet::Election(message))) => node.send(FromNode(peer, message)).await?,
                Some(Ok(Packet::Chat(text))) => println!("{peer} says {text}"),
                Some(Err(_)) | None => lost = Some(peer),
            },
            (peer, _) = writers.failed() => lost = Some(peer), // also sends what is queued
        }
        if let Some(peer) = lost {
            readers.remove(&peer);
            writers.remove(&peer);
            let report = Message::disconnected(false);
            node.send(FromNode(peer, report)).await?;
        }
    }
}
// end of the snippet

/// The rest of the application: its codec, its connections, and what happens to its processes.
mod application {
    use std::collections::BTreeMap;
    use std::io;
    use std::time::Duration;

    use futures::channel::{mpsc, oneshot};
    use futures::future::{BoxFuture, ready};
    use futures::prelude::*;
    use streamraft::{Config, Leadership, TinyRaft};
    use tokio::io::{DuplexStream, duplex};
    use tokio::time::{Instant, sleep, timeout};
    use tokio_util::codec::{Framed, LinesCodec, LinesCodecError};

    use super::{Packet, serve};

    pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

    const IDS: [u64; 3] = [1, 2, 3];

    /// One line of JSON per packet.
    ///
    /// The sink of `with` panics if it is used after its closure has failed. That is safe here, because a `Router` drops a sink at its
    /// first error. `Adapter` and `over` keep using their transport, so give them no such sink.
    fn framed(
        socket: DuplexStream,
    ) -> impl Stream<Item = Result<Packet, LinesCodecError>> + Sink<Packet, Error = LinesCodecError>
    {
        let invalid = |error| LinesCodecError::Io(io::Error::from(error));
        Framed::new(socket, LinesCodec::new_with_max_length(65_536))
            .and_then(move |line| ready(serde_json::from_str(&line).map_err(invalid)))
            .with(move |packet| ready(serde_json::to_string(&packet).map_err(invalid)))
    }

    /// Stands for one process. It runs only while `program` is polled, and is killed when it is dropped.
    struct Process {
        program: BoxFuture<'static, Result<(), Failure>>,
        connections: mpsc::UnboundedSender<(u64, DuplexStream)>,
        leadership: Leadership<u64>,
        stop: oneshot::Sender<()>,
    }

    #[derive(Default)]
    struct Cluster(BTreeMap<u64, Process>);

    impl Cluster {
        /// Starts a process, with one connection to each of the others.
        fn start(&mut self, me: u64) -> Result<(), Failure> {
            // In production, add a store with `durable`. `serve` then differs only in the type of `node`.
            let node = TinyRaft::new(Config::with_id(me, IDS)?.cluster("chat"))?;
            let ((connections, sockets), (stop, stopped)) = (mpsc::unbounded(), oneshot::channel());
            for (&peer, process) in &self.0 {
                let (here, there) = duplex(1_024);
                connections.unbounded_send((peer, here))?;
                process.connections.unbounded_send((me, there))?;
            }
            let sockets = sockets.map(|(peer, socket)| (peer, framed(socket)));
            let process = Process {
                leadership: node.leadership(),
                program: serve(node, sockets, stopped).boxed(),
                connections,
                stop,
            };
            self.0.insert(me, process);
            Ok(())
        }

        fn remove(&mut self, id: u64) -> Result<Process, Failure> {
            Ok(self.0.remove(&id).ok_or("no such process")?)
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
            let programs = self.0.values_mut().map(|it| &mut it.program);
            tokio::select! {
                (ended, ..) = future::select_all(programs) => Err(format!("a node has ended: {ended:?}").into()),
                leader = timeout(Duration::from_secs(60), agreed) => Ok(leader?),
            }
        }
    }

    pub(crate) async fn play() -> Result<(), Failure> {
        let mut cluster = Cluster::default();
        IDS.into_iter().try_for_each(|id| cluster.start(id))?;
        let leader = cluster.agreed_leader("three nodes start").await?;

        drop(cluster.remove(leader)?);
        cluster.agreed_leader("the leader is killed").await?;
        cluster.start(leader)?;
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
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), application::Failure> {
    application::play().await
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn the_cluster_survives_a_kill_a_reconnect_a_freeze_and_a_stop() {
    application::play().await.unwrap();
}

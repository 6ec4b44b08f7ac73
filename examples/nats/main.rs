//! Three nodes over a NATS server. This suits a cluster with many machines: each node needs only one connection, to the server.
//!
//! ```text
//! examples/nats/run                                             # installs the server if it is missing, starts and stops it
//! cargo run --features heavy --example nats -- --url nats://127.0.0.1:4222       # uses a running server
//! ```
//!
//! A message to `b` from `a` is published on `raft.orders.b.a`, and `b` subscribes to `raft.orders.b.*`.
//!
//! - **The sender** is the last part of the subject. If every client may publish on every subject, an attacker can forge messages
//!   and win an election. With `NATS_PASSWORD`, each node logs in as its own user. The script `run` lets user `a` publish only on
//!   `raft.orders.*.a`, and subscribe only to `raft.orders.a.*`. Then the server refuses forged messages, as this program shows.
//!   In production, give each user its own password.
//! - **A stopped peer** is noticed, although each node is connected to the server only. Every node regularly asks whether its
//!   peers listen. If a peer does not, the server says so at once, and a lost leader is replaced faster.
//! - **At most once** is the guarantee of core NATS, and an election needs no more. `JetStream` would deliver outdated
//!   messages. While the server is unreachable, messages are dropped.
//! - **The server is a single point of failure.** Without it, the leader's lease expires and there is no leader. The nodes elect a leader
//!   when the server is back. A NATS cluster fails less often, but the nodes still depend on it.
//! - **Fencing tokens** are as necessary here as with any other transport.
//!
//! The client spawns two tasks. The node, its transport and this program spawn none.

#[path = "../transports/bytes.rs"]
mod bytes;
#[path = "../transports/story.rs"]
mod story;

use std::future::ready;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ::bytes::Bytes;
use async_nats::connection::State;
use async_nats::{Client, ConnectOptions, Event, StatusCode, Subject};
use clap::Parser;
use futures::{Stream, StreamExt, stream};
use streamraft::transport::{Both, sink_fn};
use streamraft::{Message, NodeId};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{interval, sleep, timeout};
use tokio_stream::wrappers::IntervalStream;

use example_support::reserved_port::ReservedPort;
use story::{CLUSTER, Failure, PATIENCE, Story, Transport, exit_code, nodes, print};

/// Three nodes that elect a leader by messages over a NATS server.
#[derive(Parser)]
struct Args {
    /// The server's address; if `NATS_PASSWORD` is set, each node logs in with its id as the user name
    #[arg(long, default_value = "nats://127.0.0.1:4222")]
    url: String,
    /// Ask you to start, stop and restart a server on this machine, and show what happens to the cluster
    #[arg(long, conflicts_with = "url")]
    outage: bool,
}

/// How often the client pings the server. If two pings have no answer when the third is due, it closes the connection.
const PING: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// How often a node asks whether its peers listen.
const ASK: Duration = Duration::from_millis(50);

/// How many messages may wait in the client, each way. Further outgoing messages wait in the node, where a newer one replaces
/// an older one. Further incoming messages are dropped.
const MOST_WAITING: usize = 16;
const MOST_UNHEARD: usize = 256;

/// How many round trips are measured.
const ROUND_TRIPS: usize = 500;

/// The subject of messages from `from` to `to`. An id with a separator or a wildcard is refused.
fn subject(to: &str, from: &NodeId) -> Result<Subject, Failure> {
    if from.as_str().contains(['.', '*', '>']) {
        return Err(format!("{from} cannot be a part of a NATS subject").into());
    }
    Ok(Subject::validated(format!("raft.{CLUSTER}.{to}.{from}"))?)
}

/// Connects as this node. The client retries until it succeeds, and reconnects after a failure.
async fn connect(
    url: &str,
    me: &NodeId,
    told: impl Fn(Event) + Send + Sync + 'static,
) -> Result<Client, Failure> {
    let options = match std::env::var("NATS_PASSWORD") {
        Ok(password) => ConnectOptions::with_user_and_password(me.to_string(), password),
        Err(_) => ConnectOptions::new(),
    };
    let options = options
        .name(me)
        .retry_on_initial_connect()
        .reconnect_delay_callback(|attempts| {
            let doublings = u32::try_from(attempts).unwrap_or(u32::MAX).min(10);
            (Duration::from_millis(10) * 2_u32.pow(doublings)).min(LONGEST_PAUSE)
        })
        .connection_timeout(Duration::from_secs(2))
        .ping_interval(PING)
        .client_capacity(MOST_WAITING)
        .subscription_capacity(MOST_UNHEARD)
        .event_callback(move |event| {
            told(event);
            ready(())
        });
    Ok(options.connect(url).await?)
}

/// Returns a function that prints when this node loses or finds the server. Each loss is printed once.
fn tell(url: String, me: NodeId) -> impl Fn(Event) + Send + Sync {
    let away = AtomicBool::new(false);
    let say = move |text: &str| print(&format!("              {me}  {text}"));
    move |event| match event {
        Event::Connected => {
            away.store(false, Relaxed);
            say(&format!("is connected to {url}"));
        }
        Event::Disconnected | Event::ClientError(_) => {
            if !away.swap(true, Relaxed) {
                say(&format!("cannot reach {url} (still trying): {event}"));
            }
        }
        Event::SlowConsumer(_) | Event::ServerError(_) => say(&event.to_string()),
        Event::LameDuckMode | Event::Draining | Event::Closed => {}
    }
}

/// The transport of one node. When it is dropped, its connection is closed.
async fn transport(url: &str, me: &NodeId) -> Result<impl Transport + use<>, Failure> {
    let client = connect(url, me, tell(url.to_owned(), me.clone())).await?;
    subject("*", me)?;
    let heard = client.subscribe(format!("raft.{CLUSTER}.{me}.*")).await?;
    let from_peers = heard.filter_map(async |heard| hear(heard).transpose());
    let from_peers = stream::select(from_peers, ask_peers(client.clone(), me.clone()));

    let me = me.clone();
    let to_peers = sink_fn(move |(to, message)| say(client.clone(), me.clone(), to, message));
    Ok(Both::new(from_peers.boxed(), to_peers))
}

/// Asks each peer again and again whether it listens. Only the server answers, and [`hear`] gets the answers.
fn ask_peers(
    client: Client,
    me: NodeId,
) -> impl Stream<Item = Result<(NodeId, Message), Failure>> + Send {
    let ticks = IntervalStream::new(interval(ASK));
    ticks.filter_map(move |_| {
        let (client, me) = (client.clone(), me.clone());
        async move {
            let is_connected = client.connection_state() == State::Connected;
            for peer in nodes().ok()?.iter().filter(|id| is_connected && **id != me) {
                if let Err(error) = ask(&client, &me, peer).await {
                    return Some(Err(error));
                }
            }
            None
        }
    })
}

/// Sends an empty message, which nodes ignore. If nobody listens, the server answers in place of the peer.
async fn ask(client: &Client, me: &NodeId, peer: &NodeId) -> Result<(), Failure> {
    let (to, reply) = (subject(peer.as_str(), me)?, subject(me.as_str(), peer)?);
    Ok(client.publish_with_reply(to, reply, Bytes::new()).await?)
}

/// Publishes a message. Drops it while the server is unreachable, because it would be outdated when the server is back.
async fn say(client: Client, me: NodeId, to: NodeId, message: Message) -> Result<(), Failure> {
    if client.connection_state() == State::Connected {
        let (subject, payload) = (subject(to.as_str(), &me)?, bytes::encode(message)?);
        client.publish(subject, payload).await?;
    }
    Ok(())
}

/// Decodes a message and its sender. Returns `None` for an empty message, and an error for an invalid one. The connection stays
/// open after an error.
fn hear(heard: async_nats::Message) -> Result<Option<(NodeId, Message)>, Failure> {
    let from = heard.subject.rsplit('.').next().unwrap_or_default();
    let from = NodeId::new(from)?;
    if heard.status == Some(StatusCode::NO_RESPONDERS) {
        return Ok(Some((from, Message::disconnected(false))));
    }
    let message = bytes::decode(heard.payload).map_err(|error| format!("from {from}: {error}"))?;
    Ok(message.map(|message| (from, message)))
}

/// The reply of the server if nobody receives a request.
async fn nobody_listens(url: &str) -> Result<String, Failure> {
    let [_, _, c] = nodes()?;
    let d = NodeId::new("d")?;
    let client = connect(url, &c, drop).await?;
    let mut heard = client.subscribe(subject(c.as_str(), &d)?).await?;
    ask(&client, &c, &d).await?;
    let answer = heard.next().await.ok_or("the client has ended")?;
    match hear(answer)? {
        Some((from, message)) if message == Message::disconnected(false) => {
            Ok(format!("answer: {from} is disconnected"))
        }
        other => Err(format!("unexpected answer: {other:?}").into()),
    }
}

/// Measures the time from one node through the server to another node and back. Nodes ignore these messages, because they are
/// empty.
async fn round_trip(url: &str) -> Result<String, Failure> {
    let [a, b, _] = nodes()?;
    let (at_a, at_b) = (connect(url, &a, drop).await?, connect(url, &b, drop).await?);
    let (to_a, to_b) = (subject("a", &b)?, subject("b", &a)?);
    let empty = |heard: &async_nats::Message| ready(heard.payload.is_empty());
    let mut heard_by_a = at_a.subscribe(to_a.clone()).await?.filter(empty);
    let heard_by_b = at_b.subscribe(to_b.clone()).await?.filter(empty);
    let echo = heard_by_b.for_each(async |_| drop(at_b.publish(to_a.clone(), Bytes::new()).await));
    let measure = async {
        let mut times = Vec::with_capacity(ROUND_TRIPS);
        while times.len() < ROUND_TRIPS {
            let sent = Instant::now();
            at_a.publish(to_b.clone(), Bytes::new()).await?;
            // A message can be lost. The first one can also arrive before b has subscribed.
            if timeout(LONGEST_PAUSE, heard_by_a.next()).await.is_ok() {
                times.push(sent.elapsed());
            }
        }
        times.sort_unstable();
        let (median, p99) = (times[ROUND_TRIPS / 2], times[ROUND_TRIPS * 99 / 100]);
        Ok(format!(
            "round trip: median {median:.0?}, p99 {p99:.0?} of {ROUND_TRIPS}"
        ))
    };
    tokio::select! {
        measured = measure => measured,
        () = echo => Err("the client has ended".into()),
    }
}

/// Logs in as `c`, and tries to send a message in the name of `b`.
async fn forge(url: &str) -> Result<String, Failure> {
    let [a, b, c] = nodes()?;
    let (refusals, mut refused) = mpsc::channel(8);
    let told = move |event| drop(refusals.try_send(event));
    let client = connect(url, &c, told).await?;
    client
        .publish(subject(a.as_str(), &b)?, Bytes::new())
        .await?;
    client.flush().await?;
    let refusal = async {
        loop {
            match refused.recv().await {
                Some(Event::ServerError(error)) => return Ok(format!("refused: {error}")),
                Some(_) => {}
                None => return Err("the client has ended".into()),
            }
        }
    };
    timeout(PING * 5, refusal)
        .await
        .map_err(|_| "the server let c speak as b")?
}

/// Asks the user to start a server on this port, and waits until it answers.
async fn ask_for_server(port: &ReservedPort) -> Result<String, Failure> {
    let at = port.address();
    print(&format!("Start a NATS server on port {}", at.port()));
    let answer = async {
        // Until the server listens, macOS drops connections to a reserved port.
        while !matches!(timeout(PING, TcpStream::connect(at)).await, Ok(Ok(_))) {
            sleep(LONGEST_PAUSE / 10).await;
        }
    };
    timeout(PATIENCE, answer).await?;
    Ok(format!("nats://{at}"))
}

async fn run(args: Args) -> Result<(), Failure> {
    // Reserve the port, so that no other program takes it while the server is away.
    let port = args.outage.then(ReservedPort::new).transpose()?;
    let url = match &port {
        Some(port) => &ask_for_server(port).await?,
        None => &args.url,
    };
    let mut story = Story::new(async |me: &NodeId| transport(url, me).await);
    story.tell().await?;
    let what = "empty messages from a over the server to b and back";
    story.meanwhile(what, round_trip(url)).await?;
    let what = "c asks whether d listens, but d does not run";
    story.meanwhile(what, nobody_listens(url)).await?;
    if std::env::var_os("NATS_PASSWORD").is_some() {
        story.meanwhile("c tries to speak as b", forge(url)).await?;
    }
    if port.is_some() {
        story.say("Stop the NATS server now.");
        story
            .until("the server's end", |it| it.leader().is_none().then_some(()))
            .await?;
        story.say("Nobody leads, as expected. Start the NATS server again.");
        story.agreed("server restarted", Instant::now(), 3).await?;
    }
    story.summary();
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_code("nats", run(Args::parse()).await)
}

//! One replica of a service's replicated settings. `examples/settings/run a` starts one on this machine and shows its
//! environment variables. It uses the byte-level API, and its client port is unauthenticated. The `bank` example uses the typed API.

use std::{collections::BTreeMap, env, error::Error, io, net::SocketAddr, time::Duration};

use futures::{FutureExt, SinkExt, StreamExt};
use streamraft::raft::{Client, DiskLog, LogLimits, Raft};
use streamraft::{Replica, ReplicaConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::{sync::watch, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// The version and the value of each setting.
type Settings = BTreeMap<String, (u64, String)>;

/// Runs each command once on every replica, in the same order. Returns the answer for the client.
fn change(settings: &mut Settings, command: &[u8]) -> String {
    let command = String::from_utf8_lossy(command);
    let (key, value) = command.split_once('=').unwrap_or((&command, ""));
    let setting = settings.entry(key.to_owned()).or_default();
    *setting = (setting.0 + 1, value.to_owned());
    format!("version {}", setting.0)
}

/// Answers the requests of a client.
async fn serve(
    socket: io::Result<TcpStream>,
    log: Client,
    settings: watch::Receiver<Settings>,
) -> io::Result<()> {
    let mut frames = Framed::new(socket?, LengthDelimitedCodec::new());
    let read = |key: &[u8]| match settings.borrow().get(&*String::from_utf8_lossy(key)) {
        Some((_, value)) => value.clone(),
        None => String::new(),
    };
    while let Some(request) = frames.next().await {
        frames.send(log.serve(request?, read).await).await?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    let (election, mesh, folder) = ReplicaConfig::from_env("SETTINGS")?.parts()?;
    let log = DiskLog::open(folder, election.node_id(), "settings")?;
    let mut raft = Raft::new(election, LogLimits::default(), log)?;
    let (settings, applying) = raft.state_machine(Settings::new(), change);
    tokio::spawn(applying);

    let any: [SocketAddr; 2] = ["[::]:8000".parse()?, "0.0.0.0:8000".parse()?];
    let clients = TcpListenerStream::new(match env::var("SETTINGS_SERVICE") {
        Ok(address) => TcpListener::bind(address).await?,
        Err(_) => TcpListener::bind(&any[..]).await?, // falls back to IPv4 on a host without IPv6
    });
    let log = raft.client();
    let serve = move |socket| {
        let answers = serve(socket, log.clone(), settings.clone());
        timeout(Duration::from_secs(10), answers).map(drop) // then the client connects again
    };
    tokio::spawn(clients.for_each_concurrent(500, serve)); // more clients wait
    Ok(raft.connect(mesh)?.run(Replica::stop_signal()).await?)
}

//! Reads and changes the settings of `replica.rs` from another process, whichever replica leads.

use std::{env, error::Error, io, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use streamraft::{ReplicaConfig, raft::LeaderFinder};
use tokio::{net::TcpStream, time::timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// The replicas that `examples/settings/run` starts on this machine.
const LOCAL: &str = "a=127.0.0.1:7101,b=127.0.0.1:7102,c=127.0.0.1:7103";

/// Sends a request to one replica, and returns its answer.
async fn exchange(address: &str, request: Bytes) -> io::Result<BytesMut> {
    let socket = TcpStream::connect(address).await?;
    let mut frames = Framed::new(socket, LengthDelimitedCodec::new());
    frames.send(request).await?;
    let answer = frames.next().await;
    answer.ok_or(io::ErrorKind::UnexpectedEof)?
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let list = env::var("SETTINGS_SERVICES").unwrap_or_else(|_| LOCAL.to_owned());
    let replicas = ReplicaConfig::new("settings", [list], "").peers()?;
    let exchange = async |id, request| {
        // A replica that hangs is left for another one. The session prevents that a repeated command runs twice.
        timeout(Duration::from_secs(2), exchange(&replicas[&id], request)).await?
    };
    let mut leader = LeaderFinder::new(replicas.keys().cloned()).ok_or("there are no replicas")?;
    let mut session = leader.session(exchange).await?;
    eprintln!("Type color=blue to change a setting, and color to read it.");
    for line in io::stdin().lines() {
        let line = line?;
        let answer = if line.contains('=') {
            leader.run(&session.request(line), exchange).await?
        } else {
            leader.read(line, exchange).await?
        };
        println!("{}", String::from_utf8_lossy(&answer));
    }
    Ok(())
}

//! Three nodes, each piped straight into framed sockets. The leader crashes, and another node takes over. Run it with
//! `cargo run --example plain`.

use futures::{future::ready, prelude::*};
use streamraft::{Config, Inbound::FromNode, TinyRaft, codec::MessageCodec, transport::Router};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::{codec::Framed, sync::CancellationToken};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

async fn run(node: TinyRaft<u64>, sockets: Vec<(u64, TcpStream)>, stop: impl Future) -> Result<()> {
    let (mut to_peers, mut from_peers) = (Router::new(), stream::SelectAll::new());
    for (peer, socket) in sockets {
        let (writer, reader) = Framed::new(socket, MessageCodec::new()).split();
        let reader = reader.inspect_err(move |error| tracing::warn!(peer, "cannot read: {error}"));
        to_peers.insert(peer, writer);
        from_peers.push(reader.filter_map(move |it| ready(it.ok().map(|it| FromNode(peer, it)))));
    }
    let (to_node, from_node) = node.split();
    let sending = from_node.map(Ok).forward(to_peers);
    let receiving = from_peers.take_until(stop).map(Ok).forward(to_node);
    let (Ok(()), received) = tokio::join!(sending, receiving);
    Ok(received?)
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init(); // the log says who leads
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut sockets: [Vec<_>; 3] = Default::default();
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        sockets[a].push((b as u64, TcpStream::connect(listener.local_addr()?).await?));
        sockets[b].push((a as u64, listener.accept().await?.0));
    }
    let (stop, mut leaders) = (CancellationToken::new(), stream::FuturesUnordered::new());
    for (id, sockets) in (0..).zip(sockets) {
        let node = TinyRaft::new(Config::with_id(id, [0, 1, 2])?)?;
        let leadership = node.leadership();
        let task = tokio::spawn(run(node, sockets, stop.clone().cancelled_owned()));
        leaders.push(async move { (leadership.elected().await, task) });
    }
    let (first, task) = leaders.next().await.ok_or("no leader")?;
    task.abort(); // the leader crashes
    let (second, task) = leaders.next().await.ok_or("no successor")?;
    assert!(second > first); // the fencing token has increased
    stop.cancel();
    task.await?
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use example_support::folder::Folder;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[test]
    fn a_crashed_leader_is_replaced_and_a_requested_stop_returns_ok() {
        let (sender, result) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(main()));
        let result = result.recv_timeout(Duration::from_secs(120));
        result.expect("the program ends").unwrap();
    }

    #[tokio::test]
    async fn a_read_error_is_logged_and_the_node_stops_with_its_last_connection() -> Result<()> {
        let folder = Folder::new();
        let log = tracing_subscriber::fmt().with_ansi(false);
        let log = log.with_writer(std::fs::File::create(folder.join("log"))?);
        let _logging = tracing::subscriber::set_default(log.finish());
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut peer = TcpStream::connect(listener.local_addr()?).await?;
        peer.write_all(b"GET / HTTP/1.1\r\n\r\n").await?;
        let node = TinyRaft::new(Config::with_id(0, [0, 1])?)?;
        let sockets = vec![(1, listener.accept().await?.0)];
        let running = run(node, sockets, future::pending::<()>());
        tokio::time::timeout(Duration::from_secs(120), running).await??;
        let log = std::fs::read_to_string(folder.join("log"))?;
        let is_it = |line: &str| line.contains("cannot read: ") && line.ends_with("peer=1");
        assert!(log.lines().any(is_it), "{log}");
        Ok(())
    }
}

//! The gauge for a follower behind a link that carries heartbeats, but breaks at every large entry.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;
use std::{io, thread};

use example_support::reserved_port::ReservedPort;
use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::ReplicaConfig;
use streamraft::replicated::{Replicated, StateMachine};
use support::folder::Folder;
use support::until_async;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::nodes::{PATIENCE, PEERS_SECRET};

/// Less than the shortest part of an entry, because parts would otherwise carry the entry over several connections.
const MAX_BYTES: usize = 6_000;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Sink;

impl StateMachine for Sink {
    type Command = String;
    type Answer = ();

    fn apply(&mut self, _: String, _rules: u32) {}
}

async fn copy_some(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut burst = vec![0; MAX_BYTES];
    while let len @ 1..MAX_BYTES = from.read(&mut burst).await? {
        to.write_all(&burst[..len]).await?;
    }
    // A heartbeat in front of the large entry still gets its response.
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(())
}

/// Starts a proxy that closes each connection at the first burst of `MAX_BYTES`, and returns its address.
async fn narrow_path(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (from_server, to_server) = TcpStream::connect(to).await?.into_split();
                let (from_client, to_client) = client.into_split();
                tokio::select! {
                    ended = copy_some(from_client, to_server) => ended,
                    ended = copy_some(from_server, to_client) => ended,
                }
            });
        }
    });
    address
}

#[tokio::test]
#[ignore = "second level: `tests/long` runs it"]
async fn the_gauge_shows_a_follower_that_keeps_reconnecting() {
    if !support::program::in_own_process(256) {
        return;
    }
    let (folder, ports) = (
        Folder::new(),
        [(); 3].map(|()| ReservedPort::new().unwrap()),
    );
    let (mut handles, mut exporters, mut running) = (Vec::new(), Vec::new(), Vec::new());
    for (me, port) in ["a", "b", "c"].into_iter().zip(&ports) {
        let mut peers = Vec::new();
        for (id, port) in ["a", "b", "c"].into_iter().zip(&ports) {
            let address = match (me == "c") == (id == "c") {
                true => port.address(),
                false => narrow_path(port.address()).await,
            };
            peers.push(format!("{id}={address}"));
        }
        let config = ReplicaConfig::new("notes", peers, &*folder)
            .new_cluster("always")
            .peers_secret(PEERS_SECRET);
        let config = config.id(me).listen(port.address().to_string());
        let node = Replicated::<Sink>::new(config.can_lead(me != "c")).unwrap();
        handles.push(node.handle().with_timeout(PATIENCE));
        // Each node needs a recorder of its own, because all have the same label.
        let recorder = PrometheusBuilder::new().build_recorder();
        exporters.push(recorder.handle());
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = thread::spawn(move || {
            let _recording = metrics::set_default_local_recorder(&recorder);
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime
                .block_on(node.run(pending::<()>(), stopped))
                .unwrap();
        });
        running.push((stop, thread));
    }
    let nodes_that_show = |count: u32| {
        let line = format!("streamraft_log_stuck_followers{{service=\"notes\"}} {count}\n");
        exporters
            .iter()
            .filter(|it| it.render().contains(&line))
            .count()
    };
    handles[2].caught_up().await.unwrap();
    until_async(PATIENCE, async || nodes_that_show(0) == 3).await;
    handles[0].write("x".repeat(80_000)).await.unwrap();
    until_async(PATIENCE, async || [0, 1].map(nodes_that_show) == [2, 1]).await;
    let threads: Vec<_> = running.into_iter().map(|(_, thread)| thread).collect();
    for thread in threads {
        thread.join().unwrap();
    }
}

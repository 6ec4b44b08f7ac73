//! The node's connections with its peers, with or without TLS.

use streamraft::transport::{Mesh, MeshTls};
use tokio::net::TcpListener;

use super::{Args, Failure};

/// How many nodes of unknown address may be connected. A node that joins is one of them, until `nodes` sets its address.
const MOST_STRANGERS: usize = 64;

/// Listens on the address in the arguments. The peers are dialled when the mesh is polled.
pub(crate) async fn open(args: &Args) -> Result<Mesh, Failure> {
    let peers = args.peers.iter();
    let mut builder = Mesh::builder(&args.cluster, args.id.clone())
        .peers(peers.map(|peer| (peer.id.clone(), peer.at.as_str())))
        .accept_strangers(MOST_STRANGERS);
    if let Some(folder) = &args.tls {
        let own = |kind| folder.join(format!("{}.{kind}", args.id));
        let tls = MeshTls::from_pem_files(folder.join("ca.pem"), own("pem"), own("key"))?;
        builder = builder.tls(tls);
    }
    if let Ok(secret) = std::env::var("PEERS_SECRET") {
        builder = builder.secret(secret);
    }
    if args.no_proxies {
        builder = builder.no_proxies();
    }
    // A name can have several addresses. This takes the first on which it can listen.
    let listener = TcpListener::bind(&args.listen).await;
    let listener =
        listener.map_err(|error| format!("cannot listen on {}: {error}", args.listen))?;
    Ok(builder.listener(listener.into_std()?).build()?)
}

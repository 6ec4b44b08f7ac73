use futures::prelude::*;
use std::{env, error::Error, time::Duration};
use streamraft::{Command, RegisterNode, Replica, ReplicaConfig, register, transport::Adapter};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let register = register::open(&env::var("ORDERS_REGISTER")?, "orders")?;
    let (node, mesh) = RegisterNode::with_mesh(&ReplicaConfig::named("orders"), register)?;
    let job = node.leadership().each(async |mut term| {
        while term.tick(Duration::from_secs(1)).await {
            println!("your job, with fencing token {}", term.token());
        }
    });
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split(); // the node's Sink and Stream
    let stop = Replica::stop_signal().map(|()| Ok(Command::Stop.into()));
    let incoming = stream::select(from_peers, stop.into_stream()).forward(to_node);
    tokio::select! {
        done = from_node.map(Ok).forward(to_peers) => Ok(done?), // completes after the handover
        // This branch polls both futures, but never ends the `select!`.
        never = future::join(incoming, job).then(|_| future::pending()) => never,
    }
}
// end of the snippet

pub(super) fn run() -> Result<(), Box<dyn Error>> {
    main()
}

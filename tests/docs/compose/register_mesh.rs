use futures::prelude::*;
use std::{env, error::Error, time::Duration};
use streamraft::{RegisterNode, Replica, ReplicaConfig, register, transport::Adapter};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let register = register::open(&env::var("ORDERS_REGISTER")?, "orders")?;
    let (node, mesh) = RegisterNode::with_mesh(&ReplicaConfig::named("orders"), register)?;
    let job = node.leadership().each(async |mut term| {
        while term.tick(Duration::from_secs(1)).await {
            println!("your job, with fencing token {}", term.token());
        }
    });
    let node = node.stop_on(Replica::stop_signal());
    let (to_peers, from_peers) = Adapter::new(&node, mesh).split();
    let (to_node, from_node) = node.split();
    let (outgoing, incoming) = (from_node.forward(to_peers), from_peers.forward(to_node));
    tokio::try_join!(outgoing, incoming, job.map(Ok))?;
    Ok(())
}
// end of the snippet

pub(super) fn run() -> Result<(), Box<dyn Error>> {
    main()
}

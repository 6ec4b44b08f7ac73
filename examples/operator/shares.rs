//! The operator with two variations, which do not depend on each other:
//!
//! - All replicas work. Each share has a controller for the orders whose label names that share.
//! - The register uses kube's client, so the program reads no `ORDERS_` variables.

mod controller;
mod register;

use std::error::Error;

use kube::{Client, Config};
use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::{Replica, ReplicaConfig};

use register::LeaseRegister;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    PrometheusBuilder::new().install()?; // on port 9000
    let client = Client::try_default().await?;
    let register = LeaseRegister::new(Config::infer().await?, "operator")?;
    // The id is the name of the pod, and the address is that of its default route.
    let config = ReplicaConfig::named("orders");
    let mut replica = Replica::with_register(&config, register)?;
    let job = replica.shares(3)?.each(async |share, term| {
        let labels = format!("example.org/order={share}");
        controller::run(&client, &labels, term.shutdown_signal()).await;
    });
    Ok(replica.run(job, Replica::stop_signal()).await?)
}

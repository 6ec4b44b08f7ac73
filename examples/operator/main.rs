//! A Kubernetes operator with kube-rs. Only the leader runs the controller, which finishes its reconciliations before a handover.
//!
//! To try it with the cluster of your kubeconfig, run this in the top directory of the repository:
//!
//! ```text
//! kubectl apply -f examples/operator/orders.yaml
//! ORDERS_REGISTER=file:/tmp/operator cargo run --manifest-path examples/operator/package/Cargo.toml --target-dir target/operator --bin operator
//! ```
//!
//! `deployment.yaml` runs three replicas in the cluster. For its image, copy `examples/service/Containerfile`. Build there with
//! the three options above and `--release`, and copy `target/operator/release/operator`.

mod controller;

use std::error::Error;

use kube::Client;
use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::Replica;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    PrometheusBuilder::new().install()?; // on port 9000
    let client = Client::try_default().await?;
    let replica = Replica::from_env("ORDERS")?;
    // Each leadership gets a new controller, which lists all objects again.
    let job = replica.leadership().each(async |term| {
        controller::run(&client, "example.org/order", term.shutdown_signal()).await;
    });
    Ok(replica.run(job, Replica::stop_signal()).await?)
}

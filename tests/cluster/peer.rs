//! The example `operator` with the crate `kube-lease-manager` and its default settings, for comparison.

#[path = "../../examples/operator/controller.rs"]
mod controller;

use std::error::Error;

use futures_util::FutureExt;
use kube::Client;
use kube_lease_manager::LeaseManagerBuilder;
use tokio::select;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    let mut sigterm = signal(SignalKind::terminate())?;
    let stop = async move { sigterm.recv().await }.map(drop).shared();
    let client = Client::try_default().await?;
    let manager = LeaseManagerBuilder::new(client.clone(), "operator");
    let manager = manager.with_namespace(client.default_namespace());
    let (mut leads, task) = manager.build().await?.watch().await;
    loop {
        select! {
            () = stop.clone() => break,
            won = leads.wait_for(|leads| *leads) => won?,
        };
        select! {
            () = controller::run(&client, "example.org/order", stop.clone()) => break,
            lost = leads.wait_for(|leads| !leads) => lost?,
        };
        println!("this replica no longer leads");
    }
    drop(leads); // releases the Lease
    task.await??;
    Ok(())
}

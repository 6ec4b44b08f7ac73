//! A replica whose job panics once the file `/tmp/panic` exists.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use streamraft::Replica;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    PrometheusBuilder::new().install()?;
    let replica = Replica::from_env("ORDERS")?;
    let job = replica.leadership().each(async |mut term| {
        let token = term.token().to_text();
        while term.tick(Duration::from_secs(1)).await {
            assert!(!Path::new("/tmp/panic").exists());
            println!("token {token} round 1 begins");
            tokio::time::sleep(Duration::from_secs(2)).await;
            println!("token {token} round 1 ends");
        }
    });
    Ok(replica.run(job, Replica::stop_signal()).await?)
}

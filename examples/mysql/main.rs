//! A job that runs on one replica at a time, elected through a row in `MySQL` or `MariaDB`. `register.rs` is the part to copy.
//!
//! Create the table that `register.rs` shows, and start this program in three terminals. The first leader is elected
//! after 30 s:
//!
//! ```sh
//! DATABASE_URL=mysql://orders:password@127.0.0.1/orders cargo run --package example-mysql
//! ```

mod register;

use std::error::Error;
use std::time::Duration;

use streamraft::{Replica, ReplicaConfig};

use crate::register::MySql;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    let url = std::env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL")?;
    let config = ReplicaConfig::named_from_env("ORDERS")?;
    let replica = Replica::with_register(&config, MySql::new(&url, "orders")?)?;
    let job = replica.leadership().each(async |mut term| {
        while term.tick(Duration::from_secs(1)).await {
            println!("your job, with fencing token {}", term.token().to_text());
        }
    });
    Ok(replica.run(job, Replica::stop_signal()).await?)
}

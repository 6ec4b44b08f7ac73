//! Like `replica.rs`, but with the settings of production. `from_env` treats a `file:` register as a trial: its record lasts 2 s instead of
//! 30 s, and `no_proxies` is set. Passed as a custom register, the same file gets neither.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use streamraft::{Leadership, Replica, ReplicaConfig, Term, register};

async fn work(name: &str, view: &Leadership, mut term: Term) {
    while term.tick(Duration::from_millis(10)).await {
        // The lease began before this instant. If it still holds afterwards, the line is true however late it is printed.
        let at = UNIX_EPOCH.elapsed().expect("a date").as_nanos();
        if view.token() == Some(term.token()) {
            println!("{at} {name} {}", term.token());
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let config = ReplicaConfig::from_env("ORDERS")?;
    let config = config.address("127.0.0.1").listen("127.0.0.1:0");
    let register = register::open(&std::env::var("ORDERS_REGISTER")?, "orders")?;
    let mut replica = Replica::with_register(&config, register)?;
    let (leadership, shares) = (replica.leadership(), replica.shares(8)?);
    let job = leadership.each(async |term| work("job", &leadership, term).await);
    let divided = shares.each(async |number, term| {
        let view = shares.get(number).expect("a share");
        work(&format!("share-{number}"), view, term).await;
    });
    let both = async { tokio::join!(job, divided) };
    Ok(replica.run(both, Replica::stop_signal()).await?)
}

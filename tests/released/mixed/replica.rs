//! The replica that `run` builds with both releases. It prints a line for each round of its job and of its shares.
//! `tests/programs/replicas/strangers.rs` runs it, too.

use std::time::{Duration, UNIX_EPOCH};

use streamraft::{Leadership, Replica, ReplicaError, Term};

async fn work(name: &str, view: &Leadership, mut term: Term) {
    while term.tick(Duration::from_millis(5)).await {
        // The lease began before this instant. If it still holds afterwards, the line is true however late it is printed.
        let at = UNIX_EPOCH.elapsed().expect("a date").as_nanos();
        if view.token() == Some(term.token()) {
            println!("{at} {name} {}", term.token());
        }
    }
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<(), ReplicaError> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let mut replica = Replica::from_env("ORDERS")?;
    let (leadership, shares) = (replica.leadership(), replica.shares(8)?);
    let job = leadership.each(async |term| work("job", &leadership, term).await);
    let divided = shares.each(async |number, term| {
        let view = shares.get(number).expect("a share");
        work(&format!("share-{number}"), view, term).await;
    });
    let both = async { tokio::join!(job, divided) };
    replica.run(both, Replica::stop_signal()).await
}

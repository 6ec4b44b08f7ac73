//! A service with a peer list, which `run` builds with both releases. Its argument is `replica`, `replicated`, `members` or the address of a
//! node. The first two run a node, which prints a line for each round of its job. `members` tries to add and remove the node `a`, and prints
//! the results and the status. The last adds 1 to the counter, and prints what it then reads.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use streamraft::replicated::{Admin, Queryable, RemoteClient, Replicated, StateMachine};
use streamraft::{Leadership, Replica};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Answer = u64;

    fn apply(&mut self, amount: u64, _rules: u32) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Queryable for Counter {
    type Query = ();
    type Reply = u64;

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Calls `RemoteClient::new` of either release, because only the newer one takes the name of the service.
trait Connect<'a, Arguments, R> {
    fn connect(self, address: &'a str, secret: &'a str) -> R;
}

impl<'a, R, F: Fn([&'a str; 1], &'a str) -> R> Connect<'a, [(); 2], R> for F {
    fn connect(self, address: &'a str, secret: &'a str) -> R {
        self([address], secret)
    }
}

impl<'a, R, F: Fn(&'a str, [&'a str; 1], &'a str) -> R> Connect<'a, [(); 3], R> for F {
    fn connect(self, address: &'a str, secret: &'a str) -> R {
        self("orders", [address], secret)
    }
}

/// Lets the earlier release compile. In the newer one, the methods of `Admin` take precedence.
#[allow(dead_code)]
trait Members {
    async fn add_member(&self, _: &str) {}
    async fn remove_member(&self, _: &str) {}
}

impl Members for Admin {}

fn job(view: Leadership) -> impl Future<Output = ()> {
    view.clone().each(async move |mut term| {
        while term.tick(Duration::from_millis(5)).await {
            // The lease began before this instant. If it still holds afterwards, the line is true however late it is printed.
            let at = UNIX_EPOCH.elapsed().expect("a date").as_nanos();
            if view.token() == Some(term.token()) {
                println!("{at} job {}", term.token());
            }
        }
    })
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    match std::env::args().nth(1).ok_or("no argument")?.as_str() {
        "replica" => {
            let replica = Replica::from_env("ORDERS")?;
            let job = job(replica.leadership());
            replica.run(job, Replica::stop_signal()).await?;
        }
        "replicated" => {
            let node = Replicated::<Counter>::from_env("ORDERS")?.serve_queries();
            let job = job(node.leadership());
            node.run(job, Replica::stop_signal()).await?;
        }
        "members" => {
            let admin = Admin::from_env("ORDERS")?.with_timeout(Duration::from_secs(120));
            let peers = std::env::var("ORDERS_PEERS")?;
            let first = peers.split(',').next().ok_or("no peers")?;
            println!("{:?}", admin.add_member(first).await);
            println!("{:?}", admin.remove_member("a").await);
            println!("{:?}", admin.status().await?);
        }
        address => {
            let secret = std::env::var("ORDERS_CLIENT_SECRET")?;
            let client = RemoteClient::<Counter>::new.connect(address, &secret)?;
            let client = client.with_timeout(Duration::from_secs(120));
            println!("{} {}", client.write(1).await?, client.read(()).await?);
        }
    }
    Ok(())
}

//! A service with three kinds of jobs, a graceful shutdown, and tests that run on virtual time. Each `out` represents a
//! write to another system.
//!
//! Start it in three terminals: `ORDERS_REGISTER=file:/tmp/shop cargo run --example shop`. Test it: `cargo test --example shop`.

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use axum::{Router, routing::get};
use streamraft::{Leadership, Replica, Shares, Term, Token};
use tokio::{join, net::TcpListener, time::sleep};

type Fallible = Result<(), Box<dyn Error + Send + Sync>>;

const SECOND: Duration = Duration::from_secs(1);

/// The world outside, which a test replaces.
struct Shop<'a> {
    clock: &'a dyn Fn() -> Duration,
    next_order: &'a dyn Fn(u32) -> String,
    /// The receiver refuses older tokens, and a mailing that it has had before.
    out: &'a dyn Fn(Token, &str),
}

impl Shop<'_> {
    async fn jobs(&self, leadership: Leadership, partitions: Shares) {
        join!(
            leadership.try_each(|term| self.mail(term)),
            leadership.each(|term| self.talk_to_partner(term)),
            partitions.try_each(|partition, term| self.ship(partition, term)),
        );
    }

    /// Every five minutes by the clock. A new leader repeats the last mailing, because its predecessor may have died in it.
    async fn mail(&self, mut term: Term) -> Fallible {
        term.set_round_timeout(60 * SECOND);
        let mut last = None;
        while term.tick(SECOND).await {
            let number = (self.clock)().as_secs() / 300;
            if last.replace(number) != Some(number) {
                (self.out)(term.token(), &format!("mailing {number}"));
            }
        }
        Ok(())
    }

    /// One connection for the whole service. In a deployment, the next one opens after this one has closed.
    async fn talk_to_partner(&self, mut term: Term) {
        (self.out)(term.token(), "hello, partner");
        term.ending().await;
        sleep(SECOND).await; // the last answers
        (self.out)(term.token(), "goodbye, partner");
    }

    /// Each replica works on some partitions. An order of 0 pieces panics, and stops only its own.
    async fn ship(&self, partition: u32, mut term: Term) -> Fallible {
        term.set_round_timeout(30 * SECOND);
        while term.tick(10 * SECOND).await {
            let price = 120 / (self.next_order)(partition).parse::<u32>()?;
            (self.out)(term.token(), &format!("partition {partition}: {price}"));
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Fallible {
    tracing_subscriber::fmt().init();
    let mut replica = Replica::from_env("ORDERS")?;
    let shop = Shop {
        clock: &|| UNIX_EPOCH.elapsed().unwrap_or_default(),
        next_order: &|_| "3".to_owned(),
        out: &|token, line| println!("{} {line}", token.to_text()),
    };
    let jobs = shop.jobs(replica.leadership(), replica.shares(12)?);

    let web = TcpListener::bind("127.0.0.1:0").await?;
    println!("serving http://{}", web.local_addr()?);
    let routes = Router::new().route("/", get(async || "the shop is open\n"));
    let web = axum::serve(web, routes).with_graceful_shutdown(replica.handle().ended());
    let (ran, served) = join!(replica.run(jobs, Replica::stop_signal()), web);
    ran?;
    Ok(served?)
}

#[cfg(test)]
mod tests {
    use streamraft::ManualLeadership as Manual;

    use super::*;

    /// Runs the jobs beside a script, and returns their writes. The orders of partition N have N pieces.
    async fn writes(script: impl AsyncFnOnce(Manual, Vec<Manual>)) -> Vec<String> {
        let (began, lines) = (tokio::time::Instant::now(), std::cell::RefCell::new(vec![]));
        let shop = Shop {
            clock: &|| began.elapsed(),
            next_order: &|partition| partition.to_string(),
            out: &|_, line| lines.borrow_mut().push(line.to_owned()),
        };
        let (leader, (partitions, owners)) = (Manual::new(), Manual::shares(12));
        let jobs = shop.jobs(leader.leadership(), partitions);
        join!(jobs, script(leader, owners));
        lines.take()
    }

    #[tokio::test(start_paused = true)]
    async fn the_leader_mails_every_five_minutes_and_says_goodbye_in_a_deployment() {
        let lines = writes(async |leader, _| {
            leader.grant();
            sleep(700 * SECOND).await;
            assert!(leader.hand_over(20 * SECOND).await);
            sleep(3_600 * SECOND).await;
        });
        let expected = "hello, partner|mailing 0|mailing 1|mailing 2|goodbye, partner";
        assert_eq!(lines.await.join("|"), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_bad_order_stops_only_its_partition() {
        let lines = writes(async |_leader, partitions| {
            partitions[0].grant();
            partitions[2].grant();
            sleep(25 * SECOND).await;
            partitions[2].revoke();
            sleep(25 * SECOND).await;
        });
        assert_eq!(lines.await, ["partition 2: 60"; 3]);
    }
}

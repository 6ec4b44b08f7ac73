//! A bank whose accounts are replicated, and whose nodes all take writes and reads over HTTP.
//!
//! ```sh
//! mkdir -p /tmp/bank
//! BANK_DATA_DIR=/tmp/bank BANK_NEW_CLUSTER=always cargo run --example bank
//! curl -X POST localhost:8080/deposit/alice/100
//! curl -X POST localhost:8080/transfer/alice/bob/30
//! curl localhost:8080/balance/bob
//! ```
//!
//! `always` lets a node without data found an empty cluster. For data that matters, give today's date instead, which expires.
//!
//! For three nodes, use an empty data directory and set `BANK_PEERS=a=127.0.0.1:7001,b=127.0.0.1:7002,c=127.0.0.1:7003`. Then start each
//! node with its own `BANK_ID` and its own `HTTP` address, such as `BANK_ID=b HTTP=127.0.0.1:8082`.
//!
//! With the arguments `restore FILE`, it restores a backup into an empty data directory, and exits.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::pending;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};
use streamraft::Replica;
use streamraft::replicated::{Replicated, ReplicatedHandle, RequestError, StateMachine};
use tokio::net::TcpListener;

#[derive(Default, Serialize, Deserialize)]
struct Bank {
    accounts: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit {
        to: String,
        amount: u64,
    },
    Transfer {
        from: String,
        to: String,
        amount: u64,
    },
}

impl Bank {
    fn balance(&self, account: &str) -> u64 {
        self.accounts.get(account).copied().unwrap_or(0)
    }

    fn deposit(&mut self, to: String, amount: u64) -> Result<u64, String> {
        let balance = self
            .balance(&to)
            .checked_add(amount)
            .ok_or("the balance is too large")?;
        self.accounts.insert(to, balance);
        Ok(balance)
    }
}

impl StateMachine for Bank {
    type Command = Command;
    /// The recipient's new balance, or the reason why the bank has rejected the command.
    type Answer = Result<u64, String>;
    const NO_SIDE_EFFECTS: bool = true;

    fn apply(&mut self, command: Command, _rules: u32) -> Self::Answer {
        match command {
            Command::Deposit { to, amount } => self.deposit(to, amount),
            Command::Transfer { from, to, .. } if from == to => {
                Err("the accounts are the same".into())
            }
            Command::Transfer { from, to, amount } => {
                let left = self
                    .balance(&from)
                    .checked_sub(amount)
                    .ok_or("insufficient funds")?;
                let balance = self.deposit(to, amount)?;
                self.accounts.insert(from, left);
                Ok(balance)
            }
        }
    }
}

type Handle = State<ReplicatedHandle<Bank>>;
type Response = (StatusCode, String);

async fn deposit(State(bank): Handle, Path((to, amount)): Path<(String, u64)>) -> Response {
    respond(bank.write(Command::Deposit { to, amount }).await)
}

async fn transfer(
    State(bank): Handle,
    Path((from, to, amount)): Path<(String, String, u64)>,
) -> Response {
    respond(bank.write(Command::Transfer { from, to, amount }).await)
}

async fn balance(State(bank): Handle, Path(account): Path<String>) -> Response {
    respond(bank.read(|bank| Ok(bank.balance(&account))).await)
}

async fn ready(State(bank): Handle) -> StatusCode {
    probe(bank.is_ready())
}

fn probe(passes: bool) -> StatusCode {
    match passes {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn respond(result: Result<Result<u64, String>, RequestError>) -> Response {
    match result {
        Ok(Ok(balance)) => (StatusCode::OK, format!("{balance}\n")),
        Ok(Err(rejected)) => (StatusCode::CONFLICT, format!("{rejected}\n")),
        // A client or a proxy may repeat a request after a 503, so only a request without any effect gets that status.
        Err(error) if error.may_have_been_applied() => {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"))
        }
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    match Vec::from_iter(std::env::args().skip(1)).as_slice() {
        [] => {}
        [command, file] if command == "restore" => {
            return Ok(Replicated::<Bank>::restore_from_env("BANK", file).await?);
        }
        _ => return Err("usage: bank [restore FILE]".into()),
    }
    let replica = Replicated::<Bank>::from_env("BANK")?;
    let (bank, node) = (replica.handle(), replica.replica_handle());
    let routes = Router::new()
        .route("/deposit/{to}/{amount}", post(deposit))
        .route("/transfer/{from}/{to}/{amount}", post(transfer))
        .route("/balance/{account}", get(balance))
        .route("/ready", get(ready))
        .route(
            "/live",
            get(move || std::future::ready(probe(node.is_alive()))),
        )
        .with_state(bank.clone());
    let address = std::env::var("HTTP").unwrap_or_else(|_| "127.0.0.1:8080".into());
    let listener = TcpListener::bind(address).await?;
    println!("serving on http://{}", listener.local_addr()?);
    let server = axum::serve(listener, routes).with_graceful_shutdown(bank.ended());
    let (ran, served) = tokio::join!(replica.run(pending::<()>(), Replica::stop_signal()), server);
    ran?;
    Ok(served?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_apply_the_commands_alike() {
        let transfer = |amount| Command::Transfer {
            from: "alice".into(),
            to: "bob".into(),
            amount,
        };
        let deposit = Command::Deposit {
            to: "alice".into(),
            amount: 100,
        };
        let answers = Replicated::<Bank>::check([deposit, transfer(30), transfer(71)]).unwrap();
        assert_eq!(answers, [Ok(100), Ok(30), Err("insufficient funds".into())]);
    }

    #[tokio::test]
    async fn an_overdraft_is_a_conflict_and_changes_nothing() {
        let bank = State(ReplicatedHandle::<Bank>::in_memory().await.unwrap());
        deposit(bank.clone(), Path(("alice".into(), 100))).await;
        let (status, _) = transfer(bank.clone(), Path(("alice".into(), "bob".into(), 101))).await;
        assert_eq!(status, StatusCode::CONFLICT);
        let response = balance(bank, Path("alice".into())).await;
        assert_eq!(response, (StatusCode::OK, "100\n".into()));
    }
}

//! Two releases of a service that records deposits, and the program that runs either of them. The new release adds fees.

use std::future::pending;
use std::io::stderr;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use streamraft::Replica;
use streamraft::replicated::{Queryable, Replicated, ReplicatedHandle, RequestError, StateMachine};
use tokio::net::TcpListener;

use crate::linear::history::Value;

/// A release answers a deposit with its position, and a query with the number of deposits.
pub(super) trait Release: Queryable<Answer = u64, Query = (), Reply = u64> {
    fn deposit(value: Value) -> Self::Command;
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Old {
    deposits: Vec<Value>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct OldDeposit {
    value: Value,
    pub(super) memo: String,
}

impl StateMachine for Old {
    type Command = OldDeposit;
    type Answer = u64;

    fn apply(&mut self, deposit: OldDeposit, _: u32) -> u64 {
        self.deposits.push(deposit.value);
        self.query(())
    }
}

impl Queryable for Old {
    type Query = ();
    type Reply = u64;

    fn query(&self, (): ()) -> u64 {
        self.deposits.len() as u64
    }
}

impl Release for Old {
    fn deposit(value: Value) -> OldDeposit {
        let memo = String::new();
        OldDeposit { value, memo }
    }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct New {
    #[serde(default)]
    pub(super) fees: u64,
    pub(super) deposits: Vec<Value>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct NewDeposit {
    value: Value,
    #[serde(default)]
    pub(super) fee: u64,
    memo: String,
}

impl StateMachine for New {
    type Command = NewDeposit;
    type Answer = u64;
    const RULES: u32 = 2;

    fn apply(&mut self, deposit: NewDeposit, rules: u32) -> u64 {
        self.deposits.push(deposit.value);
        if rules >= 2 {
            self.fees += deposit.fee;
        }
        self.query(())
    }
}

impl Queryable for New {
    type Query = ();
    type Reply = u64;

    fn query(&self, (): ()) -> u64 {
        self.deposits.len() as u64
    }
}

impl Release for New {
    fn deposit(value: Value) -> NewDeposit {
        let (fee, memo) = (0, String::new());
        NewDeposit { value, fee, memo }
    }
}

fn respond(result: Result<Json, RequestError>) -> (StatusCode, String) {
    match result {
        Ok(json) => (StatusCode::OK, json.to_string()),
        Err(error) if error.may_have_been_applied() => {
            (StatusCode::GATEWAY_TIMEOUT, error.to_string())
        }
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

/// Runs a node with the settings in the `BANK_` variables, and serves HTTP on the address in `HTTP`.
pub(super) async fn serve<T: Release>() {
    type Bank<T> = State<ReplicatedHandle<T>>;
    let logs = tracing_subscriber::fmt().with_ansi(false);
    logs.with_writer(stderr).init();
    let replica = Replicated::<T>::from_env("BANK").unwrap().serve_queries();
    let (bank, leadership) = (replica.handle(), replica.leadership());
    let deposit = async |State(bank): Bank<T>, Path(value): Path<Value>| {
        respond(bank.write(T::deposit(value)).await.map(Json::from))
    };
    let count = async |State(bank): Bank<T>| respond(bank.read(|it| json!(it.query(()))).await);
    let state = async |State(bank): Bank<T>| respond(bank.read(|it| json!(it)).await);
    let status = move |State(bank): Bank<T>| {
        let status = json!({
            "is_leader": leadership.is_leader(),
            "voters": leadership.state().voters().len(),
            "rules": bank.rules(),
        });
        async move { respond(Ok(status)) }
    };
    let routes = Router::new()
        .route("/deposit/{value}", post(deposit))
        .route("/count", get(count))
        .route("/state", get(state))
        .route("/status", get(status))
        .with_state(bank.clone());
    let listener = TcpListener::bind(std::env::var("HTTP").unwrap()).await;
    let server = axum::serve(listener.unwrap(), routes).with_graceful_shutdown(bank.ended());
    let (ran, served) = tokio::join!(replica.run(pending::<()>(), Replica::stop_signal()), server);
    ran.unwrap();
    served.unwrap();
}

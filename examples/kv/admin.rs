//! The HTTP interface for operators: members, recovery after a lost majority, backups.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use serde_json::{Value, json};
use streamraft::{Leadership, NodeState};
use tokio::sync::oneshot;

use super::answer::{Refusal, json_response};
use super::http::Service;

/// A request to the task that polls the node.
#[derive(Debug)]
pub(crate) enum Order {
    /// The node's status.
    Status(oneshot::Sender<Value>),
    SetNodes(Vec<u64>, Outcome),
    ForceNodes(Vec<u64>, Outcome),
}

type Outcome = oneshot::Sender<Result<(), streamraft::Error>>;

/// The members, as a part of the node's status.
pub(crate) fn members(state: &NodeState<u64>, view: &Leadership<u64>) -> Value {
    // `voters` can show a change that no disk has yet. Only this wait says when a removed node may be stopped.
    let confirmed = view.wait_for_voters(state.target().to_vec());
    json!({
        "voters": state.voters(),
        "learners": state.learners(),
        "target": state.target(),
        "waiting_for": state.waiting_for(),
        "confirmed": confirmed.now_or_never() == Some(Ok(())),
    })
}

/// Changes the voters to those in the body, such as `[1,2,4]`.
pub(crate) async fn change_members(
    State(service): State<Arc<Service>>,
    body: Bytes,
) -> Result<Response, Refusal> {
    order(&service, &body, Order::SetNodes).await
}

/// Makes a cluster of the survivors in the body.
pub(crate) async fn recover(
    State(service): State<Arc<Service>>,
    body: Bytes,
) -> Result<Response, Refusal> {
    order(&service, &body, Order::ForceNodes).await
}

async fn order(
    service: &Service,
    body: &[u8],
    order: impl FnOnce(Vec<u64>, Outcome) -> Order,
) -> Result<Response, Refusal> {
    let nodes: Vec<u64> =
        serde_json::from_slice(body).map_err(|error| Refusal::BadBody(error.to_string()))?;
    let answer = json!({ "nodes": nodes });
    let (outcome, done) = oneshot::channel();
    let sent = service.node.send(order(nodes, outcome)).await;
    sent.map_err(|_| Refusal::Stopping)?;
    let done = done.await.map_err(|_| Refusal::Stopping)?;
    done.map_err(|error| Refusal::BadMembers(error.to_string()))?;
    Ok(json_response(StatusCode::OK, &answer))
}

/// The whole state, including all writes that were acknowledged before the request.
pub(crate) async fn backup(State(service): State<Arc<Service>>) -> Result<Response, Refusal> {
    let machine = service.read("/backup", Clone::clone).await?;
    // Encoding a large state takes seconds.
    let bytes = tokio::task::spawn_blocking(move || machine.snapshot()).await;
    let bytes = bytes.map_err(|_| Refusal::Stopping)?;
    Ok(bytes.map_err(|_| Refusal::Stopping)?.into_response())
}

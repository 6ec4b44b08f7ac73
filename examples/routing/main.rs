//! Counts each customer's visits on the replica that owns that customer. Any replica accepts a request.
//! Start it in three terminals: `ORDERS_REGISTER=file:/tmp/orders cargo run --example routing`.

use std::{collections::BTreeMap, env, error::Error, fmt::Debug, future::pending, sync::Mutex};

use axum::extract::{Extension, Path, State};
use axum::http::{Request, StatusCode, request::Parts};
use axum::{body::Body, body::Bytes, middleware, response::Result, routing::post};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use streamraft::{Replica, ReplicaConfig, Route, RouteGuard, Shares, Token};
use tokio::{net::TcpListener, time::Duration, time::Instant, time::sleep, time::timeout};

const PATIENCE: Duration = Duration::from_secs(30); // for a frozen owner or a stalled client

/// Middleware that serves a request here, or proxies it to the owner of its key.
pub(crate) async fn to_owner(
    State((shares, client)): State<(Shares, Client<HttpConnector, Body>)>,
    (Path(key), mut head, body): (Path<String>, Parts, Bytes),
    next: middleware::Next,
) -> Result<axum::response::Response> {
    // A request is forwarded only once, so replicas with different views cannot form a loop.
    let is_forwarded = head.headers.insert("x-routed", 1.into()).is_some();
    let deadline = Instant::now() + Duration::from_secs(if is_forwarded { 0 } else { 5 });
    loop {
        let mut request = Request::from_parts(head.clone(), Body::from(body.clone()));
        let owner = match shares.route(&key, deadline - Instant::now()).await {
            Ok(Route::Here(guard)) => {
                request.extensions_mut().insert(guard.clone());
                return Ok(next.run(request).await);
            }
            _ if is_forwarded => Err(StatusCode::MISDIRECTED_REQUEST)?,
            Ok(Route::There(owner)) if Instant::now() < deadline => owner,
            Ok(Route::There(at)) => {
                Err((StatusCode::SERVICE_UNAVAILABLE, format!("{at} is down")))?
            }
            Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?,
        };
        let failed =
            |status, cause: &dyn Debug| (status, format!("the owner {owner}: {cause:?}\n"));
        let path = head.uri.path_and_query().map_or("/", |it| it.as_str());
        let uri = format!("{}{path}", owner.trim_end_matches('/')).parse();
        *request.uri_mut() = uri.map_err(|it| failed(StatusCode::BAD_GATEWAY, &it))?;
        // After an error or a timeout, the owner may have carried the request out, so no retry is safe.
        let response = timeout(PATIENCE, client.request(request)).await;
        match response.map_err(|it| failed(StatusCode::GATEWAY_TIMEOUT, &it))? {
            Ok(it) if it.status() != StatusCode::MISDIRECTED_REQUEST => break Ok(it.map(Body::new)),
            Err(error) if !error.is_connect() => Err(failed(StatusCode::BAD_GATEWAY, &error))?,
            // The share has moved, or its owner is down. Nothing has happened, so ask again.
            _ => sleep(Duration::from_millis(20)).await,
        }
    }
}

async fn visit(Path(customer): Path<String>, Extension(guard): Extension<RouteGuard>) -> String {
    static VISITS: Mutex<BTreeMap<String, (Token, u64)>> = Mutex::new(BTreeMap::new());
    let (mut visits, token) = (VISITS.lock().expect("no panic"), guard.token());
    let cached = visits.get(&customer).filter(|(it, _)| *it == token);
    // With a new token, another replica may have served the customer: load its state from your database.
    let count = cached.map_or(0, |(_, count)| *count) + 1;
    visits.insert(customer, (token, count));
    format!("visit {count} with token {token}\n")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();
    let web = TcpListener::bind(env::var("HTTP").unwrap_or("127.0.0.1:0".into())).await?;
    let url = env::var("ORDERS_SERVICE").unwrap_or(format!("http://{}", web.local_addr()?));
    println!("try: curl -X POST {url}/customers/alice");
    let mut replica = Replica::new(ReplicaConfig::from_env("ORDERS")?.service(url))?;
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(Duration::from_millis(250)));
    let client = Client::builder(hyper_util::rt::TokioExecutor::new()).build(connector);
    let layer = middleware::from_fn_with_state((replica.shares(100)?, client), to_owner);
    let app = axum::Router::new().route("/customers/{name}", post(visit).layer(layer));
    let web = axum::serve(web, app).with_graceful_shutdown(replica.handle().ended());
    let web = tokio::spawn(web.into_future());
    replica.run(pending::<()>(), Replica::stop_signal()).await?;
    Ok(timeout(PATIENCE, web).await???)
}

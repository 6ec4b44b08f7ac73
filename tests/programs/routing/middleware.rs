//! The middleware of the example `routing`, over real sockets. The tests decide who owns the only share.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{OriginalUri, Path, Request};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use futures::{SinkExt, StreamExt, stream};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use streamraft::ManualLeadership;
use support::PATIENCE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{advance, timeout};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::{WebSocketStream, client_async};

use super::service::example::{Routing, to_owner};

const ALICE: &str = "/customers/alice";

struct Server {
    address: String,
    url: String,
    share: ManualLeadership,
    /// How often the state has been saved.
    saves: Arc<AtomicUsize>,
}

impl Server {
    /// Serves `handler` behind the middleware, at several paths. The server does not own the share yet.
    async fn start(handler: MethodRouter) -> Self {
        let (shares, mut manual) = ManualLeadership::shares(1);
        let saves = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&saves);
        let (state, job) = shares.with_write_behind(
            Duration::MAX,
            async |_, _| Ok(()),
            |_, (), _| (),
            async move |_, (), _| {
                counter.fetch_add(1, Relaxed);
                Ok(())
            },
        );
        tokio::spawn(job);
        let routes = Router::new()
            .route("/customers/{name}", handler.clone())
            .route("/shops/{shop}/customers/{name}", handler.clone())
            .route("/shops/{shop}", handler)
            .route_layer(from_fn_with_state(Routing::new(state, "name"), to_owner));
        let app = Router::new().nest("/api", routes.clone()).merge(routes);
        let (listener, url) = listen().await;
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, app).into_future());
        Self {
            address,
            url,
            share: manual.remove(0),
            saves,
        }
    }

    /// A server that believes the share to be at `owner`.
    async fn forwarding_to(owner: &str) -> Self {
        let server = Self::start(any(async || "served by the forwarder")).await;
        server.share.grant_to(owner);
        server
    }

    /// Returns an owner with this handler, and a server that forwards to it.
    async fn pair(handler: MethodRouter) -> (Self, Self) {
        let owner = Self::start(handler).await;
        owner.share.grant();
        let forwarder = Self::forwarding_to(&owner.url).await;
        (owner, forwarder)
    }

    async fn post(&self, path: &str) -> Response {
        self.post_with(path, &[], Body::empty()).await
    }

    async fn post_with(&self, path: &str, headers: &[(&str, &str)], body: Body) -> Response {
        let mut request = Request::post(format!("{}{path}", self.url));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let client = Client::builder(TokioExecutor::new()).build_http();
        let response = soon(client.request(request.body(body).unwrap())).await;
        response.unwrap().map(Body::new)
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future).await.expect("waited in vain")
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

/// Plays an owner that has received a request without a body.
async fn accept_request(listener: &TcpListener) -> TcpStream {
    let (mut socket, mut head) = (soon(listener.accept()).await.unwrap().0, Vec::new());
    while !head.ends_with(b"\r\n\r\n") {
        head.push(soon(socket.read_u8()).await.unwrap());
    }
    socket
}

async fn read(response: Response) -> (u16, String) {
    let status = response.status().as_u16();
    let body = soon(to_bytes(response.into_body(), usize::MAX)).await;
    (status, String::from_utf8(body.unwrap().into()).unwrap())
}

#[tokio::test]
async fn a_nested_router_forwards_the_whole_uri() {
    let handler = any(async |OriginalUri(uri): OriginalUri| uri.to_string());
    let (_owner, forwarder) = Server::pair(handler).await;
    let path = "/api/customers/a%2Fb?page=2";
    assert_eq!(read(forwarder.post(path).await).await, (200, path.into()));
}

#[tokio::test]
async fn the_key_is_one_of_several_path_parameters() {
    let handler = any(async |Path((shop, name)): Path<(String, String)>| shop + " " + &name);
    let (_owner, forwarder) = Server::pair(handler).await;
    let response = forwarder.post("/shops/7/customers/alice").await;
    assert_eq!(read(response).await, (200, "7 alice".into()));
    let missing = (500, "the route has no parameter {name}\n".into());
    assert_eq!(read(forwarder.post("/shops/7").await).await, missing);
}

#[tokio::test]
async fn a_handover_waits_for_a_streaming_response() {
    static FINISH: Notify = Notify::const_new();
    let last_chunk = async || {
        FINISH.notified().await;
        io::Result::Ok("done")
    };
    let handler = any(async move || Body::from_stream(stream::once(last_chunk())));
    let (owner, forwarder) = Server::pair(handler).await;
    let response = forwarder.post(ALICE).await;
    let mut handover = Box::pin(owner.share.hand_over(PATIENCE));
    let early = timeout(Duration::from_millis(200), &mut handover).await;
    assert!(early.is_err() && owner.saves.load(Relaxed) == 0);
    FINISH.notify_one();
    assert_eq!(read(response).await, (200, "done".into()));
    assert!(handover.await && owner.saves.load(Relaxed) == 1);
}

#[tokio::test]
async fn hop_by_hop_headers_stay_on_their_hop() {
    let handler = any(async |headers: HeaderMap, body: String| {
        let mut names: Vec<&str> = headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        let own = [("connection", "x-hop"), ("x-hop", "1"), ("x-end", "1")];
        (own, format!("{}: {body}", names.join(" ")))
    });
    let (_owner, forwarder) = Server::pair(handler).await;
    let headers = [
        ("connection", "X-Hop , x-routed"),
        ("connection", "keep-alive"),
        ("keep-alive", "timeout=5"),
        ("proxy-authorization", "none"),
        ("expect", "100-continue"),
        ("te", "trailers"),
        ("upgrade", "unlisted"),
        ("x-hop", "1"),
        ("x-end", "1"),
    ];
    let chunked = Body::from_stream(stream::iter(["a", "b"].map(io::Result::Ok)));
    let response = forwarder.post_with(ALICE, &headers, chunked).await;
    let has = |name| response.headers().contains_key(name);
    assert!(has("x-end") && !has("x-hop") && !has("connection") && !has("x-served"));
    let expected = "content-length host x-end x-routed: ab";
    assert_eq!(read(response).await, (200, expected.into()));
}

async fn echo_socket(mut request: Request) -> Response {
    let accept = derive_accept_key(request.headers()["sec-websocket-key"].as_bytes());
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let socket = TokioIo::new(upgrade.await.unwrap());
        let socket = WebSocketStream::from_raw_socket(socket, Role::Server, None).await;
        let (sink, messages) = socket.split();
        messages.forward(sink).await
    });
    let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
    let response = response.header("connection", "upgrade");
    let response = response.header("upgrade", "websocket");
    let response = response.header("sec-websocket-accept", accept);
    response.body(Body::empty()).unwrap()
}

#[tokio::test]
async fn a_websocket_is_proxied_until_its_owner_is_replaced() {
    let (_owner, forwarder) = Server::pair(any(echo_socket)).await;
    let socket = TcpStream::connect(&forwarder.address).await.unwrap();
    let handshake = client_async(format!("ws://orders{ALICE}"), socket);
    let (mut socket, _) = soon(handshake).await.unwrap();
    socket.send("hello".into()).await.unwrap();
    assert_eq!(soon(socket.next()).await.unwrap().unwrap(), "hello".into());
    forwarder.share.grant();
    assert!(!matches!(soon(socket.next()).await, Some(Ok(_))));
}

/// `curl --http2` and Java's HTTP client offer this upgrade with ordinary requests.
#[tokio::test]
async fn an_upgrade_that_the_owner_ignores_gets_an_ordinary_response() {
    let (_owner, forwarder) = Server::pair(any(async || "served")).await;
    let headers = [("connection", "Upgrade"), ("upgrade", "h2c")];
    let response = forwarder.post_with(ALICE, &headers, Body::empty()).await;
    assert_eq!(read(response).await, (200, "served".into()));
}

#[tokio::test]
async fn a_request_to_a_frozen_owner_fails_after_the_failover_and_is_not_repeated() {
    let (owner, url) = listen().await;
    let forwarder = Server::forwarding_to(&url).await;
    let freeze = async {
        let socket = accept_request(&owner).await;
        forwarder.share.grant();
        socket
    };
    let (response, _socket) = tokio::join!(forwarder.post(ALICE), freeze);
    let (status, text) = read(response).await;
    assert!(status == 504 && text.contains("was replaced"), "{text}");
}

#[tokio::test]
async fn a_response_is_aborted_if_its_owner_freezes_in_the_middle() {
    let first_chunk = || stream::iter([io::Result::Ok(Bytes::from("first"))]);
    let handler = any(async move || Body::from_stream(first_chunk().chain(stream::pending())));
    let (_owner, forwarder) = Server::pair(handler).await;
    let mut chunks = forwarder.post(ALICE).await.into_body().into_data_stream();
    assert_eq!(soon(chunks.next()).await.unwrap().unwrap(), "first");
    forwarder.share.grant();
    assert!(soon(chunks.next()).await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_response_that_arrives_just_after_the_handover_is_delivered() {
    // While a blocking task runs, the paused clock moves only when the test advances it.
    let (_keep_waiting, never) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || never.recv_timeout(PATIENCE));
    let (owner, url) = listen().await;
    let forwarder = Server::forwarding_to(&url).await;
    let answer_late = async {
        let mut socket = accept_request(&owner).await;
        forwarder.share.grant();
        for _ in 0..9 {
            advance(Duration::from_millis(100)).await;
        }
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nlate";
        socket.write_all(response).await.unwrap();
    };
    let (response, ()) = tokio::join!(forwarder.post(ALICE), answer_late);
    assert_eq!(read(response).await, (200, "late".into()));
}

#[tokio::test]
async fn a_request_whose_connection_breaks_is_not_repeated() {
    let (owner, url) = listen().await;
    let forwarder = Server::forwarding_to(&url).await;
    let crash = async { drop(accept_request(&owner).await) };
    let (response, ()) = tokio::join!(forwarder.post(ALICE), crash);
    assert_eq!(response.status(), StatusCode::BAD_GATEWAY);
}

#[tokio::test]
async fn a_handler_that_answers_421_runs_once() {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let handler = any(async || {
        RUNS.fetch_add(1, Relaxed);
        StatusCode::MISDIRECTED_REQUEST
    });
    let (_owner, forwarder) = Server::pair(handler).await;
    let status = forwarder.post(ALICE).await.status().as_u16();
    assert_eq!((status, RUNS.load(Relaxed)), (421, 1));
}

#[tokio::test]
async fn a_refused_request_is_routed_again() {
    let (owner, url) = listen().await;
    let forwarder = Server::forwarding_to(&url).await;
    let refuse = async {
        let mut socket = accept_request(&owner).await;
        let refusal = b"HTTP/1.1 421 Misdirected Request\r\ncontent-length: 0\r\n\r\n";
        socket.write_all(refusal).await.unwrap();
        forwarder.share.grant();
    };
    let (response, ()) = tokio::join!(forwarder.post(ALICE), refuse);
    let expected = (200, "served by the forwarder".into());
    assert_eq!(read(response).await, expected);
}

#[tokio::test]
async fn a_forwarded_request_is_not_forwarded_again() {
    let (_owner, forwarder) = Server::pair(any(pending::<()>)).await;
    let response = forwarder.post_with(ALICE, &[("x-routed", "1")], Body::empty());
    assert_eq!(response.await.status(), StatusCode::MISDIRECTED_REQUEST);
}

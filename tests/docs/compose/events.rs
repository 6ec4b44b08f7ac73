use futures::{prelude::*, stream::BoxStream};
use streamraft::Term;

/// The body of a response that would otherwise never end.
fn follow(term: &Term, events: BoxStream<'static, String>) -> BoxStream<'static, String> {
    events.take_until(term.shutdown_signal()).boxed()
}
// end of the snippet

#[tokio::test]
async fn a_client_on_an_event_stream_does_not_hold_up_a_handover_or_outlive_the_lease() {
    use std::convert::Infallible;
    use std::sync::Arc;

    use axum::{Router, body::Body, routing::get};
    use streamraft::ManualLeadership;
    use support::PATIENCE;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::{sync::mpsc, time::timeout};

    let (manual, (started, mut addresses)) = (ManualLeadership::new(), mpsc::channel(1));
    tokio::spawn(manual.leadership().each(async move |term| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        started.send(listener.local_addr().unwrap()).await.unwrap();
        let (signal, term) = (term.shutdown_signal(), Arc::new(term));
        let handler = move || {
            let events = stream::iter(["first\n".to_owned()]).chain(stream::pending());
            let body = follow(&term, events.boxed()).map(Ok::<_, Infallible>);
            future::ready(Body::from_stream(body))
        };
        let server = axum::serve(listener, Router::new().route("/", get(handler)));
        server.with_graceful_shutdown(signal).await.unwrap();
    }));
    for is_planned in [true, false] {
        manual.grant();
        let socket = TcpStream::connect(addresses.recv().await.unwrap()).await;
        let (mut client, mut text) = (BufReader::new(socket.unwrap()), String::new());
        let request = b"GET / HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n";
        client.write_all(request).await.unwrap();
        while !text.contains("first") {
            assert_ne!(client.read_line(&mut text).await.unwrap(), 0, "{text}");
        }
        if is_planned {
            assert!(manual.hand_over(PATIENCE).await);
        } else {
            manual.revoke();
        }
        let ended = timeout(PATIENCE, client.read_to_string(&mut text)).await;
        ended.expect("the response ends").unwrap();
    }
}

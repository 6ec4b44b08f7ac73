//! A register's operation, or a whole leader, is dropped outside its runtime. Even a panic that is caught fails a test, because it would
//! end a program that is built with `panic = "abort"`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use streamraft::register::open;
use streamraft::{Register, Replica, ReplicaConfig};
use support::http::{Response, serve};
use support::panics;
use support::postgres::Server;
use tokio::runtime::Runtime;
use tokio::time::sleep;

const STEP: Duration = Duration::from_millis(10);

/// Drops a first request whose answer has arrived, but was not polled. `address` gets the URL of the server.
fn drop_an_answered_request(address: impl Fn(&str) -> String) {
    let [is_asked, may_answer] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let flags = (Arc::clone(&is_asked), Arc::clone(&may_answer));
    let url = serve(move |_| {
        flags.0.store(true, Ordering::SeqCst);
        while !flags.1.load(Ordering::SeqCst) {
            thread::sleep(STEP);
        }
        let status = 404;
        Response {
            status,
            ..Response::default()
        }
    });
    let runtime = Runtime::new().unwrap();
    let register = open(&address(&url), "orders").unwrap();
    let mut read = Box::pin(register.read());
    runtime.block_on(async {
        while !is_asked.load(Ordering::SeqCst) {
            tokio::select! {
                read = &mut read => panic!("nobody has answered: {read:?}"),
                () = sleep(STEP) => {}
            }
        }
    });
    may_answer.store(true, Ordering::SeqCst);
    // Nothing shows that the answer has arrived. If it is later than this, the test passes.
    thread::sleep(50 * STEP);
    drop(read);
}

#[test]
fn a_request_to_an_object_store_can_be_dropped_outside_its_runtime() {
    let settings = "region=eu-1&access_key_id=a&secret_access_key=b";
    drop_an_answered_request(|url| format!("s3://bucket/orders?{settings}&endpoint={url}"));
}

#[test]
fn a_request_to_kubernetes_can_be_dropped_outside_its_runtime() {
    drop_an_answered_request(|url| format!("{}/shop/orders", url.replace("http:", "kubernetes:")));
}

#[test]
fn a_leader_on_postgres_can_be_dropped_outside_and_after_its_runtime() {
    let server = Server::require("");
    let folder = server.folder.display().to_string().replace('/', "%2F");
    let address = format!("postgres://test@{folder}:{}/postgres", server.port());
    for name in ["outside", "after"] {
        let runtime = Runtime::new().unwrap();
        let mut program = None;
        runtime.block_on(async {
            let config = ReplicaConfig::named(name).listen("127.0.0.1:0").new_cluster("always");
            let register = open(&address, name).unwrap();
            let replica = Replica::with_register(&config.lifetime(500 * STEP), register).unwrap();
            let (leadership, never) = (replica.leadership(), std::future::pending::<()>);
            tokio::select! {
                ended = program.insert(Box::pin(replica.run(never(), never()))) => panic!("{ended:?}"),
                _ = leadership.elected() => {}
            }
        });
        let before = panics::count();
        let runtime = (name == "outside").then_some(runtime);
        drop((program, runtime));
        assert_eq!(panics::count(), before, "{name}");
    }
}

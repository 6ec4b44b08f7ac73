//! Requests reach their owner through any replica, over real sockets. `benches/routing` measures how long they wait.

mod counters;
mod middleware;
mod service;
mod storage;
mod visits;

use std::cell::RefCell;
use std::future::pending;
use std::time::Duration;

use service::{Request, Service};
use streamraft::{Leadership, Replica, ReplicaConfig, Route};
use support::PATIENCE;
use support::folder::Folder;
use support::program::own_test;
use support::reserved_port::ReservedPort;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// Runs the whole story, and returns the requests that failed although they had not reached a killed replica.
fn failures() -> Vec<Request> {
    let mut service = Service::new(|| {
        own_test(
            module_path!(),
            "deployments_fail_no_request_and_no_key_has_two_owners",
        )
    });
    let mut requests = service.under_load(|service| {
        service.roll();
        service.start(2);
        service.stop(2);
    });
    requests.extend(service.kill(true).0);
    assert!(service.assert_exclusive() >= 60, "each key has moved");
    requests.retain(|it| it.result.is_err());
    requests
}

#[test]
fn deployments_fail_no_request_and_no_key_has_two_owners() {
    if std::env::var_os(service::REPLICA).is_some() {
        return service::replica();
    }
    // A host that starves the replicas for seconds costs them their leases, and requests then rightly time out or are fenced. Only
    // such a run is repeated. Exclusive ownership must hold in every run.
    let is_starved = |it: &Request| matches!(it.result, Err((409 | 503, _)));
    let mut failed = failures();
    for _ in 0..2 {
        if !failed.is_empty() && failed.iter().all(is_starved) {
            println!("repeated after {failed:?}");
            failed = failures();
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Runs a replica in a task until the sender is dropped.
fn run(replica: Replica) -> oneshot::Sender<()> {
    let (stop, stopped) = oneshot::channel();
    tokio::spawn(replica.run(pending::<()>(), stopped));
    stop
}

/// Stops the owner while a request runs there. `views` has one entry for each replica. No job runs.
/// Returns whether the guard has kept its lease.
async fn hand_over(views: &[Leadership], mut stops: Vec<oneshot::Sender<()>>) -> bool {
    let index = |address: &str| {
        address
            .strip_prefix("http://")
            .unwrap()
            .parse::<usize>()
            .unwrap()
    };
    let (owner, guard) = loop {
        let owner = index(&views[0].owner_address(PATIENCE).await.unwrap());
        let other = views[(owner + 1) % views.len()].route(PATIENCE).await;
        let is_known = matches!(other, Ok(Route::There(it)) if index(&it) == owner);
        if let (true, Ok(Route::Here(guard))) = (is_known, views[owner].route(PATIENCE).await) {
            break (owner, guard);
        }
        sleep(Duration::from_millis(10)).await;
    };
    drop(stops.remove(owner));
    guard.ending().await;
    let is_refused = views[owner].route(Duration::ZERO).await.is_err();
    sleep(Duration::from_millis(600)).await;
    if guard.is_lost() {
        return false;
    }
    assert!(is_refused);
    let token = guard.token();
    drop(guard);
    loop {
        for view in views {
            if let Ok(Route::Here(next)) = view.route(Duration::ZERO).await {
                assert!(next.token() > token);
                return true;
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// An overloaded host can end a lease at any time, so the handover gets several attempts.
async fn assert_handover_waits(start: impl Fn(&Folder) -> Vec<(Leadership, oneshot::Sender<()>)>) {
    for _ in 0..5 {
        let folder = Folder::new();
        let (views, stops): (Vec<_>, _) = start(&folder).into_iter().unzip();
        if timeout(PATIENCE, hand_over(&views, stops)).await.unwrap() {
            return;
        }
    }
    panic!("the handover never waits for the guard");
}

fn with_register(folder: &Folder) -> ReplicaConfig {
    ReplicaConfig::with_register(
        "orders",
        format!("file:{}", folder.join("orders").display()),
    )
}

#[tokio::test]
async fn a_stopping_replica_waits_for_the_guards_of_its_leadership_and_of_its_shares() {
    let story = |divides: bool| {
        assert_handover_waits(move |folder| {
            let start = |index| {
                let config = with_register(folder).service(format!("http://{index}"));
                let mut replica = Replica::new(config).unwrap();
                let shares = divides.then(|| replica.shares(1).unwrap());
                let view = shares.and_then(|it| it.get(0).cloned());
                (view.unwrap_or(replica.leadership()), run(replica))
            };
            (0..2).map(start).collect()
        })
    };
    tokio::join!(story(false), story(true));
}

#[tokio::test]
async fn replicas_with_a_static_peer_list_route_to_their_leader() {
    let ports = [(); 15].map(|()| ReservedPort::new().unwrap());
    let unused = RefCell::new(ports.iter());
    assert_handover_waits(|folder| {
        let peer = |index| format!("n{index}={}", unused.borrow_mut().next().unwrap().address());
        let peers: Vec<String> = (0..3).map(peer).collect();
        let start = |index| {
            let directory = folder.join(format!("n{index}"));
            std::fs::create_dir(&directory).unwrap();
            let config = ReplicaConfig::new("orders", &peers, directory);
            let config = config.id(format!("n{index}"));
            let replica = Replica::new(config.service(format!("http://{index}"))).unwrap();
            (replica.leadership(), run(replica))
        };
        (0..3).map(start).collect()
    })
    .await;
}

#[tokio::test]
async fn the_error_names_a_service_address_that_is_missing_or_shared() {
    let story = async |address: &str, expected: &str| {
        let folder = Folder::new();
        let replicas = [(); 2].map(|()| {
            let mut replica = Replica::new(with_register(&folder).service(address)).unwrap();
            (replica.shares(1).unwrap(), run(replica))
        });
        for (shares, _) in replicas.iter().cycle() {
            match shares.route("alice", Duration::from_millis(100)).await {
                Ok(Route::There(address)) => panic!("a request would loop through {address:?}"),
                Err(error) if error.to_string().contains(expected) => return,
                _ => {}
            }
        }
    };
    let both = async { tokio::join!(story("", "set `service`"), story("http://a", "different")) };
    timeout(PATIENCE, both).await.unwrap();
}

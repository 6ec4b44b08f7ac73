//! Problems that an operator must know about are logged as a warning, once.

use tracing::Level;

use crate::mesh::net::*;
use support::traces::listen;

/// A node that dials often.
fn eager(cluster: &str, id: u64) -> MeshBuilder<u64> {
    let ms = Duration::from_millis(1);
    Mesh::builder(cluster, id)
        .listen(any_port())
        .backoff(ms, ms)
}

#[tokio::test]
async fn two_clusters_log_their_name_mismatch_once_per_direction() {
    let (log, _guard) = listen(Level::WARN);
    let mut net = Net::of([eager("orders", 1), eager("bills", 2)]);
    net.until("many refusals", |net| {
        net.0
            .iter()
            .all(|site| site.mesh.stats().foreign_cluster >= 40)
    })
    .await;
    // Each node has dialled the other, and was dialled by it.
    let named = [
        r#"cluster "bills", but this node belongs to "orders""#,
        r#"cluster "orders", but this node belongs to "bills""#,
    ];
    for names in named {
        assert_eq!(log.count(names), 2, "{:#?}", log.lines());
    }
    assert_eq!(log.lines().len(), 4, "{:#?}", log.lines());

    // The second node restarts with the right cluster name.
    net.0.pop();
    net.0.push(Site::new(eager("orders", 2).build().unwrap()));
    net.acquaint();
    net.until("a connection", Net::all_connected).await;
    assert_eq!(log.count("ended: cannot connect"), 1, "{:#?}", log.lines());
}

#[tokio::test]
async fn a_peer_that_could_not_be_reached_is_logged_again_when_it_connects() {
    let (log, _guard) = listen(Level::INFO);
    let mut net = Net::of([eager("orders", 1)]);
    let port = support::reserved_port::ReservedPort::new().unwrap();
    net.0[0].mesh.insert_peer(2, port.address());
    net.until("several dials", |net| net.0[0].mesh.stats().dialled > 2)
        .await;
    assert_eq!(log.count("cannot reach a peer"), 1);

    net.0.push(Site::new(eager("orders", 2).build().unwrap()));
    net.acquaint();
    net.until("a connection", Net::all_connected).await;
    let line = "connected to a peer that could not be reached peer=2";
    assert!(log.count(line) > 0, "{:#?}", log.lines());
}

#[tokio::test]
async fn a_wrong_peer_address_is_logged_once() {
    let (log, _guard) = listen(Level::WARN);
    let mut net = Net::of([eager("orders", 1), eager("orders", 2)]);
    let [own, other] = [0, 1].map(|site| net.0[site].addr());
    net.0[0].mesh.insert_peer(3, own);
    net.0[0].mesh.insert_peer(4, other);
    net.until("many refusals", |net| {
        let stats = net.0[0].mesh.stats();
        stats.own_id >= 40 && stats.wrong_id >= 20
    })
    .await;
    let lines = log.lines();
    assert_eq!(log.count("peer=3"), 1, "{lines:#?}");
    assert_eq!(
        log.count(&format!("at {own}: the peer has this node's own id")),
        1,
        "{lines:#?}"
    );
    assert_eq!(log.count(&format!("2 answers at {other}")), 1, "{lines:#?}");
}

#[tokio::test]
async fn tls_on_only_some_nodes_is_logged_once_by_each_side() {
    let (log, _guard) = listen(Level::WARN);
    let ca = crate::mesh::certs::Ca::new();
    let with_tls = eager("orders", 1).tls_named(ca.tls(1), crate::mesh::certs::name);
    let mut net = Net::of([with_tls, eager("orders", 2)]);
    net.until("many refusals", |net| {
        net.0.iter().all(|site| site.mesh.stats().garbage >= 40)
    })
    .await;
    let lines = log.lines();
    for cause in [
        "the peer does not use TLS, but this node does",
        "the peer uses TLS, but this node does not",
    ] {
        assert_eq!(log.count(cause), 1, "{lines:#?}");
    }
    assert_eq!(lines.len(), 2, "{lines:#?}");
}

#[tokio::test]
async fn an_expiring_certificate_is_logged_once_by_its_node_and_its_peer() {
    use std::time::SystemTime;

    let (log, _guard) = listen(Level::WARN);
    let ca = crate::mesh::certs::Ca::new();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let today = rcgen::date_time_ymd(1970, 1, 1) + now.unwrap();
    let day = Duration::from_secs(24 * 60 * 60);
    let mut net = Net::of([(1, 10), (2, 20)].map(|(id, days)| {
        let issued = ca.issue([crate::mesh::certs::dns(id)], |params| {
            params.not_after = today + day * days;
        });
        builder(id).tls_named(issued.tls(&ca.pem()), crate::mesh::certs::name)
    }));
    for _ in 0..3 {
        net.until("a connection", Net::all_connected).await;
        let addr = net.0[1].addr();
        net.0[0].mesh.remove_peer(&2);
        net.until("the loss", |net| !net.0[1].is_connected(1)).await;
        net.0[0].mesh.insert_peer(2, addr);
    }
    let lines = log.lines();
    assert_eq!(log.count("the certificate expires soon"), 1, "{lines:#?}");
    assert_eq!(
        log.count("the certificate of node-1 expires soon"),
        1,
        "{lines:#?}"
    );
    assert_eq!(log.count("expires soon"), 2, "{lines:#?}");
}

/// For example, a node still has the old limit while the others have a new one.
#[tokio::test]
async fn a_peer_with_another_frame_limit_is_logged_once() {
    let (log, _guard) = listen(Level::WARN);
    let mut net = Net::of([eager("orders", 1), eager("orders", 2).max_frame_len(20)]);
    for lost in 1..=9 {
        net.until("a connection", Net::is_settled).await;
        let version = MembershipVersion::new(1, u64::MAX);
        let long = Message::new(u64::MAX, version, MessageKind::TimeoutNow);
        let sent = net.0[0].mesh.send((2, long)).now_or_never();
        assert_eq!(sent, Some(Ok(())));
        net.until("a loss", |net| net.0[1].mesh.stats().lost >= lost)
            .await;
    }
    let lines = log.lines();
    for problem in [
        "2 accepts frames of up to 20 bytes, but this node accepts up to",
        "1 accepts frames of up to",
    ] {
        assert_eq!(log.count(problem), 1, "{lines:#?}");
    }
    assert_eq!(lines.len(), 2, "{lines:#?}");
}

/// Without this, tests would sometimes miss a warning.
#[test]
fn a_listener_gets_what_another_thread_traced_first() {
    let (log, _guard) = listen(Level::WARN);
    let trace = || tracing::warn!("from two threads");
    std::thread::spawn(trace).join().unwrap();
    trace();
    assert_eq!(log.count("from two threads"), 1);
}

#[test]
fn a_node_that_anyone_can_join_over_the_network_warns_at_startup() {
    let ca = crate::mesh::certs::Ca::new();
    let at = |address: &str| Mesh::builder("orders", 1).listen(address);
    let anywhere = || at("0.0.0.0:0");
    let cases: [(MeshBuilder<u64>, usize); 5] = [
        (anywhere().secret("none"), 1),
        (anywhere().secret(crate::mesh::secret::filled("NEW")), 0),
        (anywhere().tls_named(ca.tls(1), crate::mesh::certs::name), 0),
        (at("127.0.0.1:0"), 0),
        (Mesh::builder("orders", 1), 0),
    ];
    for (builder, warnings) in cases {
        let (log, _guard) = listen(Level::WARN);
        let case = format!("{builder:?}");
        drop(builder.build().unwrap());
        let text = "does not authenticate its peers, so anyone who can reach 0.0.0.0:";
        assert_eq!(log.count(text), warnings, "{case}");
        assert_eq!(log.lines().len(), warnings, "{case}");
    }
}

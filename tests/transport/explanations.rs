//! What a bare node logs about dropped messages and a missing leader. `contract` checks it over faulty transports.

use std::time::Duration;

use futures::{FutureExt, StreamExt, channel::mpsc, future, sink, stream};
use streamraft::groups::Groups;
use streamraft::transport::{Adapter, Both, Dialer, sink_fn};
use streamraft::{ClusterTag, Config, MembershipVersion, Message, MessageKind, TinyRaft};
use streamraft::{Replica, ReplicaConfig};
use support::traces::listen;
use support::{PATIENCE, closed_port::ClosedPort, folder::Folder, until_async};
use tokio::time::{Instant, advance, sleep, sleep_until, timeout};
use tracing::Level;

const SECOND: Duration = Duration::from_secs(1);

fn message<I>(term: u64, kind: MessageKind<I>) -> Message<I> {
    let message = Message::new(term, MembershipVersion::default(), kind);
    message.with_cluster(ClusterTag::new(""))
}

fn config() -> Config<u64> {
    Config::with_id(1, [1, 2, 3]).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_reason_for_dropping_is_logged_with_the_sender_only_if_it_persists() {
    let order = message(1, MessageKind::TimeoutNow);
    let foreign = order.clone().with_cluster(ClusterTag::new("bills"));
    let forged = message(u64::MAX, MessageKind::TimeoutNow);
    let cases = [
        (9, order.clone(), "from an unknown sender"),
        (1, order, "that carry this node's own id"),
        (2, foreign, "with another cluster name"),
        (2, forged, "that no correct node sends"),
        (2, message(0, MessageKind::Unknown), "of an unknown kind"),
    ];
    for (from, message, reason) in cases {
        let (log, _guard) = listen(Level::WARN);
        let mut node = TinyRaft::new(config()).unwrap();
        let mut groups = Groups::new(&config()).unwrap();
        (0..100).for_each(|key| groups.insert(key, config()).unwrap());
        let mut receive = async |tenths| {
            for _ in 0..tenths {
                node.on_receive(from, message.clone());
                (0..100).for_each(|key| groups.on_receive(from, (key, message.clone())));
                advance(SECOND / 10).await;
            }
        };
        receive(20).await;
        advance(60 * SECOND).await;
        receive(20).await;
        assert_eq!(log.lines(), [""; 0]);
        receive(20).await;
        let line = format!("dropping messages {reason}: the latest came from {from}");
        let counts = [":", " in the group 0:"].map(|end| log.count(&format!("{line}{end}")));
        assert_eq!(counts, [1, 1], "{:#?}", log.lines());
        assert!(log.lines().len() <= 4, "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn the_id_of_an_unknown_sender_is_escaped_and_shortened() {
    #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
    struct Raw(String);

    impl std::fmt::Debug for Raw {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(&self.0)
        }
    }

    let (log, _guard) = listen(Level::WARN);
    let me = Raw("a".into());
    let mut node = TinyRaft::new(Config::with_id(me.clone(), [me]).unwrap()).unwrap();
    for _ in 0..5 {
        let sender = Raw("b\nforged".repeat(1_000));
        node.on_receive(sender, message(1, MessageKind::TimeoutNow));
        advance(SECOND).await;
    }
    let [line] = &log.lines()[..] else {
        panic!("{:#?}", log.lines());
    };
    assert!(line.contains(r"b\nforged") && line.len() < 400, "{line}");
}

#[tokio::test(start_paused = true)]
async fn an_unknown_group_is_logged_unless_each_is_unknown_only_briefly() {
    let (log, _guard) = listen(Level::WARN);
    let mut groups = Groups::new(&config()).unwrap();
    for tenth in 0..800 {
        assert!(tenth > 600 || log.lines().is_empty(), "{:#?}", log.lines());
        let key = (tenth / 10).min(60);
        groups.on_receive(2, (key, message(1, MessageKind::TimeoutNow)));
        advance(SECOND / 10).await;
    }
    let line = "for an unknown group: the latest came from 2 in the group 60";
    assert!(log.count(line) > 0, "{:#?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn many_groups_without_a_leader_share_one_line() {
    let (log, _guard) = listen(Level::INFO);
    let mut groups = Groups::new(&config()).unwrap();
    (0..200).for_each(|key| groups.insert(key, config()).unwrap());
    groups
        .insert(200, Config::with_id(1, [1]).unwrap())
        .unwrap();
    groups.remove(&0);
    let _ = timeout(5 * SECOND, groups.count()).await;
    let [line] = &log.lines()[..] else {
        panic!("{:#?}", log.lines());
    };
    assert!(line.contains("in 199 of 200 groups, such as "), "{line}");
    assert!(line.contains("no answer from 2, 3"), "{line}");
}

#[tokio::test(start_paused = true)]
async fn a_node_warns_only_after_the_time_that_its_elections_need() {
    for (config, quiet) in [
        (config().election_timeout(10 * SECOND), 19 * SECOND),
        (Config::join(4), SECOND),
    ] {
        let (log, _guard) = listen(Level::WARN);
        let mut node = TinyRaft::new(config).unwrap();
        let _ = timeout(quiet, node.by_ref().count()).await;
        assert_eq!(log.lines(), [""; 0]);
        let _ = timeout(3 * SECOND, node.count()).await;
        assert_eq!(log.count("no leader for"), 1, "{:#?}", log.lines());
    }
}

/// Runs three nodes without a store for a minute, over links with this round trip. Two of them are killed after `kill_at`.
async fn run_over_slow_links(round_trip: Duration, kill_at: Duration) {
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..3).map(|_| mpsc::unbounded()).unzip();
    let nodes = (1..).zip(inboxes).map(|(me, inbox)| {
        let senders = &senders;
        let send = sink_fn(move |(to, message): (u64, Message<u64>)| {
            let letter = (Instant::now() + round_trip / 2, me, message);
            future::ready(senders[to as usize - 1].unbounded_send(letter))
        });
        let received = inbox.then(async |(at, from, message)| {
            sleep_until(at).await;
            Ok::<_, String>((from, message))
        });
        let node = TinyRaft::new(Config::with_id(me, [1, 2, 3]).unwrap().seed(me));
        let over = node.unwrap().over(Both::new(received, send));
        timeout(if me == 1 { 60 * SECOND } else { kill_at }, over.count())
    });
    future::join_all(nodes).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn voters_that_answer_too_late_are_not_called_unreachable() {
    // On the slower links, a node's first warning comes before it has heard anyone.
    for (millis, unheard) in [(700, 0), (1_450, 3), (2_000, 3), (3_000, 4)] {
        let (log, _guard) = listen(Level::WARN);
        let round_trip = Duration::from_millis(millis);
        let run = run_over_slow_links(round_trip, 60 * SECOND);
        let forget = sleep(unheard * SECOND).map(|()| log.take());
        tokio::join!(run, forget);
        let counts = ["unreachable voters", "in time, although"].map(|it| log.count(it));
        let lines = log.lines();
        assert!(counts[0] == 0 && counts[1] > 0, "{millis}: {lines:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_voters_that_have_died_are_called_unreachable() {
    let (log, _guard) = listen(Level::WARN);
    run_over_slow_links(SECOND, 10 * SECOND).await;
    let lines = log.lines();
    let last = lines.iter().rfind(|line| line.contains("no leader for"));
    assert!(last.unwrap().contains("unreachable voters"), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_garbage_does_not_delay_the_message_behind_it() {
    let (broker, mut subscriber) = tokio::sync::mpsc::unbounded_channel();
    (0..10_000).for_each(|_| broker.send(Err("garbage")).unwrap());
    let good = (2, message(1, MessageKind::TimeoutNow));
    broker.send(Ok(good)).unwrap();
    let received = stream::poll_fn(|cx| subscriber.poll_recv(cx));
    let node = TinyRaft::new(config()).unwrap();
    let mut adapter = Adapter::new(&node, Both::new(received, sink::drain()));
    let since = Instant::now();
    assert!(adapter.next().await.is_some());
    assert_eq!(since.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_send_that_hangs_is_logged_but_one_that_is_only_slow_is_not() {
    for (send_time, is_logged) in [(SECOND, false), (3_600 * SECOND, true)] {
        for is_over in [false, true] {
            let (log, _guard) = listen(Level::WARN);
            let publish = sink_fn(async |_: (u64, Message<u64>)| {
                sleep(send_time).await;
                Ok::<_, String>(())
            });
            let received = stream::pending::<Result<(u64, Message<u64>), String>>();
            let transport = Both::new(received, publish);
            let node = TinyRaft::new(config()).unwrap();
            if is_over {
                let run = node.over(transport).run(future::pending::<()>());
                let _ = timeout(10 * SECOND, run).await;
            } else {
                let peers = Adapter::new(&node, transport);
                let _ = timeout(10 * SECOND, node.map(Ok).forward(peers)).await;
            }
            let lines = log.count("the transport is not accepting messages");
            assert_eq!(lines, usize::from(is_logged), "{:#?}", log.lines());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn handshake_errors_that_all_differ_neither_flood_nor_forge_the_log() {
    let (log, _guard) = listen(Level::WARN);
    let mut request = 0;
    let handshake = |_: u64, _| {
        request += 1;
        future::err::<(u64, ()), _>(format!("request {request} was denied\nforged"))
    };
    let connect = |_| future::ok(tokio::io::duplex(64).0);
    let dialer = Dialer::with_connector(connect, handshake).peers([(2, "127.0.0.1:1")]);
    let _ = timeout(3_600 * SECOND, dialer.count()).await;
    let lines = log.lines();
    assert!((4..40).contains(&lines.len()), "{}", lines.len());
    assert_eq!(log.count(r"was denied\nforged"), lines.len());
}

#[tokio::test]
async fn a_replica_does_not_repeat_what_the_node_inside_it_would_say() {
    let ((log, _guard), folder) = (listen(Level::WARN), Folder::new());
    let port = ClosedPort::take();
    let peers = ["a=127.0.0.1:7000".into(), format!("b={}", port.address())];
    let config = ReplicaConfig::new("orders", peers, &*folder);
    let replica = Replica::new(config.id("a").listen("127.0.0.1:0")).unwrap();
    let stop = async {
        until_async(PATIENCE, async || log.count("no leader for") > 0).await;
        sleep(SECOND).await;
    };
    replica
        .run(std::future::pending::<()>(), stop)
        .await
        .unwrap();
    // The second regular warning comes after 7 s.
    let early = (1..7).map(|seconds| log.count(&format!("no leader for {seconds}s")));
    assert!(early.sum::<usize>() <= 1, "{:#?}", log.lines());
}

#[tokio::test]
async fn a_missing_id_is_shown_beside_the_ids_that_were_read() {
    let (log, _guard) = listen(Level::WARN);
    TinyRaft::new(Config::new("a", ["\u{feff}a", "b;c\""]).unwrap()).unwrap_err();
    let line = r#"id is not among the ids that were read: "\u{feff}a", "b;c\"""#;
    assert_eq!(log.count(line), 1, "{:?}", log.lines());

    let folder = Folder::new();
    let config = ReplicaConfig::new("orders", ["a.test:1", "b.test:1"], &*folder);
    let error = Replica::new(config.id("a.test")).unwrap_err().to_string();
    assert!(error.contains("a.test is missing"), "{error}");
    assert!(error.ends_with(r#"which has "a", "b""#), "{error}");
    assert_eq!(log.count(r#"that were read: "a", "b""#), 1);
}

#[tokio::test]
async fn a_replica_that_is_to_listen_on_a_url_is_told_the_form() {
    let folder = Folder::new();
    let listed = ReplicaConfig::new("orders", ["a=127.0.0.1:1"], &*folder);
    let register = format!("file:{}", folder.join("register").display());
    for config in [listed, ReplicaConfig::with_register("orders", register)] {
        let error = Replica::new(config.id("a").listen("http://host:7001")).unwrap_err();
        assert!(error.to_string().contains("as HOST:PORT"), "{error}");
    }
}

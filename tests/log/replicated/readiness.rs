//! A node is ready exactly while requests to it can succeed, apart from a failover.

use streamraft::raft::LogLimits;
use streamraft::replicated::{ReplicatedHandle, RequestError};

use super::{Bank, deposit, three};
use crate::ms;

#[tokio::test(start_paused = true)]
async fn a_failover_keeps_nodes_ready_but_a_partition_does_not() {
    let (mut group, [leader, ..], [cut_off, others @ ..]) =
        three::<Bank>(LogLimits::default()).await;
    group.deaf = Some(leader);
    for step in 1..=100 {
        group.run(ms(50)).await;
        assert!(others.iter().all(ReplicatedHandle::is_ready), "step {step}");
        assert!(step > 70 || cut_off.is_ready(), "step {step}");
    }
    assert_ne!(group.leader(), Some(leader));
    assert!(!cut_off.is_ready() && cut_off.is_caught_up());
    group.deaf = None;
    group.run(ms(500)).await;
    assert!(cut_off.is_ready());
    assert_eq!(group.until(cut_off.write(deposit(1))).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_not_polled_is_not_ready() {
    let (_group, _, banks) = three::<Bank>(LogLimits::default()).await;
    assert!(banks.iter().all(ReplicatedHandle::is_ready));
    tokio::time::sleep(ms(5_000)).await;
    assert!(banks.iter().all(|bank| !bank.is_ready()));
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_is_not_caught_up_and_refuses_requests() {
    let (mut group, [leader, other, _], [stays, _, removed]) =
        three::<Bank>(LogLimits::default()).await;
    group
        .nodes
        .get_mut(&leader)
        .unwrap()
        .set_nodes([leader, other])
        .unwrap();
    group.run(ms(500)).await;
    assert!(!removed.is_caught_up() && !removed.is_ready() && stays.is_ready());
    let refused = Err(RequestError::Stopped);
    assert_eq!(group.until(removed.write(deposit(1))).await, refused);
    assert_eq!(group.until(removed.read(Bank::total)).await, refused);
}

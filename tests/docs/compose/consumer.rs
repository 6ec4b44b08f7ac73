//! The example `consumer` keeps what its output says.

#[path = "../../../examples/consumer.rs"]
#[expect(dead_code, reason = "the test replaces `main`")]
mod example;

#[tokio::test]
async fn a_stop_and_a_move_repeat_no_order_and_a_crash_loses_none() {
    support::clock::ignore_stalls();
    let [after_stop, after_move, after_crash] =
        example::play().await.expect("all orders are handled");
    assert_eq!((after_stop.lost, after_stop.repeated), (0, 0));
    assert_eq!((after_move.lost, after_move.repeated), (0, 0));
    assert_ne!(after_move.leader, after_stop.leader);
    assert_eq!((after_crash.lost, after_crash.repeated), (0, 1));
}

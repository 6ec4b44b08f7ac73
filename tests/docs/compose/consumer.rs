//! The example `consumer` keeps what its output says.

#[path = "../../../examples/consumer.rs"]
#[expect(dead_code, reason = "the test replaces `main`")]
mod example;

#[tokio::test]
async fn a_graceful_stop_repeats_no_order_and_a_crash_loses_none() {
    support::clock::ignore_stalls();
    let [after_stop, after_crash] = example::play().await.expect("all orders are handled");
    assert_eq!((after_stop.lost, after_stop.repeated), (0, 0));
    assert_eq!((after_crash.lost, after_crash.repeated), (0, 1));
}

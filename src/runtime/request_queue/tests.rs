//! The order, the capacity and the end of a queue.

use tokio_test::task;

use super::*;

fn receive(node: &mut task::Spawn<()>, queue: &mut Receiver<char>) -> Option<(char, Permit<char>)> {
    match node.enter(|cx, _| queue.poll_recv(cx)) {
        Poll::Ready(received) => Some(received),
        Poll::Pending => None,
    }
}

#[test]
fn requests_are_admitted_in_order_when_their_weight_fits() {
    let ((sender, mut queue), mut node) = (channel(3), task::spawn(()));
    let deposits = [('a', 2), ('b', 2), ('c', 1)].map(|(it, weight)| sender.send(it, weight));
    let (first, permit) = receive(&mut node, &mut queue).unwrap();
    assert_eq!(first, 'a');
    assert!(receive(&mut node, &mut queue).is_none(), "c waits behind b");
    assert!(!deposits[1].is_admitted() && !node.is_woken());
    drop(permit);
    assert!(deposits[2].is_admitted() && node.is_woken());
    assert_eq!(node.enter(|cx, _| queue.take_admitted(cx)), ['b', 'c']);
}

#[test]
fn a_caller_that_gives_up_withdraws_only_a_request_that_is_not_admitted() {
    let ((sender, mut queue), mut node) = (channel(2), task::spawn(()));
    let [admitted, heavy, _light] =
        [('a', 1), ('b', 2), ('c', 1)].map(|(it, weight)| sender.send(it, weight));
    drop((admitted, heavy));
    for _ in 0..10_000 {
        drop(sender.send('x', 1));
    }
    assert!(queue.shared.lock().budgets[0].waiting.is_empty());
    assert_eq!(node.enter(|cx, _| queue.take_admitted(cx)), ['a', 'c']);
}

#[test]
fn few_abandoned_requests_are_kept_even_if_many_would_fit() {
    let ((sender, mut queue), mut node) = (channel(usize::MAX), task::spawn(()));
    for _ in 0..10_000 {
        drop(sender.send('x', 1));
    }
    let next = sender.send('a', 1);
    assert_eq!(queue.len(), MAX_ADMITTED);
    let _held = receive(&mut node, &mut queue);
    assert!(next.is_admitted());
}

#[test]
fn a_sender_with_its_own_capacity_does_not_wait_for_the_others() {
    let ((sender, mut queue), mut node) = (channel(1), task::spawn(()));
    let other = sender.with_own_capacity(1);
    let _deposits = [sender.send('a', 1), sender.send('b', 1), other.send('c', 1)];
    assert_eq!(node.enter(|cx, _| queue.take_admitted(cx)), ['a', 'c']);
    assert!(node.is_woken(), "b is admitted now");
    assert_eq!(node.enter(|cx, _| queue.take_admitted(cx)), ['b']);
}

#[test]
fn closing_keeps_the_admitted_requests_and_ending_drops_them() {
    let ((sender, mut queue), request) = (channel(1), Arc::new(()));
    let send = || sender.send(Arc::clone(&request), 1);
    let (admitted, waiting) = (send(), send());
    queue.close();
    let late = send();
    assert!(admitted.is_admitted() && !waiting.is_admitted() && !late.is_admitted());
    assert_eq!(Arc::strong_count(&request), 2);
    drop(queue);
    assert_eq!(Arc::strong_count(&request), 1);
}

#[test]
fn requests_wait_behind_a_reservation_until_it_is_filled_or_dropped() {
    let ((sender, mut queue), mut node) = (channel(3), task::spawn(()));
    let [(_first, first), (_second, second)] = [(); 2].map(|()| sender.reserve(1));
    let (_third, (_waiting, waiting)) = (sender.send('c', 1), sender.reserve(1));
    queue.close();
    assert!(waiting.is_void() && !first.is_void());
    assert!(receive(&mut node, &mut queue).is_none());
    first.fill('a');
    assert!(node.is_woken());
    assert_eq!(receive(&mut node, &mut queue).unwrap().0, 'a');
    assert!(receive(&mut node, &mut queue).is_none() && !node.is_woken());
    drop(second);
    assert!(node.is_woken());
    assert_eq!(receive(&mut node, &mut queue).unwrap().0, 'c');
    assert_eq!(queue.shared.lock().budgets[0].free, 3);
}

//! A transport may deliver old messages again, long after the death of the node that sent them. They prove nothing.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use streamraft::register_election::Settings;
use streamraft::sim::{Builder, Cluster, Event, Invariant, LogInput, Protocol, World};

use crate::cluster::ms;

/// The last messages, each with its sender and its receiver.
#[derive(Debug)]
struct Kept<I, M>(Rc<RefCell<VecDeque<(I, I, M)>>>);

impl<P: Protocol> Invariant<P> for Kept<P::Id, P::Message> {
    fn name(&self) -> &'static str {
        "nothing: it keeps messages"
    }

    fn check(&mut self, event: &Event<'_, P>, _: &World<P>) -> Result<(), String> {
        if let Event::Sent { from, to, message } = event {
            let mut kept = self.0.borrow_mut();
            kept.push_back(((*from).clone(), (*to).clone(), (*message).clone()));
            if kept.len() > 100 {
                kept.pop_front();
            }
        }
        Ok(())
    }
}

/// The leader's machine dies after this input, and its last messages arrive again and again. Another node leads soon.
fn check<P: Protocol<Id = u64> + 'static>(cluster: Builder<P>, last: Option<P::Input>) {
    let kept = Rc::new(RefCell::new(VecDeque::new()));
    let keeper = Rc::clone(&kept);
    let cluster = cluster.invariant(move || Kept(Rc::clone(&keeper)));
    let mut cluster = cluster.build(1).unwrap();
    cluster.settle(ms(30_000)).unwrap();
    cluster.run(ms(5_000)).unwrap();
    let leader = *cluster.world().leader().unwrap();
    if let Some(input) = last {
        assert_eq!(cluster.ask(&leader, input).unwrap(), Some(true));
        cluster.run(ms(20)).unwrap();
    }
    cluster.lose_power(&leader).unwrap();
    let old: Vec<_> = kept.take().into();
    for _ in 0..40 {
        for (from, to, message) in old.iter().filter(|(from, ..)| *from == leader) {
            let receive = |node: &mut P, now| node.receive(now, from, message.clone());
            cluster.call(to, receive).unwrap();
        }
        cluster.run(ms(100)).unwrap();
        if cluster
            .world()
            .settled_leader()
            .is_some_and(|next| *next != leader)
        {
            return;
        }
    }
    panic!("no other leader:\n{}", cluster.chart());
}

#[test]
fn old_heartbeats_keep_no_dead_leader_in_office() {
    check(Cluster::elections([1, 2, 3]), None);
}

#[test]
fn old_messages_of_a_log_keep_no_dead_leader_in_office() {
    let writes = LogInput::ProposeMany(1, 3);
    check(Cluster::logs([1, 2, 3]), Some(writes));
}

#[test]
fn old_shared_heartbeats_keep_no_dead_leader_in_office() {
    check(Cluster::groups([1, 2, 3], 3), None);
}

#[test]
fn old_heartbeats_keep_no_dead_leader_of_replicas_with_a_register_in_office() {
    let settings = Settings {
        lifetime: ms(9_000),
        ..Settings::default()
    };
    check(
        Cluster::register_elections([1, 2, 3], 9, move |_| settings),
        None,
    );
}

//! Replicas with a register consume a queue through `terms` and `gate`, as the leader and as the owner of a share.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::prelude::*;
use streamraft::{Leadership, Term, Token};
use support::store::Fault;
use tokio::time::{Instant, sleep};

use crate::service::{Service, secs};

/// The start, the end and the token of each finished item.
type Record = Rc<RefCell<Vec<(Instant, Instant, Token)>>>;

/// Each item takes 3 s, and the queue is never empty.
async fn consume(view: Leadership, record: Record) {
    let open = |term: Term| {
        term.gate(stream::repeat(()))
            .take_until(term.expiring(secs(8)))
    };
    let work = async |(term, ()): (Term, ())| {
        let start = Instant::now();
        sleep(secs(3)).await;
        assert_eq!(view.token(), Some(term.token()));
        let item = (start, Instant::now(), term.token());
        record.borrow_mut().push(item);
    };
    view.terms().flat_map(open).for_each(work).await;
}

fn start(service: &Service, record: &Record, is_share: bool) {
    service.start_with(|mut replica, stop| {
        let view = match is_share {
            true => replica.shares(1).unwrap().get(0).unwrap().clone(),
            false => replica.leadership(),
        };
        replica.run(consume(view, Rc::clone(record)), stop)
    });
}

/// Checks that no two items overlap and that tokens never decrease. Returns the pause before each new token.
fn pauses(record: &Record) -> Vec<Duration> {
    let record = record.borrow();
    let mut pauses = Vec::new();
    for ((_, end, old), (start, _, new)) in record.iter().zip(&record[1..]) {
        assert!(end <= start && old <= new, "{record:?}");
        pauses.extend((old < new).then(|| *start - *end));
    }
    pauses
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_stop_waits_for_the_item_in_progress_and_the_next_replica_continues() {
    for is_share in [false, true] {
        Service::run(async |service| {
            let record = Record::default();
            start(service, &record, is_share);
            service.at(40_000).await;
            start(service, &record, is_share);
            service.at(50_500).await;
            service.stop(0);
            service.at(70_000).await;
            let pauses = pauses(&record);
            assert!(matches!(pauses[..], [it] if it < secs(1)), "{pauses:?}");
            service.assert_logged("the job", 0);
        });
    }
}

#[test]
#[ignore = "second level: `tests/long` runs it"]
fn a_consumer_that_stops_for_an_outage_gets_a_new_term_when_the_register_recovers() {
    Service::run(async |service| {
        let record = Record::default();
        for _ in 0..2 {
            start(service, &record, false);
        }
        service.at(40_000).await;
        let (leader, outage_began) = (service.leader(), Instant::now());
        service.set_fault(Fault::Fails);
        // An item ends every 3 s until the consumer heeds the notice.
        while record.borrow().last().unwrap().1.elapsed() <= Duration::from_millis(3_100) {
            sleep(Duration::from_millis(100)).await;
            assert!(outage_began.elapsed() < secs(30));
        }
        service.set_fault(Fault::None);
        sleep(secs(20)).await;
        assert_eq!((pauses(&record).len(), service.leader()), (1, leader));
        for line in [
            "the lease expired",
            "the job has returned",
            "had not finished",
        ] {
            service.assert_logged(line, 0);
        }
    });
}

//! Model check of elections through a register: two and three replicas that run as usual, with up to two faults at any moment.
//!
//! Messages and the register are quick, and events come in order. A fault loses or delays a message or an operation, or pauses,
//! stops or kills a replica, deletes the value, or forges messages. Versions are digests, as in S3.
//! A state is identified by the faults that led to it, so different states are never confused.

mod world;

use stateright::{Model, Property};

use crate::run::{Search, check, detect, is_large};
use world::{Event, Fault, World};

/// Microseconds in a millisecond. All times are in microseconds.
const MS: u64 = 1_000;

/// Long enough for a standby to take over.
const LONG: u64 = 600 * MS;

/// The bounds of a run.
struct Bounds {
    name: &'static str,
    replicas: u8,
    /// How many of them can be standbys.
    standbys: usize,
    faults: u8,
    /// The first fault happens within this time. Until then, everything repeats with each heartbeat and each renewal.
    first: u64,
    /// Each further fault happens at most this long after the last one.
    next: u64,
    /// Nothing goes wrong for this long after the first fault, and `next` counts from then.
    quiet: u64,
    /// Whether a further fault can restart a replica.
    has_restarts: bool,
    /// How long a record is valid, in seconds. It is renewed three times in this time.
    lifetime: u64,
    /// The rates that a clock may have, in percent.
    rates: &'static [u64],
    /// If there are any, the first fault is one of these. After a deletion, each run goes on until the lifetime has ended.
    begins: &'static [Fault],
    /// All replicas raise a watermark as time passes.
    has_watermark: bool,
    /// The minimum promise of each replica, in milliseconds.
    min_promises: &'static [u64],
    /// The lifetime of each replica's records in seconds, if it differs from `lifetime`.
    lifetimes: &'static [u64],
    /// The time that a leader leaves between two writes, in milliseconds.
    write_interval: u64,
    /// How long the leader's job drains, in milliseconds.
    drain_timeout: u64,
    /// Into how many shares the work is divided. A silent replica keeps them for a second.
    shares: u32,
}

impl Model for Bounds {
    type State = World;
    /// `None`: nothing goes wrong with the next event.
    type Action = Option<Fault>;

    fn init_states(&self) -> Vec<World> {
        let mut all: Vec<Vec<u64>> = vec![Vec::new()];
        for _ in 0..self.replicas {
            let pairs = all
                .iter()
                .flat_map(|it| self.rates.iter().map(move |rate| (it, rate)));
            all = pairs
                .map(|(it, rate)| [&it[..], &[*rate]].concat())
                .collect();
        }
        let worlds = all.into_iter().map(|rates| World::new(self, rates));
        worlds.collect()
    }

    fn actions(&self, world: &World, actions: &mut Vec<Option<Fault>>) {
        let is_early = |(at, _): &(u64, Event)| *at <= world.faults_until;
        let next = world.next().filter(|it| is_early(it) && world.faults > 0);
        if let Some((_, event)) = next {
            actions.push(None);
            let is_operation = matches!(event, Event::Operation(..));
            let fits = |fault: &&Fault| {
                [Fault::Delete, Fault::DeleteAndRefuse, Fault::LoseRegister].contains(fault)
                    == is_operation
                    && (world.history.is_empty() || !fault.must_be_first())
            };
            actions.extend(self.begins.iter().filter(fits).copied().map(Some));
            if self.begins.is_empty() || !world.history.is_empty() {
                actions.extend(World::faults(&event).into_iter().map(Some));
                if self.has_restarts && matches!(event, Event::Wake(_)) {
                    actions.push(Some(Fault::Restart));
                }
                if self.shares > 0 && matches!(event, Event::Wake(_)) {
                    actions.extend([Fault::EndLease, Fault::ResignAndPause].map(Some));
                }
            }
        }
    }

    fn next_state(&self, world: &World, action: Option<Fault>) -> Option<World> {
        let mut world = world.clone();
        let (at, event) = world.next()?;
        match action {
            None => world.take(at, event),
            Some(fault) => {
                world.fail(at, event, fault);
                if self.quiet > 0 && world.history.len() == 1 {
                    world.run(at + self.quiet);
                    world.faults_until = at + self.quiet + self.next;
                } else {
                    world.faults_until = world.now() + self.next;
                }
            }
        }
        if world.faults == 0 {
            // No further fault can happen, so there is only one way to continue.
            let lifetime = self.lifetimes.iter().fold(self.lifetime, |a, b| a.max(*b));
            let is_deleted = matches!(self.begins, [Fault::Delete | Fault::DeleteAndRefuse]);
            let lifetime = u64::from(is_deleted) * lifetime * 1_000 * MS;
            world.run(world.now() + 3 * LONG + lifetime);
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        <Self as Search>::properties()
    }
}

impl Search for Bounds {
    type Model = Self;
    type State = World;
    type Fault = String;

    fn model(self) -> (&'static str, Self) {
        (self.name, self)
    }

    fn judge(_: &Self, world: &World) -> Option<String> {
        world.broken.clone()
    }
}

fn two() -> Bounds {
    Bounds {
        name: "register-two",
        replicas: 2,
        standbys: 3,
        faults: 2,
        first: if is_large() { 700 * MS } else { 100 * MS },
        next: if is_large() { 4 * LONG } else { LONG },
        quiet: 0,
        has_restarts: false,
        lifetime: if is_large() { 2 } else { 30 },
        rates: &[95, 105],
        begins: &[],
        has_watermark: false,
        min_promises: &[],
        lifetimes: &[],
        write_interval: 0,
        drain_timeout: 0,
        shares: 0,
    }
}

#[test]
fn leases_of_two_replicas_with_a_register_never_overlap() {
    check(two());
}

#[test]
fn leases_of_three_replicas_with_a_register_never_overlap() {
    let three = Bounds {
        name: "register-three",
        replicas: 3,
        rates: if is_large() { two().rates } else { &[100] },
        ..two()
    };
    check(three);
}

#[test]
fn leases_do_not_overlap_after_the_value_of_the_register_was_deleted() {
    let deleted = Bounds {
        name: "register-deleted",
        faults: if is_large() { 3 } else { 2 },
        first: 700 * MS,
        lifetime: 2,
        begins: &[Fault::Delete],
        ..two()
    };
    check(deleted);
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn one_replica_raises_a_watermark_to_each_value_and_all_later_leaders_know_it() {
    let watermarks = Bounds {
        name: "register-watermarks",
        first: 350 * MS,
        next: if is_large() { two().next } else { LONG / 4 },
        rates: &[100],
        has_watermark: true,
        ..two()
    };
    check(watermarks);
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_while_replicas_put_a_deleted_watermark_back() {
    let restored = Bounds {
        name: "register-restored-watermarks",
        first: 700 * MS,
        next: if is_large() { two().next } else { LONG / 4 },
        lifetime: 2,
        rates: &[100],
        begins: &[Fault::Delete],
        has_watermark: true,
        ..two()
    };
    check(restored);
}

#[test]
fn forged_messages_make_no_second_leader() {
    let forged = Bounds {
        name: "register-forged",
        replicas: 3,
        faults: if is_large() { 3 } else { 2 },
        first: 100 * MS,
        next: if is_large() { LONG } else { LONG / 4 },
        rates: &[100],
        begins: &[Fault::Forge],
        ..two()
    };
    check(forged);
}

/// With this lifetime, a promise ends at one second, so each run outlasts it.
#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_after_a_pause_has_lengthened_the_promise() {
    let busy = Bounds {
        name: "register-busy",
        faults: if is_large() { 3 } else { 2 },
        first: 100 * MS,
        next: LONG,
        lifetime: 2,
        begins: &[Fault::Pause(LONG / 2), Fault::Pause(LONG * 3 / 4)],
        ..two()
    };
    check(busy);
}

/// The further faults hit every step of the handover, under the longest promise.
#[test]
fn leases_do_not_overlap_when_a_stalling_leader_hands_over() {
    for replicas in [2, 3] {
        check(Bounds {
            name: "register-stalls",
            replicas,
            faults: if is_large() { 3 } else { 2 },
            first: 10 * MS,
            next: LONG / 4,
            lifetime: 30,
            begins: &[Fault::KeepStalling],
            ..two()
        });
    }
}

/// Case 10. The promise falls 6 s after the pause has ended. The second fault hits every step from before that until the promise is short again.
#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_while_the_promise_falls_after_a_single_pause() {
    check(Bounds {
        name: "register-single-pause",
        first: if is_large() { 100 * MS } else { 50 * MS },
        quiet: 10 * LONG,
        next: 5 * LONG / 2,
        lifetime: 2,
        begins: &[Fault::Pause(LONG * 3 / 4)],
        ..two()
    });
}

/// Case 6. The record holds the lengthened promise, and the leader's replacement takes over before that promise has ended.
#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_if_a_replica_restarts_after_a_pause() {
    check(Bounds {
        name: "register-restart",
        faults: if is_large() { 3 } else { 2 },
        first: 100 * MS,
        quiet: 2 * LONG,
        next: LONG / 2,
        has_restarts: true,
        lifetime: 2,
        begins: &[Fault::Pause(LONG * 3 / 4)],
        ..two()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_if_only_one_replica_has_a_longer_minimum_promise() {
    for min_promises in [&[900, 0], &[0, 900]] {
        check(Bounds {
            name: "register-min-promise",
            rates: if is_large() { two().rates } else { &[100] },
            min_promises,
            ..two()
        });
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_if_the_leader_spaces_its_writes() {
    check(Bounds {
        name: "register-write-interval",
        first: 700 * MS,
        lifetime: 2,
        rates: if is_large() { two().rates } else { &[100] },
        write_interval: 400,
        ..two()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_after_a_deletion_if_the_replicas_have_different_lifetimes() {
    for lifetimes in [&[4, 2], &[2, 4]] {
        check(Bounds {
            name: "register-lifetimes",
            first: 700 * MS,
            next: if is_large() { two().next } else { LONG / 4 },
            lifetime: 2,
            lifetimes,
            rates: if is_large() { two().rates } else { &[100] },
            begins: &[Fault::Delete],
            ..two()
        });
    }
}

/// The second fault can hit every step of the standby's writes and of the handover.
#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_if_only_the_leader_loses_the_register() {
    check(Bounds {
        name: "register-one-sided",
        first: 700 * MS,
        next: 3 * LONG,
        lifetime: 2,
        lifetimes: &[6, 6],
        rates: if is_large() { two().rates } else { &[100] },
        begins: &[Fault::LoseRegister],
        ..two()
    });
}

/// Case 20. The second fault can hit every step in which the old leader begins to follow its successor, without a read.
#[test]
fn a_share_has_one_owner_if_only_the_leader_loses_the_register() {
    check(Bounds {
        name: "register-one-sided-shares",
        first: 700 * MS,
        quiet: 1_200 * MS,
        next: LONG,
        lifetime: 2,
        lifetimes: &[6, 6],
        rates: &[100],
        begins: &[Fault::LoseRegister],
        shares: 2,
        ..two()
    });
}

/// The second fault can hit every step of the leader's write and of the handover. In an outage, the leader must keep its lease.
#[test]
fn a_leader_whose_job_fails_hands_over_safely_and_not_into_an_outage() {
    let bounds = Bounds {
        name: "register-failing-job",
        first: 100 * MS,
        next: if is_large() { two().next } else { LONG / 2 },
        rates: &[100],
        begins: &[Fault::FailInOutage, Fault::FailJob],
        shares: 2,
        ..two()
    };
    check(Bounds {
        name: "register-failing-job-outage",
        lifetime: 30,
        ..bounds
    });
    // The outage outlasts this record, so the lease ends (case 5). All other rules still hold.
    check(Bounds {
        lifetime: 2,
        ..bounds
    });
}

/// The second fault can hit every step of the read that replaces the last renewal, and of the end of the drain.
#[test]
fn a_leader_drains_safely_on_a_slow_register_and_does_not_release_into_an_outage() {
    check(Bounds {
        name: "register-slow-drain",
        first: if is_large() { 100 * MS } else { 20 * MS },
        quiet: 1_900 * MS,
        lifetime: 30,
        rates: &[100],
        begins: &[Fault::DrainSlowly, Fault::DrainIntoOutage],
        drain_timeout: 1_700,
        shares: 2,
        ..two()
    });
}

/// Case 24. The second fault can hit every step from the leader's own drain timeout until both replicas have left.
#[test]
fn a_stopping_leader_safely_outlasts_a_share_that_no_successor_would_renew() {
    check(Bounds {
        name: "register-outlasted-share",
        first: if is_large() { 100 * MS } else { 20 * MS },
        quiet: 4_000 * MS,
        next: 4_000 * MS,
        lifetime: 30,
        rates: &[100],
        begins: &[Fault::StopInTurn],
        drain_timeout: 4_000,
        shares: 2,
        ..two()
    });
}

/// The second fault can hit every step of the standby's reads, and of the leader's next attempt.
#[test]
fn leases_do_not_overlap_after_the_successor_has_missed_a_handover() {
    check(Bounds {
        name: "register-missed-handover",
        first: if is_large() { 100 * MS } else { 20 * MS },
        next: 3 * LONG,
        lifetime: 2,
        rates: if is_large() { two().rates } else { &[100] },
        begins: &[Fault::MissHandover],
        ..two()
    });
}

/// Cases 8 and 9. Once the standby has created the value, the old leader must find it.
#[test]
fn leases_do_not_overlap_if_the_leader_may_not_create_a_deleted_value() {
    check(Bounds {
        name: "register-refused-create",
        first: 700 * MS,
        next: 6 * LONG,
        lifetime: 2,
        rates: if is_large() { two().rates } else { &[100] },
        begins: &[Fault::DeleteAndRefuse],
        ..two()
    });
}

/// The first health check can fail at every step of a write, which the watermark causes.
#[test]
fn an_unfit_replica_gives_up_its_shares_safely_and_not_in_an_outage() {
    check(Bounds {
        name: "register-unfit-owner",
        first: 420 * MS,
        next: if is_large() { LONG } else { LONG / 6 },
        lifetime: 30,
        rates: &[100],
        begins: &[Fault::FailHealthInOutage, Fault::FailHealth],
        has_watermark: true,
        shares: 2,
        ..two()
    });
}

/// The second fault can hit every step around the standby's abstention, or around the release to the newcomer.
#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn leases_do_not_overlap_if_replicas_come_and_go_while_the_leader_lacks_the_register() {
    for begins in [&[Fault::StopUnremoved], &[Fault::Strand]] {
        check(Bounds {
            name: "register-outage",
            first: 50 * MS,
            rates: if is_large() { two().rates } else { &[100] },
            begins,
            ..two()
        });
    }
}

/// Cases 3 and 7. One of the two writes that replace a standby takes effect without an answer, so its standbys must count.
#[test]
fn a_standby_is_replaced_safely_and_without_a_pause_while_a_write_is_unanswered() {
    check(Bounds {
        name: "register-replacement",
        replicas: 3,
        standbys: 1,
        faults: if is_large() { 3 } else { 2 },
        first: if is_large() { 100 * MS } else { 20 * MS },
        next: if is_large() { LONG } else { LONG / 4 },
        rates: &[100],
        begins: &[Fault::Replace(1), Fault::Replace(2)],
        ..two()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_standby_that_has_heard_of_a_finished_run_records_it_when_it_takes_over() {
    check(Bounds {
        name: "register-finished",
        next: LONG / 4,
        rates: &[100],
        begins: &[Fault::Finish],
        has_watermark: true,
        ..two()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_replica_with_a_copy_of_the_register_never_becomes_a_standby_or_a_successor() {
    check(Bounds {
        name: "register-copied",
        first: if is_large() { two().first } else { 20 * MS },
        next: if is_large() { two().next } else { LONG / 2 },
        rates: &[100],
        begins: &[Fault::Copy],
        ..two()
    });
}

/// After the first fault, the leader resumes its table, and its own shares rely on a long lease.
#[test]
fn a_share_has_one_owner_after_all_replicas_have_stalled() {
    check(Bounds {
        name: "register-shares",
        faults: if is_large() { 3 } else { 2 },
        first: 100 * MS,
        next: 2 * LONG,
        rates: if is_large() { two().rates } else { &[100] },
        begins: &[Fault::PauseAll(LONG + 100 * MS)],
        shares: 2,
        ..two()
    });
}

#[test]
fn the_model_of_a_register_detects_clocks_beyond_the_drift_limit() {
    let beyond = Bounds {
        rates: &[80, 120],
        ..two()
    };
    detect(beyond, |fault| fault.starts_with("two leases"));
}

//! Many groups on machines that share one slow processor.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use streamraft::Config;

use crate::groups::hand::Core;
use crate::groups::world::{Host, Letter, World};

const MACHINES: u64 = 3;

/// Machines that share one processor.
struct Busy {
    world: World<Core>,
    now: Instant,
    /// Messages that have arrived and wait to be handled.
    inboxes: BTreeMap<u64, VecDeque<Letter>>,
    /// How long the processor takes to receive a message, to send one, or to handle timeouts.
    cost: Duration,
}

impl Busy {
    fn new(groups: u64, cost: Duration) -> Self {
        let mut world = World::cores(0);
        let now = Instant::now();
        for id in 1..=MACHINES {
            let config = Config::with_id(id, 1..=MACHINES).unwrap();
            let core = Core::new(&config, id).unwrap();
            world.machines.insert(id, core);
            for key in 0..groups {
                let leads = key % MACHINES + 1 == id;
                world.insert(now, id, key, config.clone().leader_priority(leads.into()));
            }
        }
        Self {
            world,
            now,
            inboxes: (1..=MACHINES).map(|id| (id, VecDeque::new())).collect(),
            cost,
        }
    }

    /// Each machine does one round of `Over`: it handles a message, then timeouts that are due, then an output.
    fn round(&mut self) -> bool {
        let mut has_worked = false;
        for id in 1..=MACHINES {
            while let Some(entry) = self.world.post.first_entry()
                && entry.key().0 <= self.now
            {
                let letter = entry.remove();
                self.inboxes.get_mut(&letter.to).unwrap().push_back(letter);
            }
            if let Some(letter) = self.inboxes.get_mut(&id).unwrap().pop_front() {
                self.now += self.cost;
                let machine = self.world.machine(id);
                machine.put(self.now, letter.key, letter.from, letter.message);
                has_worked = true;
            }
            let now = self.now;
            let machine = self.world.machine(id);
            if machine.poll_timeout().is_some_and(|at| at <= now) {
                machine.handle_timeout(now);
                self.now += self.cost;
                has_worked = true;
            }
            if let Some(output) = self.world.machine(id).poll_output() {
                self.now += self.cost;
                self.world.came_out(self.now, id, output);
                has_worked = true;
            }
        }
        has_worked
    }

    /// Runs until all groups have a leader. Returns `None` if that takes longer than `limit`.
    fn until_led(&mut self, groups: u64, limit: Duration) -> Option<Duration> {
        let start = self.now;
        for round in 0_u64.. {
            if !self.round() {
                let machines = self.world.machines.values();
                let timers = machines.filter_map(Core::poll_timeout);
                let post = self.world.post.keys().next().map(|(at, _)| *at);
                self.now = self.now.max(timers.chain(post).min().unwrap());
            }
            let took = self.now - start;
            if took > limit {
                return None;
            }
            if round % 100 == 0 && self.world.said_to_be_led(&(0..groups)) as u64 == groups {
                return Some(took);
            }
        }
        None
    }
}

/// Campaigns once started late, ran out of time and started again, so the groups never got a leader.
#[test]
#[ignore = "second level: `tests/long` runs it"]
fn three_hundred_groups_on_a_busy_processor_are_all_led() {
    for micros in [50, 200] {
        let mut busy = Busy::new(300, Duration::from_micros(micros));
        let took = busy.until_led(300, Duration::from_secs(30));
        println!("{micros} us for each message: led after {took:?}");
        assert!(took.is_some(), "{micros} us for each message");
    }
}

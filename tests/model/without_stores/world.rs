//! A cluster without stores, which takes one event at a time and then runs for a while.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use streamraft::{Command, Config, Election, Inbound, MsgRouter};

/// Long enough for restarted nodes to elect a leader.
pub(super) const LONG: Duration = Duration::from_secs(4);

/// Shorter than a lease, so the next event meets whatever this one has begun.
pub(super) const SHORT: Duration = Duration::from_millis(300);

/// The same for all worlds, because the search replays a failure from the first state.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

const START_DATE: Duration = Duration::from_secs(1_800_000_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Event {
    Nothing,
    /// These nodes restart with the first list, or as joiners if they are not in it.
    Restart(&'static [u8]),
    /// Every leader resigns.
    Resign,
    /// The leader with the lowest id is asked for these voters.
    SetNodes(&'static [u8]),
}

/// An event, the nodes that are cut off from the others from just before it, and how long the cluster then runs.
pub(super) type Step = (Event, &'static [u8], Duration);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct World {
    first_voters: &'static [u8],
    /// How far each node's wall clock is ahead, in milliseconds. `None`: the nodes count their terms.
    skews: Option<&'static [u64]>,
    now: Instant,
    starts: u64,
    nodes: Vec<Election<u8>>,
    /// The holder and the token of each lease so far.
    pub(super) leases: Vec<(u8, u64)>,
    pub(super) have_leases_overlapped: bool,
    /// Voters were requested from a leader that had restarted with the first list, after the cluster had chosen other voters.
    pub(super) has_changed_stale_list: bool,
}

impl World {
    /// The nodes 1 to `count`, after their first election.
    pub(super) fn new(
        count: u8,
        first_voters: &'static [u8],
        skews: Option<&'static [u64]>,
    ) -> Self {
        let mut world = Self {
            first_voters,
            skews,
            now: *ORIGIN,
            starts: 0,
            nodes: Vec::new(),
            leases: Vec::new(),
            have_leases_overlapped: false,
            has_changed_stale_list: false,
        };
        world.nodes = (1..=count).map(|id| world.start(id)).collect();
        world.run(&[], LONG);
        world
    }

    fn start(&mut self, id: u8) -> Election<u8> {
        self.starts += 1;
        let mut config = match self.first_voters.contains(&id) {
            true => Config::with_id(id, self.first_voters.to_vec()).expect("a good list"),
            false => Config::join(id),
        };
        if let Some(skews) = self.skews {
            let ahead = Duration::from_millis(skews[usize::from(id) - 1]);
            config = config.wall_clock(START_DATE + (self.now - *ORIGIN) + ahead, self.now);
        }
        let config = config.heartbeat_interval(Duration::from_millis(200));
        Election::new(config.seed(self.starts), self.now).expect("good settings")
    }

    pub(super) fn after(&self, (event, cut_off, time): Step) -> Self {
        let mut next = self.clone();
        match event {
            Event::Nothing => {}
            Event::Restart(ids) => {
                for id in ids {
                    next.nodes[usize::from(*id) - 1] = next.start(*id);
                }
            }
            Event::Resign => {
                for leader in self.leaders() {
                    next.order(leader, Command::Resign);
                }
            }
            Event::SetNodes(voters) => {
                if let Some(leader) = self.leaders().next() {
                    let has_chosen =
                        |it: &Election<u8>| it.state().hard_state().membership().edition > 0;
                    next.has_changed_stale_list |=
                        !has_chosen(leader) && self.nodes.iter().any(has_chosen);
                    next.order(leader, Command::SetNodes(voters.to_vec()));
                }
            }
        }
        next.run(cut_off, time);
        next
    }

    /// The voters of each leader that is left when the network has been whole for long.
    pub(super) fn lasting_leaders(&self) -> Vec<Vec<u8>> {
        let healed = self.after((Event::Nothing, &[], LONG * 2));
        let voters = healed.leaders().map(|it| it.state().voters().to_vec());
        voters.collect()
    }

    fn leaders(&self) -> impl Iterator<Item = &Election<u8>> {
        (self.nodes.iter()).filter(|it| it.state().is_leader_at(self.now))
    }

    fn order(&mut self, node: &Election<u8>, command: Command<u8>) {
        let node = &mut self.nodes[usize::from(*node.node_id()) - 1];
        // A refused command changes nothing.
        let _ = node.handle(self.now, Inbound::FromSelf(command));
    }

    /// A message takes a millisecond.
    fn run(&mut self, cut_off: &[u8], time: Duration) {
        let (end, mut mail) = (self.now + time, Vec::new());
        while self.now < end {
            for (from, node) in (1..).zip(&mut self.nodes) {
                node.handle_timeout(self.now);
                while let Some(output) = node.poll_output() {
                    if let MsgRouter::ToNode(to, message) = output
                        && cut_off.contains(&from) == cut_off.contains(&to)
                    {
                        mail.push((to, Inbound::FromNode(from, message)));
                    }
                }
            }
            self.note_leases();
            let timers = self.nodes.iter().filter_map(Election::poll_timeout);
            let soon = self.now + Duration::from_millis(1);
            self.now = match mail.is_empty() {
                true => timers.fold(end, Instant::min).max(soon),
                false => soon,
            };
            for (to, input) in mail.drain(..) {
                let taken = self.nodes[usize::from(to) - 1].handle(self.now, input);
                taken.expect("a node that runs takes every message");
            }
        }
    }

    fn note_leases(&mut self) {
        let held: Vec<_> = (self.leaders().map(|it| (*it.node_id(), it.state().term()))).collect();
        self.have_leases_overlapped |= held.len() > 1;
        for lease in held {
            if !self.leases.contains(&lease) {
                self.leases.push(lease);
            }
        }
    }
}

//! Nodes with disks and addresses, which an operator changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use streamraft::sim::Rng;
use streamraft::{Config, Election, HardState, Inbound, Membership, Message, MsgRouter, NodeType};

pub(crate) const MS: u64 = 1_000;
pub(crate) const SECOND: u64 = 1_000 * MS;

/// An operator's action. Hosts are positions in [`World::hosts`].
#[derive(Clone, Debug)]
pub(crate) enum Act {
    /// Starts a host with this list of nodes, or with its last list.
    Start(usize, Option<Vec<u64>>),
    Stop(usize),
    /// Stops a host and gives it another of its disks, or an empty one.
    SwapDisk(usize, Option<usize>),
    Cut(usize, usize),
    Join(usize, usize),
    /// From now on, a host finds another host at the address of this node.
    Misdirect(usize, u64, usize),
}

/// A machine of one of the groups. Every group is meant to become one cluster.
pub(crate) struct Host {
    pub(crate) id: u64,
    pub(crate) group: usize,
    pub(crate) election: Option<Election<u64>>,
    pub(crate) disks: Vec<Option<HardState<u64>>>,
    pub(crate) disk: usize,
    pub(crate) list: Vec<u64>,
    due: Option<u64>,
}

impl Host {
    pub(crate) fn hard_state(&self) -> Option<&HardState<u64>> {
        Some(self.election.as_ref()?.state().hard_state())
    }

    pub(crate) fn membership(&self) -> Option<&Membership<u64>> {
        Some(self.hard_state()?.membership())
    }

    /// The cluster to which the host belongs forever.
    pub(crate) fn cluster(&self) -> Option<u32> {
        let membership = self.membership()?;
        (membership.version.number > 1).then_some(membership.cluster_id)
    }
}

pub(crate) struct World {
    pub(crate) rng: Rng,
    start: Instant,
    /// Virtual microseconds.
    pub(crate) now: u64,
    pub(crate) hosts: Vec<Host>,
    mail: BTreeMap<(u64, u64), (usize, u64, Message<u64>)>,
    acts: BTreeMap<(u64, u64), Act>,
    last_number: u64,
    cuts: BTreeSet<(usize, usize)>,
    addresses: HashMap<(usize, u64), usize>,
    pub(crate) loss: u16,
    pub(crate) has_late_mail: bool,
    /// The date at the start, as the nodes see it.
    pub(crate) date: u64,
    /// Node 1 of the only group is in every list and keeps its disk. Then there must never be a second cluster.
    pub(crate) has_anchor: bool,
    /// All nodes of the only group always start with the same list. Then two leases never overlap, even if there are several clusters.
    pub(crate) has_one_list: bool,
    /// The disk that led, by cluster and term.
    leaders: HashMap<(u32, u64), u32>,
    /// The cluster to which each disk belongs.
    belongs: HashMap<u32, u32>,
    clusters: BTreeSet<u32>,
    starts: u64,
    is_shown: bool,
}

impl World {
    pub(crate) fn new(seed: u64, nodes: u64, groups: usize, is_shown: bool) -> Self {
        let host = |group, id| Host {
            id,
            group,
            election: None,
            disks: vec![None],
            disk: 0,
            list: Vec::new(),
            due: None,
        };
        Self {
            rng: Rng::new(seed ^ 0xabcd),
            start: Instant::now(),
            now: 0,
            hosts: (0..groups)
                .flat_map(|group| (1..=nodes).map(move |id| host(group, id)))
                .collect(),
            mail: BTreeMap::new(),
            acts: BTreeMap::new(),
            last_number: 0,
            cuts: BTreeSet::new(),
            addresses: HashMap::new(),
            loss: 0,
            has_late_mail: false,
            date: 1_000_000,
            has_anchor: false,
            has_one_list: false,
            leaders: HashMap::new(),
            belongs: HashMap::new(),
            clusters: BTreeSet::new(),
            starts: 0,
            is_shown,
        }
    }

    pub(crate) fn clock(&self) -> Instant {
        self.start + Duration::from_micros(self.now)
    }

    pub(crate) fn show(&self, text: impl FnOnce() -> String) {
        if self.is_shown {
            println!("{:9.3} {}", self.now as f64 / SECOND as f64, text());
        }
    }

    pub(crate) fn plan(&mut self, at: u64, act: Act) {
        self.last_number += 1;
        self.acts.insert((at, self.last_number), act);
    }

    /// The time of the operator's last action.
    pub(crate) fn last_act(&self) -> u64 {
        self.acts.keys().next_back().map_or(self.now, |key| key.0)
    }

    /// All hosts that lead with a lease, by position.
    pub(crate) fn leaders(&self) -> Vec<usize> {
        let now = self.clock();
        let leads = |host: &Host| {
            let election = host.election.as_ref();
            election.is_some_and(|election| election.state().is_leader_at(now))
        };
        (0..self.hosts.len())
            .filter(|at| leads(&self.hosts[*at]))
            .collect()
    }

    /// The only leader.
    pub(crate) fn leader(&self) -> &Host {
        let leaders = self.leaders();
        assert_eq!(leaders.len(), 1, "{leaders:?}");
        &self.hosts[leaders[0]]
    }

    /// The host that `from` reaches as node `id`. One of the two must have the other's address in its settings.
    pub(crate) fn reach(&self, from: usize, id: u64) -> Option<usize> {
        let group = self.hosts[from].group;
        let mut hosts = self.hosts.iter();
        let right = hosts.position(|host| host.group == group && host.id == id);
        let to = self.addresses.get(&(from, id)).copied().or(right)?;
        let (one, other) = (&self.hosts[from], &self.hosts[to]);
        let runs = one.election.is_some() && other.election.is_some();
        let has_address = one.list.contains(&other.id) || other.list.contains(&one.id);
        let is_open = !self.cuts.contains(&(from, to)) && one.id != other.id;
        (runs && has_address && is_open).then_some(to)
    }

    /// Clones a machine together with its disk. Returns the position of the clone.
    pub(crate) fn clone_host(&mut self, at: usize) -> usize {
        let host = &self.hosts[at];
        self.hosts.push(Host {
            id: host.id,
            group: host.group,
            election: None,
            disks: host.disks.clone(),
            disk: host.disk,
            list: host.list.clone(),
            due: None,
        });
        self.hosts.len() - 1
    }

    /// The operator stops. The last lists stay, but every address is right, every link works, and disks stay where they are.
    pub(crate) fn calm_down(&mut self) -> Result<(), String> {
        while let Some((_, act)) = self.acts.pop_first() {
            if let Act::SwapDisk(..) = act {
                self.act(act)?;
            }
        }
        self.cuts.clear();
        self.addresses.clear();
        self.loss = 0;
        self.has_late_mail = false;
        Ok(())
    }

    pub(crate) fn run(&mut self, until: u64) -> Result<(), String> {
        loop {
            let mail = self.mail.keys().next().map(|key| key.0);
            let act = self.acts.keys().next().map(|key| key.0);
            let timer = self.hosts.iter().filter_map(|host| host.due).min();
            let next = mail.into_iter().chain(act).chain(timer).min();
            let Some(next) = next.filter(|at| *at <= until) else {
                self.now = until;
                return Ok(());
            };
            self.now = self.now.max(next);
            if act == Some(next) {
                let (_, act) = self.acts.pop_first().expect("it is due");
                self.act(act)?;
            } else if mail == Some(next) {
                let (_, (to, from, message)) = self.mail.pop_first().expect("it is due");
                let now = self.clock();
                if let Some(election) = &mut self.hosts[to].election {
                    let input = Inbound::FromNode(from, message);
                    election.handle(now, input).expect("it runs");
                    self.drain(to)?;
                }
            } else {
                let mut hosts = self.hosts.iter();
                let at = hosts.position(|host| host.due == timer).expect("it is due");
                let now = self.clock();
                if let Some(election) = &mut self.hosts[at].election {
                    election.handle_timeout(now);
                }
                self.drain(at)?;
            }
        }
    }

    fn act(&mut self, act: Act) -> Result<(), String> {
        self.show(|| format!("== {act:?}"));
        match act {
            Act::Stop(at) => {
                self.hosts[at].election = None;
                self.hosts[at].due = None;
            }
            Act::Start(at, list) => {
                self.starts += 1;
                let seed = self.rng.up_to(u64::MAX - 1);
                let now = self.clock();
                let first_term = (self.date + self.now / SECOND) * 512 + self.starts % 512;
                let host = &mut self.hosts[at];
                host.list = list.unwrap_or_else(|| host.list.clone());
                let saved = host.disks[host.disk].clone();
                let config = Config::with_id(host.id, host.list.iter().copied())
                    .map(|config| config.seed(seed).first_term(first_term).restore(saved));
                // A list without the node itself is refused on an empty disk.
                let election = config.and_then(|config| Election::new(config, now));
                host.election = election.ok();
                self.drain(at)?;
            }
            Act::SwapDisk(at, disk) => {
                let host = &mut self.hosts[at];
                host.election = None;
                host.due = None;
                host.disk = disk
                    .filter(|disk| *disk < host.disks.len())
                    .unwrap_or_else(|| {
                        host.disks.push(None);
                        host.disks.len() - 1
                    });
            }
            Act::Cut(one, other) => self.cuts.extend([(one, other), (other, one)]),
            Act::Join(one, other) => {
                self.cuts.remove(&(one, other));
                self.cuts.remove(&(other, one));
            }
            Act::Misdirect(at, id, to) => {
                self.addresses.insert((at, id), to);
            }
        }
        Ok(())
    }

    fn drain(&mut self, at: usize) -> Result<(), String> {
        while let Some(output) = self.hosts[at]
            .election
            .as_mut()
            .and_then(Election::poll_output)
        {
            match output {
                MsgRouter::ToSelf(state) => {
                    let host = &mut self.hosts[at];
                    host.disks[host.disk] = Some(state.hard_state().clone());
                    self.show(|| {
                        let host = &self.hosts[at];
                        let membership = state.hard_state().membership();
                        format!(
                            "{}.{} {} of {:?}, term {}, disk {:x}, cluster {:x} {} {:?} {:?} -> {:?} edition {}",
                            host.group, host.id, state.node_type(), state.leader(), state.term(), state.hard_state().disk(),
                            membership.cluster_id, membership.version, membership.voters, membership.learners, membership.target,
                            membership.edition,
                        )
                    });
                }
                MsgRouter::ToNode(to, message) => self.send(at, to, message),
                _ => {}
            }
        }
        self.check(at)?;
        let start = self.start;
        let host = &mut self.hosts[at];
        let due = host.election.as_ref().and_then(Election::poll_timeout);
        host.due = due.map(|due| {
            let nanos = due.saturating_duration_since(start).as_nanos();
            u64::try_from(nanos.div_ceil(1_000)).expect("a day is short")
        });
        Ok(())
    }

    fn send(&mut self, from: usize, to: u64, message: Message<u64>) {
        let Some(to) = self.reach(from, to) else {
            return;
        };
        if self.rng.chance(self.loss) {
            return;
        }
        let most = match self.rng.up_to(if self.has_late_mail { 199 } else { 89 }) {
            0..90 => 5 * MS,
            90..198 => 50 * MS,
            198 => 800 * MS,
            _ => 6 * SECOND,
        };
        let arrives = self.now + 200 + self.rng.up_to(most);
        self.last_number += 1;
        let letter = (to, self.hosts[from].id, message);
        self.mail.insert((arrives, self.last_number), letter);
    }

    /// Checks what must be true at every moment.
    fn check(&mut self, at: usize) -> Result<(), String> {
        let host = &self.hosts[at];
        let (Some(election), Some(membership)) = (&host.election, host.membership()) else {
            return Ok(());
        };
        let (id, term) = (host.id, election.state().term());
        let disk = election.state().hard_state().disk();
        let cluster = membership.cluster_id;
        if election.state().node_type() == NodeType::Leader {
            let led = *self.leaders.entry((cluster, term)).or_insert(disk);
            if led != disk {
                return Err(format!(
                    "two leaders of cluster {cluster:x} in term {term}: disks {led:x} and {disk:x}"
                ));
            }
        }
        if let Some(cluster) = host.cluster() {
            let before = *self.belongs.entry(disk).or_insert(cluster);
            if before != cluster {
                return Err(format!(
                    "node {id} was in cluster {before:x} and is now in {cluster:x}"
                ));
            }
            if self.clusters.insert(cluster) && self.has_anchor && self.clusters.len() > 1 {
                return Err(format!("a second cluster, {cluster:x}"));
            }
        }
        let leaders = self.leaders();
        if let Some(other) = leaders.iter().find(|other| {
            let rival = self.hosts[**other].membership().expect("it leads");
            let is_rival = self.has_anchor || self.has_one_list || rival.cluster_id == cluster;
            **other != at && is_rival
        }) && leaders.contains(&at)
        {
            return Err(format!(
                "nodes {id} and {} both hold a lease",
                self.hosts[*other].id
            ));
        }
        Ok(())
    }
}

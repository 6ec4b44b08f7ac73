//! One day of a random operator, and what must be true in the evening.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use streamraft::Membership;
use streamraft::sim::Rng;

use crate::founding::world::{Act, Host, MS, SECOND, World};

/// Totals over all days. They show a test that enough happened.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) days: u64,
    /// Clusters that needed a leader, and had one.
    pub(crate) led: u64,
    /// Groups whose voters became the last list.
    pub(crate) converged: u64,
    /// The longest time until the voters became the last list, in milliseconds.
    pub(crate) slowest: u64,
    /// Groups in which no cluster had a quorum of voters with memory.
    no_quorum: u64,
    /// Groups that the operator had split into several clusters.
    several_clusters: u64,
    /// Groups in which nobody was left to request the newest list.
    nobody_asks: u64,
    /// Days with two groups, whose addresses can be mixed up.
    pub(crate) two_groups: u64,
    lists: u64,
    lost_disks: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "days={} led={} converged={} slowest={}ms no_quorum={} several_clusters={} nobody_asks={} lists={} lost_disks={}",
            self.days,
            self.led,
            self.converged,
            self.slowest,
            self.no_quorum,
            self.several_clusters,
            self.nobody_asks,
            self.lists,
            self.lost_disks
        )
    }
}

/// An edited list: one or two nodes more, one fewer, one replaced, or another size.
fn edited(rng: &mut Rng, before: &[u64], nodes: u64, world: &World) -> Vec<u64> {
    if world.has_one_list {
        return before.to_vec();
    }
    let mut list: BTreeSet<u64> = before.iter().copied().collect();
    let any = |rng: &mut Rng| 1 + rng.up_to(nodes - 1);
    match rng.up_to(9) {
        0..3 => {
            list.insert(any(rng));
        }
        3..5 => {
            list.insert(any(rng));
            list.insert(any(rng));
        }
        5..7 => {
            list.remove(rng.pick(before).expect("no list is empty"));
        }
        7..9 => {
            list.remove(rng.pick(before).expect("no list is empty"));
            list.insert(any(rng));
        }
        _ => list = (1..=any(rng)).collect(),
    }
    if world.has_anchor || list.is_empty() {
        list.insert(1);
    }
    list.into_iter().collect()
}

/// Plans the day: what happens to which host, and when. Returns the lists of each group, in order.
fn plan(rng: &mut Rng, world: &mut World, nodes: u64, counts: &mut Counts) -> Vec<Vec<Vec<u64>>> {
    let groups = world.hosts.last().map_or(1, |host| host.group + 1);
    let loses_disks = rng.chance(700);
    // On some days everything happens while the clusters are being founded.
    let unit = if rng.chance(300) {
        SECOND / [10, 50][rng.below(2)]
    } else {
        SECOND
    };
    let place = |group: usize, id: u64| group * nodes as usize + id as usize - 1;
    let may_be_alone = !world.has_anchor && !world.has_one_list;
    let mut lists = Vec::new();
    for group in 0..groups {
        let mut list: Vec<u64> = (1..=1 + rng.up_to(nodes - 1)).collect();
        if rng.chance(300) {
            list = edited(rng, &list, nodes, world);
        }
        for id in &list {
            // Sometimes a node starts alone.
            let is_alone = may_be_alone && rng.chance(80);
            let own = if is_alone { vec![*id] } else { list.clone() };
            world.plan(
                rng.up_to(3 * unit),
                Act::Start(place(group, *id), Some(own)),
            );
        }
        lists.push(vec![list]);
    }
    let mut time = rng.up_to(3 * unit);
    for _ in 0..rng.up_to(17) {
        time += [unit / 5, unit, 4 * unit][rng.below(3)].min(1 + rng.up_to(4 * unit));
        let at = rng.below(world.hosts.len());
        let (id, group) = (world.hosts[at].id, world.hosts[at].group);
        let keeps_disk = !loses_disks || world.has_anchor && id == 1;
        let known = &mut lists[group];
        match rng.up_to(99) {
            0..25 => {
                world.plan(time, Act::Stop(at));
                world.plan(time + rng.up_to(3 * unit), Act::Start(at, None));
            }
            25..32 => world.plan(time, Act::Stop(at)),
            32..57 => {
                let last = known.last().expect("there is one");
                let next = edited(rng, last, nodes, world);
                for id in &next {
                    if rng.chance(150) {
                        continue; // forgotten
                    }
                    let when = time + rng.up_to(5 * unit);
                    world.plan(when, Act::Stop(place(group, *id)));
                    let start = Act::Start(place(group, *id), Some(next.clone()));
                    world.plan(when + rng.up_to(unit), start);
                }
                known.push(next);
                counts.lists += 1;
            }
            // An old replica returns with its old list.
            57..67 => {
                let old = rng.pick(known).expect("there is one").clone();
                if old.contains(&id) {
                    world.plan(time, Act::Stop(at));
                    world.plan(time + rng.up_to(unit), Act::Start(at, Some(old)));
                }
            }
            67..80 if !keeps_disk => {
                world.plan(time, Act::SwapDisk(at, None));
                world.plan(time + rng.up_to(unit), Act::Start(at, None));
                counts.lost_disks += 1;
            }
            // A volume that was not mounted is mounted again.
            80..86 if !keeps_disk => {
                world.plan(time, Act::SwapDisk(at, Some(rng.below(3))));
                world.plan(time + rng.up_to(unit), Act::Start(at, None));
            }
            86..92 => {
                let other = rng.below(world.hosts.len());
                world.plan(time, Act::Cut(at, other));
                world.plan(time + rng.up_to(6 * unit), Act::Join(at, other));
            }
            92..98 if groups == 2 => {
                for _ in 0..=rng.up_to(5) {
                    let id = 1 + rng.up_to(nodes - 1);
                    let to = place(rng.below(2), id);
                    world.plan(time, Act::Misdirect(at, id, to));
                }
            }
            98.. if may_be_alone => {
                world.plan(time, Act::Stop(at));
                world.plan(time + rng.up_to(unit), Act::Start(at, Some(vec![id])));
            }
            _ => {}
        }
    }
    world.plan(time + rng.up_to(6 * unit), Act::Join(0, 0));
    lists
}

/// Simulates one day.
///
/// # Errors
/// The reason why the day failed.
pub(crate) fn day(seed: u64, is_shown: bool, counts: &mut Counts) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let nodes = 1 + rng.up_to(6);
    let groups = 1 + usize::from(rng.chance(200));
    let mut world = World::new(seed, nodes, groups, is_shown);
    world.has_anchor = groups == 1 && rng.chance(500);
    world.has_one_list = groups == 1 && !world.has_anchor && rng.chance(500);
    world.loss = [0, 0, 20, 100][rng.below(4)];
    world.has_late_mail = rng.chance(500);
    let lists = plan(&mut rng, &mut world, nodes, counts);
    let end = world.last_act();
    world.run(end)?;

    // In the evening all hosts get one list. Then nobody touches anything.
    world.calm_down()?;
    let mut last = Vec::new();
    for (group, lists) in lists.iter().enumerate() {
        let newest = lists.last().expect("there is one");
        let list = if rng.chance(700) {
            newest.clone()
        } else {
            edited(&mut rng, newest, nodes, &world)
        };
        world.show(|| format!("== the last list of group {group}: {list:?}"));
        for id in &list {
            let at = group * nodes as usize + *id as usize - 1;
            if world.hosts[at].list != list || world.hosts[at].election.is_none() {
                let when = world.now + rng.up_to(4 * SECOND);
                world.plan(when, Act::Stop(at));
                world.plan(when + rng.up_to(SECOND), Act::Start(at, Some(list.clone())));
            }
        }
        last.push(list);
    }
    world.run(world.now + 5 * SECOND)?;
    counts.days += 1;
    counts.two_groups += u64::from(groups == 2);
    let mut evening = Evening::new(&world, &last);
    for _ in 0..100 {
        world.run(world.now + 100 * MS)?;
        evening.look(&world);
    }
    evening.check(&world, counts)
}

/// Ten seconds without the operator.
struct Evening {
    began: u64,
    groups: Vec<Group>,
}

struct Group {
    list: Vec<u64>,
    /// The newest membership of each cluster in the evening.
    clusters: BTreeMap<u32, Membership<u64>>,
    /// The clusters in which a quorum of voters with memory is connected.
    must_lead: Vec<u32>,
    /// When the voters first became the last list.
    converged: Option<u64>,
}

impl Evening {
    fn new(world: &World, last: &[Vec<u64>]) -> Self {
        let group = |(group, list): (usize, &Vec<u64>)| {
            let clusters = clusters(world, group);
            let can_lead =
                |cluster: &&u32| has_quorum(world, group, **cluster, &clusters[*cluster]);
            Group {
                must_lead: clusters.keys().filter(can_lead).copied().collect(),
                list: list.clone(),
                clusters,
                converged: None,
            }
        };
        Self {
            began: world.now,
            groups: last.iter().enumerate().map(group).collect(),
        }
    }

    fn look(&mut self, world: &World) {
        for at in world.leaders() {
            let host = &world.hosts[at];
            let group = &mut self.groups[host.group];
            let voters = &host.membership().expect("it leads").voters;
            if *voters == group.list && group.converged.is_none() {
                group.converged = Some((world.now - self.began) / MS);
            }
        }
    }

    fn check(&self, world: &World, counts: &mut Counts) -> Result<(), String> {
        let leaders = world.leaders();
        for (number, group) in self.groups.iter().enumerate() {
            let leads = |cluster: Option<u32>| {
                let mut leaders = leaders.iter().map(|at| &world.hosts[*at]);
                leaders.any(|host| host.group == number && host.cluster() == cluster)
            };
            for cluster in &group.must_lead {
                if !leads(Some(*cluster)) {
                    return Err(format!(
                        "cluster {cluster:x} has no leader, although a quorum with memory can talk"
                    ));
                }
                counts.led += 1;
            }
            let hosts = || world.hosts.iter().filter(|host| host.group == number);
            match (group.clusters.len(), group.must_lead.len()) {
                (0, _) => {
                    let is_in_doubt =
                        |host: &Host| host.membership().is_some_and(|known| known.cluster_id != 0);
                    if clusters(world, number).is_empty() && !hosts().any(is_in_doubt) {
                        return Err(format!(
                            "new nodes with the list {:?} found nothing",
                            group.list
                        ));
                    }
                }
                (1, 1) => {
                    let members = group.clusters.values().next().expect("there is one");
                    let is_member = |id: &u64| members.contains(id);
                    if let Some(took) = group.converged {
                        counts.converged += 1;
                        counts.slowest = counts.slowest.max(took);
                    } else if nobody_asks(hosts(), group) || !group.list.iter().any(is_member) {
                        counts.nobody_asks += 1;
                    } else {
                        return Err(format!(
                            "the voters do not become the last list, {:?}",
                            group.list
                        ));
                    }
                }
                (1, 0) if is_lost(world, number, &group.list) => {
                    return Err("all disks are lost, and nobody founds another cluster".into());
                }
                (1, 0) => counts.no_quorum += 1,
                _ => counts.several_clusters += 1,
            }
        }
        Ok(())
    }
}

/// Whether no node that the cluster can still hear has requested the newest list. A node on an empty disk cannot tell an edited
/// list from an old one, so it requests nothing.
fn nobody_asks<'a>(hosts: impl Iterator<Item = &'a Host>, group: &Group) -> bool {
    let mut hosts = hosts;
    hosts.any(|host| {
        let lost_a_disk = host.disks.len() > 1;
        let left = !group.list.contains(&host.id);
        lost_a_disk || left
    })
}

/// Whether all nodes of a group run, but have no vote in the only cluster that they know. They should have founded another
/// cluster, if the listed nodes reach all others.
fn is_lost(world: &World, group: usize, list: &[u64]) -> bool {
    let mut clusters = clusters(world, group).into_values();
    let (Some(newest), None) = (clusters.next(), clusters.next()) else {
        return false;
    };
    let is_blank = |id: &u64| {
        let mut hosts = world.hosts.iter();
        let host = hosts.find(|host| host.group == group && host.id == *id);
        host.and_then(Host::hard_state).is_some_and(|hard_state| {
            let known = hard_state.membership();
            let is_member = known.voters.contains(id) || known.learners.contains(id);
            let has_vote = |membership: &Membership<u64>| {
                let voter = membership.voters.binary_search(id);
                voter.is_ok_and(|at| [0, hard_state.disk()].contains(&membership.disks[at]))
            };
            known.cluster_id == 0 || is_member && !has_vote(known) && !has_vote(&newest)
        })
    };
    let members = newest.voters.iter().chain(&newest.learners);
    let hosts = || (0..world.hosts.len()).filter(|at| world.hosts[*at].group == group);
    let is_reached = |id: &u64| {
        let mut listed = hosts().filter(|at| list.contains(&world.hosts[*at].id));
        listed.all(|at| world.hosts[at].id == *id || world.reach(at, *id).is_some())
    };
    members.chain(list).all(|id| is_blank(id) && is_reached(id))
}

/// The newest membership of every cluster of a group.
fn clusters(world: &World, group: usize) -> BTreeMap<u32, Membership<u64>> {
    let mut newest: BTreeMap<u32, Membership<u64>> = BTreeMap::new();
    for host in world.hosts.iter().filter(|host| host.group == group) {
        if let (Some(cluster), Some(membership)) = (host.cluster(), host.membership()) {
            let known = newest.entry(cluster).or_insert_with(|| membership.clone());
            if known.version < membership.version {
                *known = membership.clone();
            }
        }
    }
    newest
}

/// Whether a member reaches a quorum of voters that still have the disks from which they vote.
fn has_quorum(world: &World, group: usize, cluster: u32, membership: &Membership<u64>) -> bool {
    let has_memory = |at: &usize| {
        let host = &world.hosts[*at];
        let voter = membership.voters.binary_search(&host.id);
        let (Some(hard_state), Ok(voter)) = (host.hard_state(), voter) else {
            return false;
        };
        host.group == group
            && host.cluster().is_none_or(|own| own == cluster)
            && membership.disks[voter] == hard_state.disk()
    };
    let able: Vec<usize> = (0..world.hosts.len()).filter(has_memory).collect();
    let mut members = able
        .iter()
        .filter(|at| world.hosts[**at].cluster() == Some(cluster));
    members.any(|at| {
        let reaches =
            |to: &&usize| at == *to || world.reach(*at, world.hosts[**to].id) == Some(**to);
        able.iter().filter(reaches).count() >= membership.quorum()
    })
}

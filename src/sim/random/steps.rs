//! Draws the steps of a random run. Every seed has its own mixture of faults.

use std::rc::Rc;
use std::time::Duration;

use crate::election::CALM_LEASES;
use crate::sim::builder::Builder;
use crate::sim::cluster::Cluster;
use crate::sim::conditions::Conditions;
use crate::sim::failure::Failure;
use crate::sim::protocol::Protocol;
use crate::sim::rng::{Purpose, Rng, nanos};
use crate::sim::timing::Timing;
use crate::sim::world::World;

/// The steps of a run, in order.
pub(super) type Steps<P> = Vec<Step<P>>;

/// A fault or an input, and how long after the previous step it happens.
pub(super) struct Step<P: Protocol> {
    pub(super) after: Duration,
    pub(super) act: Rc<Act<P>>,
}

type Act<P> = dyn Fn(&mut Cluster<P>) -> Result<(), Failure>;

impl<P: Protocol> Clone for Step<P> {
    fn clone(&self) -> Self {
        let (after, act) = (self.after, Rc::clone(&self.act));
        Self { after, act }
    }
}

/// The nodes that a step is for.
#[derive(Clone)]
enum Target<I> {
    Node(I),
    /// The node that leads when the step happens. Without a leader, the step has no effect.
    Leader,
    /// All nodes that run when the step happens.
    Running,
}

impl<I: crate::types::id::Id> Target<I> {
    fn of<P: Protocol<Id = I>>(&self, cluster: &Cluster<P>) -> Vec<I> {
        let world = cluster.world();
        match self {
            Self::Node(id) => vec![id.clone()],
            Self::Leader => world.leader().cloned().into_iter().collect(),
            Self::Running => world.running().map(|(id, _)| id.clone()).collect(),
        }
    }
}

/// A kind of fault, as the method that draws its steps.
type Kind<D> = fn(&mut D);

struct Draw<'a, P: Protocol> {
    builder: &'a Builder<P>,
    timing: Timing,
    rng: Rng,
    steps: Steps<P>,
    /// The nodes that steps can name: all except the spares that have not started yet.
    ids: Vec<P::Id>,
    spares: Vec<P::Id>,
}

/// Draws the steps of a seed's run.
pub(super) fn draw<P: Protocol>(builder: &Builder<P>, seed: u64) -> Steps<P> {
    let mut ids = builder.voters.clone();
    ids.extend(builder.joiners.iter().cloned());
    let mut draw = Draw {
        builder,
        timing: builder.timing(),
        rng: Rng::of(seed, Purpose::Faults, [0, 0]),
        steps: Vec::new(),
        ids,
        spares: builder.spares.clone(),
    };
    if builder.faults.clocks {
        for id in builder.ids() {
            draw.clock(Target::Node(id));
        }
    }
    if builder.faults.conditions {
        draw.conditions();
    }
    let kinds = draw.mixture();
    let (least, most) = builder.faults.steps;
    let count = draw.rng.nanos_between(least, most);
    let hurry = draw.rng.pick(&[3, 30, 120]).copied().unwrap_or(30);
    for _ in 0..count {
        let Some(kind) = draw.rng.pick(&kinds).copied() else {
            break;
        };
        let at = draw.steps.len();
        kind(&mut draw);
        let wait = draw.wait(hurry);
        if let Some(first) = draw.steps.get_mut(at) {
            first.after = wait;
        }
    }
    super::slow_host::insert(builder, seed, &mut draw.steps);
    draw.steps
}

impl<P: Protocol> Draw<'_, P> {
    fn add(&mut self, act: impl Fn(&mut Cluster<P>) -> Result<(), Failure> + 'static) {
        self.steps.push(Step {
            after: Duration::ZERO,
            act: Rc::new(act),
        });
    }

    /// Adds a step that does something to each target node, and can fail.
    fn try_each(
        &mut self,
        target: Target<P::Id>,
        act: impl Fn(&mut Cluster<P>, &P::Id) -> Result<(), Failure> + 'static,
    ) {
        self.add(move |cluster| {
            let ids = target.of(cluster);
            ids.iter().try_for_each(|id| act(cluster, id))
        });
    }

    /// Adds a step that does something to each target node.
    fn each(&mut self, target: Target<P::Id>, act: impl Fn(&mut Cluster<P>, &P::Id) + 'static) {
        self.try_each(target, move |cluster, id| {
            act(cluster, id);
            Ok(())
        });
    }

    /// Adds a step that does something to the links between two nodes.
    fn between(
        &mut self,
        (one, other): (Target<P::Id>, Target<P::Id>),
        act: fn(&mut Cluster<P>, &P::Id, &P::Id),
    ) {
        self.each(one, move |cluster, id| {
            for other in other.of(cluster) {
                act(cluster, id, &other);
            }
        });
    }

    /// The kinds of faults to draw from. Some occur several times, others not at all.
    fn mixture(&mut self) -> Vec<Kind<Self>> {
        let faults = self.builder.faults;
        let varies = self.timing.can_grow();
        let kinds: [(Kind<Self>, bool); _] = [
            (Self::crash, faults.crashes),
            (
                Self::lose_disk,
                faults.lost_disks && self.builder.max_skew.is_none(),
            ),
            (Self::cut, faults.cuts),
            (Self::cut, faults.cuts),
            (Self::pause, faults.pauses),
            (Self::stall, faults.stalls),
            (Self::any_clock, faults.clocks),
            (Self::conditions, faults.conditions),
            (Self::input, faults.inputs),
            (Self::input, faults.inputs),
            (Self::busy_or_calm, faults.pauses && varies),
            (Self::far, faults.conditions && varies),
        ];
        let chosen = kinds.into_iter().filter(|(_, is_chosen)| *is_chosen);
        let chosen: Vec<Kind<Self>> = chosen.map(|(kind, _)| kind).collect();
        let mut mixture = Vec::new();
        for kind in &chosen {
            let times = self.rng.pick(&[0, 1, 2, 4]).copied().unwrap_or(0);
            mixture.extend(std::iter::repeat_n(*kind, times));
        }
        if mixture.is_empty() { chosen } else { mixture }
    }

    /// The time until the next step: often hardly any, sometimes most of an election timeout.
    fn wait(&mut self, hurry: u64) -> Duration {
        let percent = match self.rng.up_to(3) {
            0 => 2,
            1 => hurry,
            _ => 60,
        };
        self.duration(percent)
    }

    /// A duration up to this percentage of an election timeout.
    fn duration(&mut self, most_percent: u64) -> Duration {
        let timeout = nanos(self.timing.election_timeout);
        let most = (timeout / 100).saturating_mul(most_percent);
        Duration::from_nanos(self.rng.nanos_between(0, most))
    }

    fn node(&mut self) -> Target<P::Id> {
        match self.rng.pick(&self.ids) {
            Some(id) => Target::Node(id.clone()),
            None => Target::Leader,
        }
    }

    /// The leader in half of all cases, because its faults matter most.
    fn leader_or_node(&mut self) -> Target<P::Id> {
        if self.rng.chance(500) {
            Target::Leader
        } else {
            self.node()
        }
    }

    fn crash(&mut self) {
        let target = self.leader_or_node();
        match self.rng.up_to(8) {
            0 => self.try_each(target, Cluster::crash),
            1 => self.try_each(target, Cluster::lose_power),
            2 => {
                self.try_each(target, Cluster::crash);
                let other = self.node();
                self.try_each(other, Cluster::crash);
            }
            3 | 4 => self.try_each(target, Cluster::restart),
            5 | 6 => {
                // A rack loses its power for a moment.
                for id in self.ids.clone() {
                    if self.rng.chance(600) {
                        self.try_each(Target::Node(id), Cluster::restart);
                    }
                }
            }
            _ => self.add(Cluster::start_all),
        }
    }

    fn lose_disk(&mut self) {
        if self.builder.only_votes && self.rng.chance(100) {
            return self.lose_all_disks();
        }
        let target = self.node();
        if self.rng.chance(500) {
            self.try_each(target.clone(), Cluster::wipe_if_safe);
            if self.rng.chance(500) {
                self.try_each(target, Cluster::start);
            }
            return;
        }
        let Some(spare) = self.spares.pop() else {
            return;
        };
        self.try_each(target, Cluster::lose_disk);
        self.ids.push(spare);
    }

    /// All machines are replaced, one after the other. This is a single step, because a cluster does not survive a part of it.
    fn lose_all_disks(&mut self) {
        let (mut ids, mut order) = (self.ids.clone(), Vec::new());
        let pause = self.rng.pick(&[0, 10, 100, 500]).copied().unwrap_or(0);
        while !ids.is_empty() {
            let id = ids.swap_remove(self.rng.below(ids.len()));
            order.push((id, self.duration(pause)));
        }
        self.add(move |cluster| {
            if !cluster.can_lose_all_disks() {
                return Ok(());
            }
            order.iter().try_for_each(|(id, pause)| {
                cluster.replace_disk(id)?;
                cluster.run(*pause)
            })?;
            // Some have their votes again, but perhaps too few of them.
            cluster.run(cluster.world().timing.two_campaigns())?;
            cluster.replace_last_disks()
        });
    }

    fn cut(&mut self) {
        let (one, other) = (self.leader_or_node(), self.node());
        match self.rng.up_to(15) {
            0 | 1 => self.between((one, other), Cluster::cut),
            2 => self.between((other, one), Cluster::cut),
            3 | 4 => self.between((one, other), Cluster::disconnect),
            5 => self.each(one, Cluster::mute),
            6 => self.each(one, Cluster::deafen),
            7 => self.each(one, Cluster::isolate),
            8 | 9 => {
                let ids = self.ids.clone().into_iter();
                let side: Vec<P::Id> = ids.filter(|_| self.rng.chance(500)).collect();
                self.heal();
                self.add(move |cluster| {
                    cluster.partition(&side);
                    Ok(())
                });
            }
            10 | 11 => self.between((one, other), Cluster::reconnect),
            _ => self.heal(),
        }
    }

    fn heal(&mut self) {
        self.add(|cluster| {
            cluster.heal();
            Ok(())
        });
    }

    fn pause(&mut self) {
        let (target, time) = (self.leader_or_node(), self.duration(400));
        if self.rng.chance(300) {
            // Half of the messages on their way are lost too, so the others stop hearing this node sooner.
            self.each(target.clone(), Cluster::mute);
        }
        self.each(target, move |cluster, id| cluster.pause(id, time));
    }

    fn stall(&mut self) {
        let (target, time) = (self.leader_or_node(), self.duration(200));
        self.each(target, move |cluster, id| cluster.stall(id, time));
    }

    fn busy_or_calm(&mut self) {
        if self.rng.chance(200) {
            self.calm();
        } else {
            self.busy();
        }
    }

    /// Simulates an overloaded host: one node or all of them stall several times in a row.
    fn busy(&mut self) {
        let target = if self.rng.chance(500) {
            Target::Running
        } else {
            Target::Leader
        };
        for _ in 0..=self.rng.up_to(3) {
            let (pause, work) = (self.duration(150), self.duration(50));
            self.each(target.clone(), move |cluster, id| cluster.pause(id, pause));
            self.add(move |cluster| cluster.run(pause + work));
        }
    }

    /// No faults until a leader asks for a shorter lease. So the next ones strike while only some voters know that.
    fn calm(&mut self) {
        let lease = self.timing.lease_duration;
        self.add(move |cluster| {
            cluster.recover()?;
            cluster.run(cluster.world().timing.two_campaigns())?;
            let longest = |world: &World<P>| {
                let leaders = world.all_leaders();
                leaders
                    .filter_map(|(.., state)| state.lease_duration())
                    .max()
            };
            let before = longest(cluster.world());
            if before > Some(lease) {
                cluster.run_until(lease * CALM_LEASES * 2, |world| longest(world) < before)?;
            }
            Ok(())
        });
    }

    /// A slow network, for some round trips: each message takes up to an election timeout.
    fn far(&mut self) {
        let (delay, jitter) = (self.duration(100), self.duration(20));
        self.add(move |cluster| {
            cluster.set_conditions(Conditions::good().delay(delay, delay + jitter));
            cluster.run(delay * 8)
        });
    }

    fn any_clock(&mut self) {
        let target = self.node();
        self.clock(target);
    }

    /// Changes a clock's rate. Half of the clocks are as fast or as slow as the bound allows.
    fn clock(&mut self, target: Target<P::Id>) {
        let most = self.timing.max_ppm();
        let range = u64::from(most.unsigned_abs()) * 2;
        let ppm = match self.rng.up_to(3) {
            0 => -most,
            1 => most,
            _ => i32::try_from(self.rng.up_to(range)).unwrap_or(0) - most,
        };
        self.each(target, move |cluster, id| cluster.set_rate(id, ppm));
    }

    fn conditions(&mut self) {
        let conditions = Conditions::random(&mut self.rng, &self.timing);
        self.add(move |cluster| {
            cluster.set_conditions(conditions);
            Ok(())
        });
    }

    fn input(&mut self) {
        let Some(input) = (self.builder.input)(&mut self.rng, &self.ids) else {
            return;
        };
        let target = match self.rng.up_to(9) {
            0..=4 => Target::Leader,
            5..=7 => self.node(),
            _ => Target::Running,
        };
        self.try_each(target, move |cluster, id| {
            cluster.ask(id, input.clone()).map(drop)
        });
    }
}

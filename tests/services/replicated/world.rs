//! The processes of a run, their disks, and the checks at its end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::try_join;
use streamraft::raft::{LogLimits, Raft};
use streamraft::sim::Rng;
use streamraft::transport::{Adapter, Both};
use streamraft::{Config, Id, Leadership, Replica};
use support::seeds::is_repeated;
use support::traces::listen;
use tokio::time::Instant;
use tracing::Level;

use super::machines::Machines;
use super::ms;
use super::network::{self, Network};
use super::order::Order;
use super::process::Process;
use super::releases::{self, Release};
use super::state::{Applied, record_commands};
use super::troubled::{Trouble, Troubled};
use super::{callers, jobs};
use crate::executor::{Executor, Pid};
use crate::linear::book::Book;
use crate::linear::history::Value;

/// Something that the default seeds must make happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Read,
    ReadFailed,
    ReadForwardedAgain,
    Write,
    WriteAnsweredWhileStopping,
    WriteCopyArrived,
    WriteDropped,
    WriteForwardedAgain,
    WriteNeverSent,
    WriteRefused,
    WriteUnknown,
    JobWrite,
    JobWriteFenced,
    JobWriteOutlivedTerm,
    Crash,
    LostDisk,
    TruncatedList,
    Unmounted,
    Partition,
    Replayed,
    SnapshotInstalled,
    Transfer,
    BadReleaseExited,
    BadReleaseNotReady,
    CanaryLed,
    CanaryRefused,
    DigestFailed,
    NewDisk,
    Rollback,
    Backup,
    BackupFailed,
    Change,
    ChangeFailed,
    RemoteChange,
    RemoteWatcherFailed,
    Status,
    StatusWithSilentNode,
    StatusWithoutLeader,
    TransferFailed,
}

impl Event {
    pub(super) const OF_ROLLOUTS: &[Self] = &[
        Self::Write,
        Self::JobWrite,
        Self::Crash,
        Self::BadReleaseExited,
        Self::BadReleaseNotReady,
        Self::CanaryLed,
        Self::CanaryRefused,
        Self::DigestFailed,
        Self::NewDisk,
        Self::Rollback,
    ];

    pub(super) const OF_FAULTS: &[Self] = &[
        Self::Read,
        Self::ReadFailed,
        Self::ReadForwardedAgain,
        Self::Write,
        Self::WriteAnsweredWhileStopping,
        Self::WriteCopyArrived,
        Self::WriteDropped,
        Self::WriteForwardedAgain,
        Self::WriteNeverSent,
        Self::WriteRefused,
        Self::WriteUnknown,
        Self::JobWrite,
        Self::JobWriteFenced,
        Self::JobWriteOutlivedTerm,
        Self::Crash,
        Self::LostDisk,
        Self::TruncatedList,
        Self::Unmounted,
        Self::Partition,
        Self::Replayed,
        Self::SnapshotInstalled,
        Self::Transfer,
    ];
}

pub(super) type Events = BTreeMap<Event, u64>;

#[derive(Debug, PartialEq)]
pub(super) struct Outcome {
    pub(super) events: Events,
    applied: Vec<Value>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Phase {
    Faults,
    Stable,
    Over,
}

/// The machines on which the nodes of a run are started.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Hosts {
    /// Each node is a `Raft`, with a disk and a network in memory, on virtual time.
    Simulated,
    /// Each node is a `Replicated` on one of the [`Machines`].
    Real,
}

pub(super) struct World {
    pub(super) size: u64,
    pub(super) executor: Executor,
    pub(super) network: Network,
    pub(super) disks: BTreeMap<u64, Rc<RefCell<Trouble>>>,
    /// `None` if the hosts are simulated. Otherwise `disks` is unused, and only the cuts of `network` apply.
    pub(super) machines: Option<Machines>,
    pub(super) applied: Applied,
    pub(super) phase: Cell<Phase>,
    /// Whether the permission to found the cluster is still valid.
    pub(super) may_found: Cell<bool>,
    /// A bad release has been deployed, and is not yet rolled back.
    pub(super) expects_errors: Cell<bool>,
    pub(super) job_interval: Cell<Duration>,
    pub(super) job_gets_stuck: Cell<bool>,
    pub(super) book: RefCell<Book>,
    pub(super) order: RefCell<Order>,
    pub(super) rng: RefCell<Rng>,
    limits: LogLimits,
    processes: RefCell<BTreeMap<u64, Rc<Process>>>,
    next_pid: Cell<Pid>,
    events: RefCell<Events>,
}

impl World {
    fn new(seed: u64, hosts: Hosts) -> Self {
        let mut rng = Rng::new(seed);
        let mut pick = |values: &[u64]| values[rng.below(values.len())];
        let size = pick(if hosts == Hosts::Real {
            &[3]
        } else {
            &[3, 3, 5]
        });
        // The smaller limits split a snapshot into parts, and make a leader refuse proposals.
        let backlog = pick(&[256, 1 << 20, 1 << 20]);
        let limits = (LogLimits::default().trailing(0).cache(pick(&[0, 1 << 20])))
            .message(pick(&[256, 1 << 16]) as usize)
            .window(backlog)
            .uncommitted(backlog);
        let disk = |id| {
            let trouble = Trouble {
                flush_time: ms(pick(&[1, 2, 10])),
                // A node whose disk is nearly full takes a snapshot several times a second.
                room_left: Some(pick(&[0, 1, 1, 1]) << 30).filter(|room| *room > 0),
                ..Trouble::default()
            };
            (id, Rc::new(RefCell::new(trouble)))
        };
        let disks = (1..=size).map(disk).collect();
        Self {
            size,
            executor: Executor::default(),
            network: Network::new(pick(&[1, 5, 20]), pick(&[0, 10, 50]) as u16),
            disks,
            machines: (hosts == Hosts::Real).then(|| Machines::new(size)),
            applied: record_commands(),
            phase: Cell::new(Phase::Faults),
            may_found: Cell::new(true),
            expects_errors: Cell::new(false),
            job_interval: Cell::new(ms(20)),
            job_gets_stuck: Cell::new(true),
            book: RefCell::new(Book::new()),
            order: RefCell::default(),
            rng: RefCell::new(rng),
            limits,
            processes: RefCell::default(),
            next_pid: Cell::new(0),
            events: RefCell::default(),
        }
    }

    /// Runs one seed, and panics at a violation.
    pub(super) fn run<F: Future<Output = ()> + 'static>(
        seed: u64,
        hosts: Hosts,
        script: fn(Rc<Self>) -> F,
    ) -> Outcome {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = match hosts {
            Hosts::Simulated => runtime.enable_time().start_paused(true),
            Hosts::Real => runtime.enable_all(),
        };
        let runtime = runtime.build().unwrap();
        let (log, _listening) = listen(match is_repeated() {
            true => Level::INFO,
            false => Level::ERROR,
        });
        jobs::LAST_VALUE.take();
        releases::FAILURES.take();
        releases::FAILING.take();
        let world = Rc::new(Self::new(seed, hosts));
        runtime.block_on(async {
            if hosts == Hosts::Simulated {
                Replica::begin_simulation(seed, UNIX_EPOCH + Duration::from_secs(1_800_000_000));
            }
            world.executor.spawn(None, script(Rc::clone(&world)));
            let origin = Instant::now();
            let after_poll = |_| {
                if hosts == Hosts::Real {
                    (world.processes.borrow().values()).for_each(|it| it.note_role());
                }
                for line in log.take() {
                    println!("{:?} {line}", origin.elapsed());
                    let is_expected = world.has_had(Event::TruncatedList)
                        && line.contains("peer list is ignored")
                        || world.expects_errors.get()
                        || releases::FAILURES.get() > 0
                            && line.contains("failed to take a snapshot");
                    assert!(!line.contains(" ERROR ") || is_expected, "{line}");
                }
            };
            world.executor.run(after_poll).await;
            world.executor.clear();
        });
        let applied = world.applied.lock().unwrap().clone();
        world.order.borrow().check(&applied);
        if let Err(error) = world.book.borrow_mut().check() {
            panic!("{error}");
        }
        for disk in world.disks.values() {
            (0..disk.borrow().resets).for_each(|_| world.count(Event::SnapshotInstalled));
        }
        let events = world.events.take();
        Outcome { events, applied }
    }

    /// Starts a node from the content of its disk.
    pub(super) fn start(self: &Rc<Self>, id: u64) {
        match &self.machines {
            Some(machines) => machines.start(self, id),
            None => self.start_with(id, 1..=self.size, Release::Old),
        }
    }

    pub(super) fn start_with(
        self: &Rc<Self>,
        id: u64,
        list: impl IntoIterator<Item = u64>,
        release: Release,
    ) {
        let config = Config::with_id(id, list).unwrap();
        let config = config.election_timeout(ms(200)).heartbeat_interval(ms(60));
        let config = config.drain_timeout(ms(self.pick(&[0, 300])));
        let store = Troubled::after_crash(&self.disks[&id]);
        let mut raft = Raft::new(config, self.limits, store).unwrap();
        raft.permit_founding(self.may_found.get());
        let ((handle, applying), leadership) =
            (release.replicate(id, &mut raft), raft.leadership());
        let pid = self.new_pid();
        let ((inbox, received), (outbox, sent)) = (mpsc::unbounded(), mpsc::unbounded());
        let (transport, (stop, stopped)) = (Both::new(received, outbox), oneshot::channel());
        if self.chance(500) {
            // A restarted node applies entries on the word of its store. `Registers` compares them with those of other nodes.
            let (world, handle) = (Rc::clone(self), handle.clone());
            self.executor.spawn(Some(pid), async move {
                if handle.read_stale(|it| it.count > 0).await == Ok(true) && !handle.is_caught_up()
                {
                    world.count(Event::Replayed);
                }
            });
        }
        let mut commands = None;
        if self.chance(700) {
            let node = raft.stop_on(stopped);
            commands = Some(node.handle());
            let (to_peers, from_peers) = Adapter::new(&node, transport).split();
            let (to_node, from_node) = node.split();
            let both = try_join(from_node.forward(to_peers), from_peers.forward(to_node));
            (self.executor).spawn(Some(pid), async move { release.check_exit(both.await) });
        } else {
            let running = raft.over(transport).run(stopped);
            (self.executor).spawn(Some(pid), async move { release.check_exit(running.await) });
        }
        self.network.inboxes.borrow_mut().insert(id, inbox);
        self.executor.spawn(Some(pid + 1), applying);
        (self.executor).spawn(Some(pid), network::carry(Rc::clone(self), id, sent));
        let mut process = Process::new(id, pid, (release, handle), leadership.clone(), stop);
        process.commands = commands;
        self.launch(process, leadership);
    }

    /// Returns the first of two consecutive ids.
    pub(super) fn new_pid(&self) -> Pid {
        self.next_pid.replace(self.next_pid.get() + 2)
    }

    /// Makes this the last process of its node, and starts its job and its watcher.
    pub(super) fn launch<I: Id>(self: &Rc<Self>, process: Process, view: Leadership<I>) {
        let (id, pid, process) = (process.id, process.pids[0], Rc::new(process));
        let before = self.processes.borrow_mut().insert(id, Rc::clone(&process));
        (process.history).set(before.map(|it| it.history.get()).unwrap_or_default());
        let job = jobs::run(Rc::clone(self), Rc::clone(&process), view);
        self.executor.spawn(Some(pid), job);
        let started = self.order.borrow().begin();
        let watching = callers::watch(Rc::clone(self), process, started);
        self.executor.spawn(Some(pid), watching);
    }

    /// The last process of a node. It may have ended.
    pub(super) fn process(&self, id: u64) -> Rc<Process> {
        Rc::clone(&self.processes.borrow()[&id])
    }

    /// A node that believes that it leads.
    pub(super) fn leader(&self) -> Option<u64> {
        (1..=self.size).find(|id| self.process(*id).leadership.token().is_some())
    }

    pub(super) fn any_node(&self) -> u64 {
        1 + self.up_to(self.size - 1)
    }

    pub(super) fn count(&self, event: Event) {
        *self.events.borrow_mut().entry(event).or_default() += 1;
    }

    pub(super) fn has_had(&self, event: Event) -> bool {
        self.events.borrow().contains_key(&event)
    }

    pub(super) fn chance(&self, per_mille: u16) -> bool {
        self.rng.borrow_mut().chance(per_mille)
    }

    pub(super) fn up_to(&self, max: u64) -> u64 {
        self.rng.borrow_mut().up_to(max)
    }

    pub(super) fn pick<T: Copy>(&self, values: &[T]) -> T {
        values[self.rng.borrow_mut().below(values.len())]
    }
}

//! The processes of a service, and everything around them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::channel::{mpsc, oneshot};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus as Rng;
use streamraft::{Leadership, RegisterNode, Replica, ReplicaConfig, Shares};
use support::store::{Fault, Store};
use support::traces::listen;
use tracing::Level;

use crate::application::{self, Database};
use crate::clocks::Offset;
use crate::consumer::Queue;
use crate::executor::{Executor, Pid};
use crate::ledger::Ledger;
use crate::network::{self, Listener};
use crate::node::{Node, Report};
use crate::plan::{Plan, Settings};
use crate::register::Connection;
use crate::requests::Router;
use crate::script;

/// The date at which each run begins, in seconds since 1970.
const START: u64 = 1_800_000_000;

/// The time that a replica leaves between two writes to a register that accepts one per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(1_100);

pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) leadership: Leadership,
    pub(crate) shares: Option<Shares>,
    pub(crate) register: Connection,
    pub(crate) listener: Listener,
    pub(crate) is_bare: bool,
    pub(crate) reports: mpsc::UnboundedSender<Report>,
    /// `None` until the application has started.
    pub(crate) router: RefCell<Option<Router>>,
    /// `None` once the process has been asked to stop.
    pub(crate) stop: RefCell<Option<oneshot::Sender<()>>>,
    /// Each request in progress holds a clone.
    pub(crate) requests: Rc<()>,
    pub(crate) is_killed: Cell<bool>,
    pub(crate) is_job_broken: Cell<bool>,
    /// The number of partitions that cut it off.
    pub(crate) cuts: Cell<u32>,
    pub(crate) clock_error: Offset,
}

impl Process {
    /// The view of a share, or of the leadership.
    pub(crate) fn view(&self, share: Option<u32>) -> &Leadership {
        let of_share = |number| self.shares.as_ref().unwrap().get(number).unwrap();
        share.map_or(&self.leadership, of_share)
    }
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) executor: Executor,
    pub(crate) ledger: Ledger,
    pub(crate) database: Database,
    pub(crate) queue: Queue,
    pub(crate) register: Connection,
    pub(crate) settings: Cell<Settings>,
    /// Work fails and hangs only while this is set.
    pub(crate) is_troubled: Cell<bool>,
    /// The length of all suspends, and the date after the last one.
    pub(crate) slept: Offset,
    pub(crate) resumed_at: Cell<Option<SystemTime>>,
    rng: RefCell<Rng>,
    processes: RefCell<BTreeMap<Pid, Rc<Process>>>,
}

impl World {
    /// Runs the plan on virtual time, and returns its ledger.
    pub(crate) fn run(plan: Plan) -> Ledger {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let (log, _listening) = listen(Level::INFO);
        runtime.block_on(async {
            Replica::begin_simulation(plan.seed, UNIX_EPOCH + Duration::from_secs(START));
            let world = Rc::new(Self {
                executor: Executor::default(),
                ledger: Ledger::new(),
                database: Database::default(),
                queue: Queue::default(),
                register: Connection::to(Store::new(Fault::None), plan.has_write_limit),
                settings: Cell::new(plan.settings),
                is_troubled: Cell::new(false),
                slept: Offset::default(),
                resumed_at: Cell::new(None),
                rng: RefCell::new(Rng::seed_from_u64(!plan.seed)),
                processes: RefCell::default(),
                plan,
            });
            world.register.set_latency(world.plan.register_latency);
            world.executor.spawn(None, script::run(Rc::clone(&world)));
            let collect = |process: Option<Pid>| {
                let is_heard = process.is_none_or(|it| !world.process(it).is_killed.get());
                for line in log.take().into_iter().filter(|_| is_heard) {
                    world.ledger.log(process, &line);
                }
            };
            world.executor.run(collect).await;
            world.executor.clear();
            Rc::into_inner(world).expect("no task is left").ledger
        })
    }

    pub(crate) fn random<T>(&self, choose: impl FnOnce(&mut Rng) -> T) -> T {
        choose(&mut self.rng.borrow_mut())
    }

    /// The true date, which follows the virtual time.
    pub(crate) fn clock(&self) -> impl Fn() -> SystemTime + use<> {
        let origin = self.ledger.origin;
        let awake = move || UNIX_EPOCH + Duration::from_secs(START) + origin.elapsed();
        self.slept.apply(awake)
    }

    pub(crate) fn process(&self, pid: Pid) -> Rc<Process> {
        Rc::clone(&self.processes.borrow()[&pid])
    }

    /// The processes that are alive, the oldest first.
    pub(crate) fn alive(&self) -> Vec<Rc<Process>> {
        let processes = self.processes.borrow();
        let all = processes.values().cloned();
        all.filter(|it| self.executor.is_alive(it.pid)).collect()
    }

    /// The processes that are alive and have not been asked to stop, the oldest first.
    pub(crate) fn running(&self) -> Vec<Rc<Process>> {
        let mut running = self.alive();
        running.retain(|it| it.stop.borrow().is_some());
        running
    }

    pub(crate) fn is_cut(&self, from: Pid, to: Pid) -> bool {
        self.process(from).cuts.get() + self.process(to).cuts.get() > 0
    }

    pub(crate) fn start(self: &Rc<Self>) -> Rc<Process> {
        let (pid, settings) = (self.processes.borrow().len() + 1, self.settings.get());
        let config = ReplicaConfig::named("orders")
            .id(format!("p{pid}"))
            .address(network::address(pid))
            .service(network::address(pid))
            .drain_timeout(settings.drain_timeout);
        let config = (self.plan.features.promise.into_iter()).fold(config, ReplicaConfig::promise);
        let register = self.register.another(self.plan.access, pid);
        let (listener, incoming) = network::listen();
        let dial = network::dialer(self, pid);
        let interval = WRITE_INTERVAL * u32::from(self.plan.has_write_limit);
        let (features, own) = (&self.plan.features, register.clone());
        let is_bare = features.uses_stop_on && pid % 3 != 0;
        let mut node = if is_bare {
            let parts = RegisterNode::simulated(&config, own, interval, incoming, dial);
            Node::Bare(Box::new(parts.unwrap()))
        } else {
            Node::Replica(Replica::simulated(&config, own, interval, incoming, dial).unwrap())
        };
        let (stop, stopped) = oneshot::channel();
        let (reports, reported) = mpsc::unbounded();
        let process = Rc::new(Process {
            pid,
            leadership: node.leadership(),
            shares: features.has_shares().then(|| node.shares(settings.shares)),
            register,
            listener,
            is_bare,
            reports,
            router: RefCell::default(),
            stop: RefCell::new(Some(stop)),
            requests: Rc::default(),
            is_killed: Cell::new(false),
            is_job_broken: Cell::new(false),
            cuts: Cell::new(0),
            clock_error: Offset::default(),
        });
        self.processes.borrow_mut().insert(pid, Rc::clone(&process));
        self.ledger.on_start(pid, settings);
        let app = application::App {
            world: Rc::clone(self),
            process: Rc::clone(&process),
        };
        let main = app.main(node, settings, stopped, reported);
        self.executor.spawn(Some(pid), main);
        process
    }

    pub(crate) fn stop(&self, process: &Process) {
        if let Some(stop) = process.stop.take() {
            self.ledger.on_stop(process.pid);
            let _ = stop.send(());
        }
    }

    pub(crate) fn kill(&self, process: &Process) {
        self.ledger.on_kill(process.pid);
        process.is_killed.set(true);
        self.executor.end(process.pid);
    }
}

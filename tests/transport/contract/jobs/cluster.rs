//! A running cluster of any kind, and a record of the jobs on it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::channel::mpsc;
use streamraft::store::MemoryStore;
use streamraft::{
    Command, Config, Id, Leadership, NodeId, RegisterNode, TinyRaft, Token, Witnessed,
};
use support::row::Row;
use support::traces::{Log, listen};
use tokio::time::{Instant, sleep};
use tracing::Level;
use tracing::subscriber::DefaultGuard;

use crate::contract::drivers::{AnyTransport, Driver, Running, with_handle};
use crate::contract::kinds::{Kind, WithRegister, WithStore};
use crate::contract::network::Port;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
const NEVER: Duration = Duration::from_secs(86_400);

/// One column of the table: a kind of node and its driver.
pub(super) struct Setup<I> {
    /// `None`: two `forward`s, with a handle for the owner's commands.
    driver: Option<Driver>,
    start: fn(&Self) -> Vec<Member<I>>,
    is_single: bool,
    pub(super) drain_timeout: Duration,
    pub(super) moves_jobs: bool,
    /// A leader hands over although all nodes stall, because it does not hear of their stalls.
    pub(super) leaves_stalling_host: bool,
    /// A leader that has lost one of several jobs hands over.
    pub(super) counts_dead_jobs: bool,
    /// A share moves only after the pause that follows its third failure.
    pub(super) move_delay: Duration,
}

impl<I: Id> Setup<I> {
    pub(super) fn of<K: Kind<Name = I>>(driver: Driver) -> Self {
        Self {
            driver: Some(driver),
            start: |setup| match setup.is_single {
                true => setup.connect::<K, 1>(),
                false => setup.connect::<K, 3>(),
            },
            is_single: false,
            drain_timeout: K::DRAIN_TIMEOUT,
            moves_jobs: K::MOVES_JOBS,
            leaves_stalling_host: false,
            counts_dead_jobs: K::MOVES_JOBS,
            move_delay: Duration::ZERO,
        }
    }

    pub(super) fn single(&self) -> Self {
        Self {
            is_single: true,
            ..*self
        }
    }

    /// A cluster whose leader stays although one of its jobs dies.
    pub(super) fn pinned(&self) -> Self {
        Self {
            is_single: self.counts_dead_jobs,
            ..*self
        }
    }

    pub(super) fn with_handles(&self) -> Self {
        Self {
            driver: None,
            ..*self
        }
    }

    pub(super) fn without_drain(&self) -> Self {
        Self {
            drain_timeout: Duration::ZERO,
            ..*self
        }
    }

    /// Starts the nodes, and waits until their leader knows its successors.
    pub(super) async fn start(&self) -> Cluster<I> {
        let (log, listening) = listen(Level::WARN);
        let members = (self.start)(self);
        let since = Instant::now();
        while !members.iter().any(|it| it.view.is_leader()) {
            assert!(since.elapsed() < MINUTE, "no leader");
            sleep(SECOND / 10).await;
        }
        sleep(5 * SECOND).await;
        log.take();
        let first = members.iter().position(|it| it.view.is_leader());
        Cluster {
            first: first.expect("the leader stays"),
            members,
            log,
            _listening: listening,
        }
    }

    fn connect<K: Kind<Name = I>, const N: usize>(&self) -> Vec<Member<I>> {
        let nodes = K::draining::<N>(self.drain_timeout);
        let ports = Port::connect(nodes.each_ref().map(|(id, _)| id.clone()));
        let start = |((_, node), port)| Member::start::<K>(self.driver, node, Box::new(port));
        nodes.into_iter().zip(ports).map(start).collect()
    }
}

impl Setup<u64> {
    /// Two nodes with stores, and a witness as the third voter.
    pub(super) fn with_witness(driver: Driver) -> Self {
        let start = |setup: &Self| {
            if setup.is_single {
                return setup.connect::<WithStore, 1>();
            }
            let register = Row::new(Vec::new());
            let start = |(id, port)| {
                let config = Config::with_id(id, [1, 2]).unwrap().witness(3).seed(id);
                let config = config.drain_timeout(setup.drain_timeout).restore(None);
                let transport = Witnessed::new(port, &config, register.clone());
                let node = TinyRaft::new(config).unwrap().durable(MemoryStore::new());
                Member::start::<WithStore>(setup.driver, node, Box::new(transport))
            };
            (1..).zip(Port::connect([1, 2])).map(start).collect()
        };
        Self {
            start,
            ..Self::of::<WithStore>(driver)
        }
    }
}

impl Setup<NodeId> {
    pub(super) fn with_register(driver: Driver) -> Self {
        Self {
            leaves_stalling_host: true,
            counts_dead_jobs: false,
            ..Self::of::<WithRegister>(driver)
        }
    }

    /// Nodes with a register, whose jobs run on their only share. Its owner counts as the leader.
    pub(super) fn with_share(driver: Driver) -> Self {
        fn connect<const N: usize>(setup: &Setup<NodeId>) -> Vec<Member<NodeId>> {
            let nodes = WithRegister::draining::<N>(setup.drain_timeout);
            let ports = Port::connect(nodes.each_ref().map(|(id, _)| id.clone()));
            let start = |((_, mut node), port): ((_, RegisterNode), _)| Member {
                view: node.shares(1).unwrap().get(0).unwrap().clone(),
                ..Member::start::<WithRegister>(setup.driver, node, Box::new(port))
            };
            nodes.into_iter().zip(ports).map(start).collect()
        }
        Self {
            start: |setup| match setup.is_single {
                true => connect::<1>(setup),
                false => connect::<3>(setup),
            },
            move_delay: 4 * SECOND,
            counts_dead_jobs: false,
            ..Self::of::<WithRegister>(driver)
        }
    }
}

pub(super) struct Member<I> {
    pub(super) view: Leadership<I>,
    pub(super) running: Running,
    /// Only a node [with a handle](Setup::with_handles) listens.
    commands: mpsc::UnboundedSender<Command<u64>>,
}

impl<I: Id> Member<I> {
    fn start<K: Kind<Name = I>>(
        driver: Option<Driver>,
        mut node: K::Node,
        transport: AnyTransport<K>,
    ) -> Self {
        let (view, (commands, received)) = (K::leadership(&mut node), mpsc::unbounded());
        let running = match driver {
            Some(driver) => driver.start::<K>(node, transport, NEVER),
            None => with_handle::<K>(
                node,
                transport,
                received,
                futures::stream::pending(),
                |_| {},
            ),
        };
        Self {
            view,
            running,
            commands,
        }
    }

    pub(super) fn set_fit(&self, is_fit: bool) {
        self.commands
            .unbounded_send(Command::SetFit(is_fit))
            .unwrap();
    }

    pub(super) fn stop(&mut self) {
        self.running.stop.take().unwrap().send(()).unwrap();
    }
}

pub(super) struct Cluster<I> {
    pub(super) members: Vec<Member<I>>,
    /// The node that led when the cluster had started.
    pub(super) first: usize,
    /// The warnings since then.
    pub(super) log: Log,
    _listening: DefaultGuard,
}

impl<I: Id> Cluster<I> {
    pub(super) fn views(&self) -> impl Iterator<Item = (usize, &Leadership<I>)> {
        self.members.iter().map(|it| &it.view).enumerate()
    }

    pub(super) fn first_view(&self) -> Leadership<I> {
        self.members[self.first].view.clone()
    }

    /// A job on the first leader that does nothing. A node that has lost its last job would be unfit.
    pub(super) fn idle_job(&self) -> streamraft::Terms<I> {
        self.first_view().named("idle").terms()
    }

    #[track_caller]
    pub(super) fn has_moved(&self) -> bool {
        let leader = self.views().find(|(_, view)| view.is_leader());
        leader.expect("a leader").0 != self.first
    }

    /// Checks that the new warnings are as many as these texts, and contain them in order.
    #[track_caller]
    pub(super) fn assert_warnings(&self, texts: &[&str]) {
        let lines = self.log.take();
        let mut pairs = lines.iter().zip(texts);
        let is_right = lines.len() == texts.len() && pairs.all(|(line, it)| line.contains(it));
        assert!(is_right, "{texts:#?} in {lines:#?}");
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    pub(super) node: usize,
    pub(super) token: Token,
    /// The time since the record began.
    pub(super) at: Duration,
}

/// A record of the job events on all nodes, such as the start of a run.
#[derive(Clone)]
pub(super) struct Record {
    began_at: Instant,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Record {
    pub(super) fn new() -> Self {
        Self {
            began_at: Instant::now(),
            events: Arc::default(),
        }
    }

    pub(super) fn add(&self, node: usize, token: Token) {
        let at = self.began_at.elapsed();
        self.events.lock().unwrap().push(Event { node, token, at });
    }

    pub(super) fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }

    /// The events, each of which must have a higher token than the one before.
    #[track_caller]
    pub(super) fn runs(&self) -> Vec<Event> {
        let runs = self.events();
        assert!(runs.is_sorted_by(|a, b| a.token < b.token), "{runs:#?}");
        runs
    }

    /// The whole seconds between each run and the next.
    #[track_caller]
    pub(super) fn pauses(&self) -> Vec<u64> {
        let runs = self.runs();
        let pause = |pair: &[Event]| (pair[1].at - pair[0].at).as_secs();
        runs.windows(2).map(pause).collect()
    }
}

//! A cluster whose processes can be started, stopped, crashed and cut off.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use streamraft::Command;
use support::store::{Fault, Store};
use tokio::time::{Instant, sleep, timeout};

use super::ledger::{Job, Ledger};
use super::machines::{Link, Machines, Process, machines};
use super::plan::Plan;
use super::{MINUTE, SECOND};

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) ledger: Ledger,
    pub(super) register: Store,
    links: Vec<Link>,
    machines: RefCell<Box<dyn Machines>>,
    processes: RefCell<BTreeMap<usize, Process>>,
    isolated: RefCell<BTreeSet<usize>>,
    unfit: RefCell<BTreeSet<usize>>,
    /// How often each node has crashed or was cut off. Its peers cannot tell these apart, and either can make a transfer fail.
    losses: RefCell<Vec<u32>>,
}

impl World {
    /// Starts all nodes.
    pub(super) fn new(plan: &Plan) -> Self {
        let register = Store::new(Fault::None);
        register.with(|it| it.latency = plan.register_latency);
        let link = |_| Link {
            store: register.clone(),
            fault: Arc::default(),
        };
        let world = Self {
            plan: plan.clone(),
            ledger: Ledger::new(plan.attempt),
            links: (0..plan.nodes).map(link).collect(),
            register,
            machines: RefCell::new(machines(plan)),
            processes: RefCell::default(),
            isolated: RefCell::default(),
            unfit: RefCell::default(),
            losses: RefCell::new(vec![0; plan.nodes]),
        };
        world.ledger.entries().cuts_idle_connections = plan.cuts_idle_connections;
        (0..plan.nodes).for_each(|node| world.start(node));
        world
    }

    pub(super) fn nodes(&self) -> Vec<usize> {
        (0..self.plan.nodes).collect()
    }

    /// The other nodes that can lead.
    pub(super) fn successors(&self, leader: usize) -> Vec<usize> {
        let candidates = 0..self.plan.candidates();
        candidates.filter(|node| *node != leader).collect()
    }

    pub(super) fn jobs(&self) -> Vec<Job> {
        let shares = (0..self.plan.shares() as u32).map(Job::Share);
        iter::once(Job::Leader).chain(shares).collect()
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.ledger.holder(Job::Leader).map(|(node, _)| node)
    }

    pub(super) fn losses(&self, node: usize) -> u32 {
        self.losses.borrow()[node]
    }

    pub(super) fn start(&self, node: usize) {
        self.ledger.note(format_args!("node {node} starts"));
        let mut machines = self.machines.borrow_mut();
        let process = machines.start(&self.plan, node, &self.links[node], &self.ledger);
        machines.isolate(&self.isolated.borrow());
        self.processes.borrow_mut().insert(node, process);
        if self.plan.preferred == Some(node) {
            self.send(node, Command::SetPriority(1));
        }
        if self.unfit.borrow().contains(&node) {
            self.send(node, Command::SetFit(false));
        }
    }

    /// Does nothing if the node is down.
    pub(super) fn send(&self, node: usize, command: Command<u64>) {
        if let Some(process) = self.processes.borrow().get(&node) {
            (self.ledger).note(format_args!("node {node} gets {command:?}"));
            process.commands.unbounded_send(command).unwrap();
        }
    }

    /// Keeps the node from being polled, and returns when it runs again.
    pub(super) async fn stall(&self, node: usize, time: Duration) {
        (self.ledger).note(format_args!("node {node} stalls for {time:?}"));
        let stalls = self.processes.borrow()[&node].stalls.clone();
        stalls.unbounded_send(time).unwrap();
        sleep(time).await;
    }

    /// Stops the node gracefully, and waits until it has exited.
    pub(super) async fn stop(&self, node: usize) {
        self.ledger.note(format_args!("node {node} is stopped"));
        let mut process = self.take(node);
        let _ = process.running.stop.take().unwrap().send(());
        let exit = timeout(2 * MINUTE, &mut process.running.task).await;
        if !matches!(exit, Ok(Ok(None))) {
            (self.ledger).violate(format!("node {node} has not stopped: {exit:?}"));
        }
    }

    pub(super) fn crash(&self, node: usize) {
        self.ledger.note(format_args!("node {node} crashes"));
        self.losses.borrow_mut()[node] += 1;
        if !self.plan.is_crash_noticed {
            // The next start connects the node again.
            let mut isolated = self.isolated.borrow().clone();
            isolated.insert(node);
            self.machines.borrow().isolate(&isolated);
        }
        self.take(node).running.task.abort();
    }

    /// Removes a process, and checks that none of its tasks has ended by itself, as after a panic.
    fn take(&self, node: usize) -> Process {
        let mut process = self.processes.borrow_mut().remove(&node).unwrap();
        if process.running.task.is_finished() || process.jobs.try_join_next().is_some() {
            (self.ledger).violate(format!("a task of node {node} has ended"));
        }
        process
    }

    /// Ends all processes.
    pub(super) fn end(&self) {
        let nodes = Vec::from_iter(self.processes.borrow().keys().copied());
        for node in nodes {
            self.take(node).running.task.abort();
        }
    }

    /// Cuts each of these nodes off from all others, and connects the rest.
    pub(super) fn isolate(&self, nodes: &[usize]) {
        self.ledger.note(format_args!("cut off: {nodes:?}"));
        // A leader without a quorum is lost to its followers too.
        let deserted = self.leader().filter(|_| 2 * nodes.len() >= self.plan.nodes);
        for node in BTreeSet::from_iter(nodes.iter().copied().chain(deserted)) {
            self.losses.borrow_mut()[node] += 1;
        }
        self.isolated.replace(nodes.iter().copied().collect());
        self.machines.borrow().isolate(&self.isolated.borrow());
    }

    pub(super) fn set_register(&self, nodes: &[usize], fault: Fault) {
        for &node in nodes {
            *self.links[node].fault.lock().unwrap() = fault;
        }
    }

    /// Makes the health check fail on exactly these nodes.
    pub(super) fn set_unfit(&self, nodes: &[usize]) {
        let unfit = BTreeSet::from_iter(nodes.iter().copied());
        let before = self.unfit.replace(unfit.clone());
        for node in before.symmetric_difference(&unfit) {
            self.send(*node, Command::SetFit(!unfit.contains(node)));
        }
    }

    /// Makes all jobs fail on exactly these nodes.
    pub(super) fn set_broken(&self, nodes: &[usize]) {
        self.ledger.note(format_args!("jobs fail on: {nodes:?}"));
        let on_node = |&node| self.jobs().into_iter().map(move |job| (node, job));
        self.ledger.entries().broken = nodes.iter().flat_map(on_node).collect();
    }

    /// Waits until the condition holds, and returns whether it did so within the limit.
    pub(super) async fn until(&self, limit: Duration, is_met: impl Fn() -> bool) -> bool {
        let (end, step) = (Instant::now() + limit, SECOND.min(limit / 50));
        while !is_met() && Instant::now() < end {
            sleep(step.min(end - Instant::now())).await;
        }
        is_met()
    }
}

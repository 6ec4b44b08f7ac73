//! The nodes of one row, their jobs, and the observer that scores them.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use futures::SinkExt;
use streamraft::{Inbound, Leadership, MsgRouter, Node, Term};
use tokio::time::{Instant, sleep, timeout};

use super::score::Score;
use crate::cluster::ms;

/// The longest measurement. All times are in milliseconds.
pub(super) const WINDOW: u64 = 40_000;

/// How long a job takes to finish.
const DRAIN: u64 = 20;

/// The work that a cause should move.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Expected {
    #[default]
    Nothing,
    JobLeaves(usize),
    ShareLeaves(usize),
}

#[derive(Default)]
pub(super) struct Observed {
    pub(super) job_fails_on: Option<usize>,
    pub(super) score: Score,
    expected: Expected,
    moved_at: Option<u64>,
    /// Since when each share, or the leader's job (`None`), has not run.
    idle_since: BTreeMap<Option<u32>, u64>,
    /// On which replica each of them runs.
    running: BTreeMap<Option<u32>, usize>,
    has_overlap: bool,
}

#[derive(Clone)]
pub(super) struct Observer(Arc<Mutex<Observed>>, Instant);

impl Observer {
    pub(super) fn state(&self) -> MutexGuard<'_, Observed> {
        self.0.lock().unwrap()
    }

    pub(super) fn now(&self) -> u64 {
        self.1.elapsed().as_millis() as u64
    }

    async fn job(&self, index: usize, mut term: Term) -> Result<(), Box<dyn Error + Send + Sync>> {
        let _run = self.begin(index, None);
        while term.tick(ms(500)).await {
            if self.state().job_fails_on == Some(index) {
                return Err("the job has failed".into());
            }
        }
        sleep(ms(DRAIN)).await;
        Ok(())
    }

    pub(super) async fn share_job(&self, index: usize, share: u32, mut term: Term) {
        let run = &mut self.begin(index, Some(share));
        term.ending().await;
        sleep(ms(DRAIN)).await;
        run.has_finished = true;
    }

    fn begin(&self, index: usize, share: Option<u32>) -> Run {
        let (mut state, now) = (self.state(), self.now());
        tracing::info!(now, share, "r{index} starts a job");
        state.has_overlap |= state.running.insert(share, index).is_some();
        let since = state.idle_since.remove(&share).unwrap_or(now);
        state.score.pause = state.score.pause.max(now - since);
        state.score.starts += u64::from(share.is_none());
        if let (Expected::JobLeaves(from), None) | (Expected::ShareLeaves(from), Some(_)) =
            (state.expected, share)
            && from != index
        {
            state.moved_at.get_or_insert(now);
        }
        Run {
            observer: self.clone(),
            share,
            has_finished: false,
        }
    }
}

/// One run of the leader's job, or of the job of a share.
struct Run {
    observer: Observer,
    share: Option<u32>,
    has_finished: bool,
}

impl Drop for Run {
    fn drop(&mut self) {
        let (mut state, now) = (self.observer.state(), self.observer.now());
        tracing::info!(now, share = self.share, "a job ends");
        state.running.remove(&self.share);
        state.idle_since.insert(self.share, now);
        state.score.cancelled += u64::from(self.share.is_some() && !self.has_finished);
    }
}

/// Nodes whose messages arrive at once.
pub(super) struct Service<N: Node> {
    pub(super) observer: Observer,
    nodes: BTreeMap<usize, (N::Id, N)>,
}

impl<N: Node + Unpin> Service<N> {
    pub(super) fn new() -> Self {
        Self {
            observer: Observer(Arc::default(), Instant::now()),
            nodes: BTreeMap::new(),
        }
    }

    /// Adds a node, and starts the leader's job on it.
    pub(super) fn add(&mut self, id: N::Id, leadership: &Leadership, node: N) {
        let (observer, index) = (self.observer.clone(), self.nodes.len());
        tokio::spawn(leadership.try_each(async move |term| observer.job(index, term).await));
        self.nodes.insert(index, (id, node));
    }

    pub(super) fn leader(&self) -> usize {
        *self
            .observer
            .state()
            .running
            .get(&None)
            .expect("the job runs")
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.nodes.remove(&index);
    }

    /// A node that was killed ignores the command.
    pub(super) fn tell(&mut self, index: usize, command: N::Command) {
        if let Some((_, node)) = self.nodes.get_mut(&index) {
            node.start_send_unpin(Inbound::FromSelf(command)).unwrap();
        }
    }

    pub(super) async fn run(&mut self, millis: u64) {
        let drive = poll_fn(|cx| {
            while self.exchange(cx) {}
            Poll::<()>::Pending
        });
        let _ = timeout(ms(millis), drive).await;
    }

    /// Polls all nodes, and delivers their messages. Returns whether there were any.
    fn exchange(&mut self, cx: &mut Context<'_>) -> bool {
        let mut messages = Vec::new();
        self.nodes.retain(|_, (id, node)| {
            loop {
                match Pin::new(&mut *node).poll_output(cx) {
                    Poll::Ready(Some(Ok(MsgRouter::ToNode(to, message)))) => {
                        messages.push((to, Inbound::FromNode(id.clone(), message)));
                    }
                    Poll::Ready(Some(_)) => {}
                    end => return end.is_pending(),
                }
            }
        });
        let has_messages = !messages.is_empty();
        for (to, input) in messages {
            if let Some((_, node)) = self.nodes.values_mut().find(|(id, _)| *id == to) {
                let _ = node.start_send_unpin(input);
            }
        }
        has_messages
    }

    /// Call this right after the cause.
    pub(super) async fn score(mut self, expected: Expected) -> Score {
        let (observer, began) = (self.observer.clone(), self.observer.now());
        tracing::info!(now = began, "the measurement begins");
        observer.state().expected = expected;
        observer.state().score = Score::default();
        let moved = || observer.state().moved_at.map_or(WINDOW, |at| at - began);
        while observer.now() < began + WINDOW.min(moved() + 4_000) {
            self.run(500).await;
        }
        let moved = if expected == Expected::Nothing {
            0
        } else {
            moved()
        };
        let has_overlap = observer.state().has_overlap;
        assert!(!has_overlap, "two runs of one job have overlapped");
        let state = observer.state();
        let pauses = state
            .idle_since
            .values()
            .map(|since| observer.now() - since);
        Score {
            moved,
            pause: pauses.fold(state.score.pause, u64::max),
            ..state.score
        }
    }
}

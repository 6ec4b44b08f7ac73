//! A transport in memory that can be full, fail, hang, end, lose or misattribute messages, or flood its node.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use futures::{Sink, Stream};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A call of the transport.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Call {
    Receive,
    Ready,
    Send,
    Flush,
    Close,
}

/// What a transport does wrong until the test repairs it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// This call fails every time.
    Fails(Call),
    /// This share of all calls fails.
    FailsRandomly(f64),
    /// The stream yields an error before each message.
    AddsErrors,
    LosesEverything,
    /// Each message seems to come from another unknown sender.
    NamesWrongSenders,
    /// This call never completes.
    Hangs(Call),
}

/// One node's end of the network, for the test to read and set.
pub(super) struct Line<I, M> {
    /// The sink accepts nothing.
    pub(super) is_full: bool,
    /// How many more times the stream fails, and the sink.
    pub(super) failures: (usize, usize),
    /// The stream has ended.
    pub(super) has_ended: bool,
    /// How many more times the stream repeats its last message.
    pub(super) flood: usize,
    pub(super) fault: Option<Fault>,
    pub(super) rng: SmallRng,
    /// Makes the wrong sender with this number from the true one.
    pub(super) stranger: fn(&I, u64) -> I,
    /// How many errors and wrong senders the fault has caused.
    pub(super) harm: u64,
    pub(super) is_closed: bool,
    /// How many messages were flushed.
    pub(super) sent: usize,
    /// How often the stream was polled.
    pub(super) polls: usize,
    inbox: VecDeque<(I, M)>,
    last: Option<(I, M)>,
    /// Like a `Framed`, the sink sends nothing before a flush.
    unflushed: Vec<(I, M)>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl<I, M> Line<I, M> {
    /// The effect of the fault on this call. No two errors have the same text, and each tries to forge a line in the log.
    fn call(&mut self, call: Call) -> Poll<Result<(), String>> {
        let fails = match self.fault {
            Some(Fault::Hangs(hanging)) if hanging == call => return Poll::Pending,
            Some(Fault::Fails(failing)) => failing == call,
            Some(Fault::FailsRandomly(share)) => self.rng.random_bool(share),
            Some(Fault::AddsErrors) => {
                call == Call::Receive && !self.inbox.is_empty() && self.polls.is_multiple_of(2)
            }
            _ => false,
        };
        if !fails {
            return Poll::Ready(Ok(()));
        }
        self.harm += 1;
        Poll::Ready(Err(format!("fault {} in {call:?}\nforged", self.harm)))
    }
}

/// A node's transport. A clone is the test's handle to it.
pub(super) struct Port<I, M> {
    me: I,
    lines: Arc<Mutex<BTreeMap<I, Line<I, M>>>>,
}

impl<I: Clone, M> Clone for Port<I, M> {
    fn clone(&self) -> Self {
        let (me, lines) = (self.me.clone(), Arc::clone(&self.lines));
        Self { me, lines }
    }
}

impl<I: Ord + Clone, M> Port<I, M> {
    pub(super) fn connect<const N: usize>(ids: [I; N]) -> [Self; N] {
        let line = || Line {
            is_full: false,
            failures: (0, 0),
            has_ended: false,
            flood: 0,
            fault: None,
            rng: SmallRng::seed_from_u64(0),
            stranger: |id: &I, _| id.clone(),
            harm: 0,
            is_closed: false,
            sent: 0,
            polls: 0,
            inbox: VecDeque::new(),
            last: None,
            unflushed: Vec::new(),
            reader: None,
            writer: None,
        };
        let lines = Arc::new(Mutex::new(ids.clone().map(|id| (id, line())).into()));
        ids.map(|me| Self {
            me,
            lines: Arc::clone(&lines),
        })
    }

    pub(super) fn line<T>(&self, look: impl FnOnce(&mut Line<I, M>) -> T) -> T {
        look(self.lines.lock().unwrap().get_mut(&self.me).unwrap())
    }

    /// Changes the line, and wakes the tasks that wait for it.
    pub(super) fn set(&self, change: impl FnOnce(&mut Line<I, M>)) {
        self.line(|line| {
            let was_full = line.is_full;
            change(line);
            // Room wakes only the writer. Otherwise a driver that forgets to register for it would pass.
            let waker = if was_full {
                &mut line.writer
            } else {
                &mut line.reader
            };
            waker.take().into_iter().for_each(Waker::wake);
        });
    }
}

impl<I: Ord + Clone, M: Clone> Stream for Port<I, M> {
    type Item = Result<(I, M), String>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.line(|line| {
            line.polls += 1;
            if line.has_ended || line.is_closed {
                return Poll::Ready(None);
            }
            if line.failures.0 > 0 {
                line.failures.0 -= 1;
                return Poll::Ready(Some(Err("no way in".to_owned())));
            }
            if let Poll::Ready(Err(error)) = line.call(Call::Receive) {
                // Like a socket whose buffer is full.
                line.inbox.truncate(64);
                return Poll::Ready(Some(Err(error)));
            }
            if let Some((mut from, message)) = line.inbox.pop_front() {
                if line.fault == Some(Fault::NamesWrongSenders) {
                    line.harm += 1;
                    from = (line.stranger)(&from, line.harm);
                }
                line.last = Some((from, message));
            } else if line.flood > 0 {
                line.flood -= 1;
            } else {
                line.reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(line.last.clone().map(Ok))
        })
    }
}

impl<I: Ord + Clone, M> Sink<(I, M)> for Port<I, M> {
    type Error = String;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        self.line(|line| {
            if line.is_full {
                line.writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
            if line.failures.1 > 0 {
                line.failures.1 -= 1;
                return Poll::Ready(Err("no way out".to_owned()));
            }
            line.call(Call::Ready)
        })
    }

    fn start_send(self: Pin<&mut Self>, item: (I, M)) -> Result<(), String> {
        self.line(|line| {
            assert!(!line.is_full && !line.is_closed, "the sink was not ready");
            if let Poll::Ready(Err(error)) = line.call(Call::Send) {
                return Err(error);
            }
            if line.fault != Some(Fault::LosesEverything) {
                line.unflushed.push(item);
            }
            Ok(())
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        let flushed = ready!(self.line(|line| line.call(Call::Flush)));
        if flushed.is_err() {
            self.line(|line| line.unflushed.clear());
            return Poll::Ready(flushed);
        }
        let messages = self.line(|line| {
            line.sent += line.unflushed.len();
            std::mem::take(&mut line.unflushed)
        });
        let mut lines = self.lines.lock().unwrap();
        for (to, message) in messages {
            if let Some(line) = lines.get_mut(&to).filter(|_| to != self.me) {
                line.inbox.push_back((self.me.clone(), message));
                line.reader.take().into_iter().for_each(Waker::wake);
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Does not flush, so that a driver cannot rely on it.
    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        self.line(|line| {
            line.is_closed = true;
            line.call(Call::Close)
        })
    }
}

//! A transport in memory that can be full, fail, end, or flood its node.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use futures::{Sink, Stream};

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
    pub(super) fn connect(ids: [I; 3]) -> [Self; 3] {
        let line = || Line {
            is_full: false,
            failures: (0, 0),
            has_ended: false,
            flood: 0,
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
            if let Some(message) = line.inbox.pop_front() {
                line.last = Some(message);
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
            Poll::Ready(Ok(()))
        })
    }

    fn start_send(self: Pin<&mut Self>, item: (I, M)) -> Result<(), String> {
        self.line(|line| {
            assert!(!line.is_full && !line.is_closed, "the sink was not ready");
            line.unflushed.push(item);
        });
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), String>> {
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
        self.line(|line| line.is_closed = true);
        Poll::Ready(Ok(()))
    }
}

//! Finds the server that answers among several, without waiting for a silent one.

use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::runtime::blocking;

/// The head start of each candidate over the next one, as RFC 8305 recommends.
const STAGGER: Duration = Duration::from_millis(250);

/// The pause before a failed candidate is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// Tries the candidates in order, and returns the first success, or the last error of each candidate once all have failed.
///
/// A candidate starts when the previous one has failed or has had its head start. While any candidate still hangs, the failed ones are
/// retried: during a failover, the old primary is silent, and the standby refuses until it is promoted.
pub(super) async fn race<C: Copy, T, E, F>(
    targets: &[C],
    attempt: impl Fn(C) -> F,
) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let start = Instant::now();
    let starts = std::iter::successors(Some(start), |at| Some(*at + STAGGER));
    let mut candidates = Vec::from_iter(starts.take(targets.len()).map(|at| Candidate {
        state: State::<F>::Waiting(at),
        error: None,
    }));
    let mut timer = pin!(sleep(Duration::ZERO));
    poll_fn(|cx| {
        loop {
            let now = Instant::now();
            let mut earlier_have_failed = true;
            for (target, candidate) in targets.iter().zip(&mut candidates) {
                let is_next = earlier_have_failed && candidate.error.is_none();
                if candidate.due_at().is_some_and(|at| is_next || at <= now) {
                    candidate.state = State::Running(Box::pin(attempt(*target)));
                }
                if let State::Running(running) = &mut candidate.state {
                    match running.as_mut().poll(cx) {
                        Poll::Ready(Ok(found)) => return Poll::Ready(Ok(found)),
                        Poll::Ready(Err(error)) => {
                            candidate.error = Some(error);
                            candidate.state = State::Waiting(now + RETRY);
                        }
                        Poll::Pending => {}
                    }
                }
                earlier_have_failed &= candidate.error.is_some();
            }
            if earlier_have_failed {
                let errors = candidates.drain(..).filter_map(|it| it.error);
                return Poll::Ready(Err(errors.collect()));
            }
            let Some(at) = candidates.iter().filter_map(Candidate::due_at).min() else {
                return Poll::Pending;
            };
            timer.as_mut().reset(at);
            std::task::ready!(timer.as_mut().poll(cx));
        }
    })
    .await
}

struct Candidate<F, E> {
    state: State<F>,
    error: Option<E>,
}

enum State<F> {
    Waiting(Instant),
    Running(Pin<Box<F>>),
}

impl<F, E> Candidate<F, E> {
    fn due_at(&self) -> Option<Instant> {
        match self.state {
            State::Waiting(at) => Some(at),
            State::Running(_) => None,
        }
    }
}

/// The addresses of a host, each one once. The system's resolver blocks, so it runs on a thread of its own.
#[expect(clippy::disallowed_methods, reason = "runs on a thread of its own")]
pub(super) async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let host = host.to_owned();
    let found = blocking::run("streamraft-dns", move || (host, port).to_socket_addrs())?;
    let mut addresses = Vec::new();
    for address in found.await.map_err(io::Error::other)?? {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// Moves the first item that `is_preferred` accepts to the front. The other items keep their order.
pub(super) fn prefer<T>(items: &mut [T], is_preferred: impl Fn(&T) -> bool) {
    let index = items.iter().position(is_preferred);
    if let Some(up_to_it) = index.and_then(|index| items.get_mut(..=index)) {
        up_to_it.rotate_right(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Races candidates that each take `.0` ms and succeed if they start at `.1` ms or later. Returns the winner and the time in ms.
    async fn run(candidates: &[(u64, u64)]) -> (Result<usize, Vec<usize>>, u128) {
        let began = Instant::now();
        let attempt = |index: usize| async move {
            let (takes, is_up_at) = candidates[index];
            let is_up = began.elapsed() >= Duration::from_millis(is_up_at);
            sleep(Duration::from_millis(takes)).await;
            if is_up { Ok(index) } else { Err(index) }
        };
        let done = race(&Vec::from_iter(0..candidates.len()), attempt).await;
        (done, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_candidate_delays_the_next_one_only_by_its_head_start() {
        let (silent, refusing, good) = ((6_000, u64::MAX), (10, u64::MAX), (10, 0));
        assert_eq!(run(&[good, good]).await, (Ok(0), 10));
        assert_eq!(run(&[refusing, good]).await, (Ok(1), 20));
        assert_eq!(run(&[silent, silent, good]).await, (Ok(2), 510));
        assert_eq!(run(&[(3_000, 0), refusing]).await, (Ok(0), 3_000));
        assert_eq!(run(&[silent, (10, 1_000)]).await, (Ok(1), 1_280));
        assert_eq!(run(&[silent, refusing]).await, (Err(vec![0, 1]), 6_000));
        assert_eq!(run(&[]).await, (Err(Vec::new()), 0));
    }
}

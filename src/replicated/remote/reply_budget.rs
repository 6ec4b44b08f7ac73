//! Limits the memory of the replies that wait to be sent.
//!
//! The size of a reply is known only after its query has run. So a reply that exceeds the budget is sent too, but keeps its query's turn
//! meanwhile. Once such replies have all turns, no further query starts.

use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::query_threads::{QueryThreads, Turn};
use super::{CHUNK, MAX_RESPONSE, OVERHEAD, SEND_TIMEOUT, send_frame};

/// The largest reply fits.
const BUDGET: usize = MAX_RESPONSE + OVERHEAD;

/// Replies up to this size do not count, because the limit of concurrent requests bounds their memory.
pub(super) const MAX_SMALL_REPLY: usize = 64 << 10;

/// How long a client may pause while another query waits for its turn. Otherwise one frozen process with eight requests would block all
/// queries for the whole [`SEND_TIMEOUT`].
const MAX_BLOCKING_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct ReplyBudget {
    free_bytes: Semaphore,
}

impl ReplyBudget {
    pub(super) fn new() -> Self {
        let free_bytes = Semaphore::new(BUDGET);
        Self { free_bytes }
    }

    /// Sends the frame of a large reply, and releases `turn` as soon as the budget has room for that frame.
    pub(super) async fn send(
        &self,
        socket: &mut (impl AsyncWrite + Unpin),
        frame: &[u8],
        turn: Turn,
        queries: &QueryThreads,
    ) -> io::Result<()> {
        let len = u32::try_from(frame.len()).map_err(io::Error::other)?;
        let reserve = |turn| self.free_bytes.try_acquire_many(len).map_err(|_| turn);
        // The reserved bytes, or else the turn.
        let mut room = Err(turn);
        for chunk in frame.chunks(CHUNK) {
            room = room.or_else(reserve);
            let (mut sending, mut pause) = (pin!(send_frame(socket, chunk)), Duration::ZERO);
            loop {
                if let Ok(sent) = timeout(MAX_BLOCKING_PAUSE, &mut sending).await {
                    break sent?;
                }
                room = room.or_else(reserve);
                pause += MAX_BLOCKING_PAUSE;
                if pause >= SEND_TIMEOUT || room.is_err() && queries.has_waiting_query() {
                    return Err(io::Error::other("the client has stopped reading its reply"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::io::{AsyncReadExt, duplex};
    use tokio::time::{Instant, sleep};

    use super::*;

    const STALLED: Duration = Duration::from_secs(60);

    /// Serves clients that pause before each chunk, with a budget for two replies. Returns when each query started and when its reply
    /// ended, in milliseconds, and whether the reply was sent.
    async fn serve(pauses: &[Duration]) -> Vec<(u128, u128, bool)> {
        let (frame, began) = (vec![0; 4 * CHUNK], Instant::now());
        let free_bytes = Semaphore::new(2 * frame.len());
        let (budget, queries) = (ReplyBudget { free_bytes }, QueryThreads::new());
        let serve_one = async |&pause: &Duration| {
            let turn = queries.turn().await;
            let started = began.elapsed().as_millis();
            let (mut socket, mut client) = duplex(CHUNK);
            tokio::spawn(async move {
                sleep(pause).await;
                while client.read_exact(&mut vec![0; CHUNK]).await.is_ok() {
                    sleep(pause).await;
                }
            });
            let sent = budget.send(&mut socket, &frame, turn, &queries).await;
            (started, began.elapsed().as_millis(), sent.is_ok())
        };
        join_all(pauses.iter().map(serve_one)).await
    }

    #[tokio::test(start_paused = true)]
    async fn further_queries_wait_for_slow_readers() {
        let served = serve(&[Duration::from_millis(400); 11]).await;
        assert_eq!(served[..10], [(0, 1_200, true); 10]);
        assert_eq!(served[10], (1_200, 2_400, true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_may_pause_for_long_while_no_query_waits() {
        let served = serve(&[Duration::from_secs(9); 10]).await;
        assert_eq!(served, [(0, 27_000, true); 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_stays_connected_if_the_budget_gets_room_during_its_pause() {
        let mut pauses = [Duration::from_secs(1); 11];
        pauses[..2].fill(Duration::from_millis(100));
        let served = serve(&pauses).await;
        assert_eq!(served[2..4], [(0, 3_000, true); 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_clients_lose_their_turns_to_waiting_queries() {
        let served = serve(&[&[STALLED; 18][..], &[Duration::ZERO]].concat()).await;
        assert_eq!(served[..2], [(0, 10_000, false); 2]);
        assert_eq!(served[18], (1_000, 1_000, true));
    }
}

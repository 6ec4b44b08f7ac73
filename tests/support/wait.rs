//! Polling for a condition, with a deadline.

use std::panic::Location;
use std::time::{Duration, Instant};

use crate::PATIENCE;

/// The result of one check: a `bool`, an `Option`, or a `Result` whose error describes the present state.
pub trait Outcome {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "the condition does not hold".to_owned())
    }
}

impl<T> Outcome for Result<T, String> {
    type Value = T;

    fn into_result(self) -> Self {
        self
    }
}

/// The pause between checks grows with the wait, so that a short wait ends promptly and a long one costs little CPU.
fn pause(waited: Duration) -> Duration {
    (waited / 10).clamp(Duration::from_millis(1), Duration::from_millis(50))
}

/// Repeats `check` until it succeeds, and returns its value. Panics after [`PATIENCE`].
#[track_caller]
pub fn until<O: Outcome>(mut check: impl FnMut() -> O) -> O::Value {
    let began = Instant::now();
    loop {
        match check().into_result() {
            Ok(value) => return value,
            Err(state) => assert!(began.elapsed() < PATIENCE, "after {PATIENCE:?}: {state}"),
        }
        std::thread::sleep(pause(began.elapsed()));
    }
}

/// Like [`until`], on tokio's clock, which may be virtual. Panics after `limit`, even if a check hangs.
#[track_caller]
pub fn until_async<O: Outcome>(
    limit: Duration,
    mut check: impl AsyncFnMut() -> O,
) -> impl Future<Output = O::Value> {
    let caller = Location::caller();
    async move {
        let (began, mut state) = (tokio::time::Instant::now(), "no answer".to_owned());
        let checks = async {
            loop {
                match check().await.into_result() {
                    Ok(value) => return value,
                    Err(newer) => state = newer,
                }
                tokio::time::sleep(pause(began.elapsed())).await;
            }
        };
        let value = tokio::time::timeout(limit, checks).await;
        value.unwrap_or_else(|_| panic!("{caller}: after {limit:?}: {state}"))
    }
}

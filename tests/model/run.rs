//! Explores everything within the bounds of a run, and reports the counts.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model, Property};
use support::seeds::Repeat;

const THREADS: usize = 2;

/// A search fails after this many steps, instead of running for days. One more tick or restart can multiply the steps by ten.
const MAX_STEPS: usize = 2_000_000_000;

/// The bounds of a run in one of the worlds.
pub(crate) trait Search: Sized {
    type Model: Model<State = Self::State, Action: Clone + Debug + PartialEq>
        + Send
        + Sync
        + 'static;
    type State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static;
    type Fault: Debug;

    /// The name of the run, and its model.
    fn model(self) -> (&'static str, Self::Model);

    /// Returns the rule that a state breaks. The search calls this for every state within the bounds.
    fn judge(model: &Self::Model, state: &Self::State) -> Option<Self::Fault>;

    /// Checks that a search without faults has proved something. Returns further counts.
    fn audit(_: &Self::Model) -> String {
        String::new()
    }

    /// The only property of each model.
    fn properties() -> Vec<Property<Self::Model>> {
        vec![Property::always("no rule is broken", |model, state| {
            Self::judge(model, state).is_none()
        })]
    }
}

/// Whether to use the large bounds: `STREAMRAFT_MODEL=large` or `start`.
pub(crate) fn is_large() -> bool {
    is_size("large") || is_size("start")
}

fn is_size(size: &str) -> bool {
    std::env::var("STREAMRAFT_MODEL").is_ok_and(|value| value == size)
}

/// Takes only the first steps, for `STREAMRAFT_MODEL=start`. This shows within a moment that the core can still reach the
/// state in which a large search begins.
fn start<S: Search>(bounds: S) {
    let (name, model) = bounds.model();
    let checker = model.checker().target_max_depth(3).spawn_bfs().join();
    assert!(
        checker.unique_state_count() > 1,
        "{name} cannot take a step"
    );
}

/// Searches and prints the counts. Fails if a rule is broken, and shows the steps that led there. Also fails if a promised
/// event was never seen.
pub(crate) fn check(bounds: impl Search) {
    let _repeat = Repeat::new(None);
    if is_size("start") {
        return start(bounds);
    }
    if let Some((fault, steps)) = search(bounds, MAX_STEPS) {
        panic!("a rule is broken: {fault:?}\n{steps}");
    }
}

/// Fails unless the search finds the expected fault. This tests the model itself.
pub(crate) fn detect<S: Search>(bounds: S, is_expected: fn(&S::Fault) -> bool) {
    let _repeat = Repeat::new(None);
    if is_size("start") {
        return start(bounds);
    }
    let (fault, steps) = search(bounds, MAX_STEPS).expect("a rule is broken");
    assert!(is_expected(&fault), "unexpected: {fault:?}\n{steps}");
}

/// Stops at the first broken rule, and returns it with the steps that led there.
fn search<S: Search>(bounds: S, max_steps: usize) -> Option<(S::Fault, String)> {
    // Two searches at a time would need the memory of both.
    static RUNNING: Mutex<()> = Mutex::new(());
    let _one_at_a_time = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    let start = Instant::now();
    let (name, model) = bounds.model();
    let checker = model.checker().threads(THREADS);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.target_state_count(max_steps).spawn_dfs().join();
    if let Some(path) = checker.discoveries().into_values().next() {
        let last = path.last_state();
        let fault = S::judge(checker.model(), last).expect("the same steps break the rule again");
        return Some((fault, format!("{path}Last state: {last:?}")));
    }
    assert!(
        checker.is_done() && checker.state_count() < max_steps,
        "{name} is incomplete after {} steps: divide it into searches with smaller bounds",
        checker.state_count()
    );
    let counts = S::audit(checker.model());
    println!(
        "evidence | model check | config={name} unique_states={} states={} depth={} seconds={:.1} {counts}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth(),
        start.elapsed().as_secs_f64(),
    );
    None
}

#[test]
#[should_panic(expected = "too-large is incomplete")]
fn a_search_that_reaches_the_step_limit_fails() {
    use crate::bounds::Bounds;

    let bounds = Bounds {
        ticks: 2,
        restarts: 1,
        ..Bounds::three("too-large")
    };
    search(bounds, 100);
}

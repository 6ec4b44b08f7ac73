//! The clients of the service, and the handlers that route and forward their requests as the manual shows.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use rand::RngExt;
use rand::seq::IndexedRandom;
use streamraft::{
    Leadership, Route, RouteError, RouteGuard, Shares, StateGuard, StateRoute, Stateful,
    StatefulShares,
};
use tokio::time::{Instant, sleep, timeout};

use crate::application::{App, Counters};
use crate::executor::Pid;
use crate::ledger::{Subject, Unit};
use crate::losses::notice;
use crate::network::{process_at, travel};
use crate::pauses::FailedRequest;
use crate::plan::{KEYS, millis};
use crate::rules::Safety;
use crate::timeline::Span;
use crate::world::World;

const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);

const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);

/// A longer wait for a route needs a reason.
const SLOW_ROUTE: Duration = Duration::from_millis(500);

const RETRY: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(crate) struct Router {
    pub(crate) leadership: Leadership,
    pub(crate) shares: Option<Shares>,
    pub(crate) leader_state: Option<Stateful<Counters>>,
    pub(crate) share_state: Option<StatefulShares<Counters>>,
}

enum Guard {
    Plain(RouteGuard),
    State(StateGuard<Counters>),
}

impl Guard {
    fn plain(&self) -> &RouteGuard {
        match self {
            Self::Plain(guard) => guard,
            Self::State(guard) => guard,
        }
    }
}

/// A guard, or the address of the owner.
type Routed = Result<Guard, Arc<str>>;

impl Router {
    async fn route(&self, key: Option<u8>, limit: Duration) -> Result<Routed, RouteError> {
        let plain = |route| match route {
            Route::Here(guard) => Ok(Guard::Plain(guard)),
            Route::There(address) => Err(address),
        };
        let stateful = |route| match route {
            StateRoute::Here(guard) => Ok(Guard::State(guard)),
            StateRoute::There(address) => Err(address),
        };
        match (key, &self.leader_state, &self.share_state) {
            (None, Some(state), _) => state.route(limit).await.map(stateful),
            (None, None, _) => self.leadership.route(limit).await.map(plain),
            (Some(key), _, Some(state)) => state.route([key], limit).await.map(stateful),
            (Some(key), _, None) => self.shares().route([key], limit).await.map(plain),
        }
    }

    async fn owner_changed(&self, key: Option<u8>, address: &str) {
        match key {
            None => self.leadership.owner_changed(address).await,
            Some(key) => self.shares().owner_changed([key], address).await,
        }
    }

    fn shares(&self) -> &Shares {
        self.shares.as_ref().unwrap()
    }
}

#[derive(Clone, Copy)]
struct Request {
    /// `None`: the request is for the leader.
    key: Option<u8>,
    /// The handler also looks up the owner of this key.
    second: Option<u8>,
    /// No two requests begin at the same time, so this identifies the request.
    began: Duration,
}

enum Answer {
    Served,
    /// Nothing has happened, so the request may be repeated. This process has refused it.
    Refused(Pid),
    /// The handler's own work has failed.
    Rejected,
    /// No owner was ready in time.
    Unrouted(String),
    /// The request broke off on this process.
    Broken(Pid, &'static str),
}

/// Sends requests to random replicas, as a load balancer would.
pub(crate) async fn clients(world: Rc<World>) {
    let features = &world.plan.features;
    let mut keys = Vec::new();
    if features.leader_requests.is_some() {
        keys.extend([None; 4]);
    }
    if features.key_requests.is_some() {
        keys.extend((0..KEYS).map(Some));
    }
    for key in keys.into_iter().cycle() {
        sleep(world.random(|rng| millis(rng, 1, 200))).await;
        let Some(process) = world.random(|rng| world.running().choose(rng).cloned()) else {
            continue;
        };
        let second = world.random(|rng| rng.random_range(0..KEYS));
        let second = (features.nests && key.is_some()).then_some(second);
        let began = world.ledger.now();
        let (own, request) = (Rc::clone(&world), Request { key, second, began });
        world.executor.spawn(None, async move {
            let pid = process.pid;
            let shares = process
                .router
                .borrow()
                .as_ref()
                .and_then(|it| it.shares.clone());
            let is_slow = |key| {
                shares
                    .as_ref()
                    .is_some_and(|it| it.share_of([key]) == it.share_of([0]))
            };
            let meets_key_0 = key.into_iter().chain(second).any(is_slow);
            let answer = call(&own, pid, request, false).await;
            let has_timed_out = !matches!(answer, Answer::Broken(..));
            let (owner, error) = match answer {
                Answer::Served | Answer::Rejected => return,
                Answer::Refused(owner) => (Some(owner), "refused".to_owned()),
                Answer::Unrouted(error) => (None, error),
                Answer::Broken(owner, error) => (Some(owner), error.to_owned()),
            };
            let request = FailedRequest {
                keys: [key].into_iter().chain(second.map(Some)).collect(),
                span: Span(began, own.ledger.now()),
                processes: [pid].into_iter().chain(owner).collect(),
                has_timed_out,
                error,
            };
            own.ledger.on_failed_request(request, meets_key_0);
        });
    }
}

/// Runs the handler in a task of the process.
async fn call(world: &Rc<World>, pid: Pid, request: Request, is_forwarded: bool) -> Answer {
    let process = world.process(pid);
    let router = process.router.borrow().clone();
    let Some(router) = router.filter(|_| world.executor.is_alive(pid)) else {
        return Answer::Refused(pid);
    };
    let (answer, answered) = oneshot::channel();
    let app = App {
        world: Rc::clone(world),
        process,
    };
    world.executor.spawn(Some(pid), async move {
        let _open = Rc::clone(&app.process.requests);
        let _ = answer.send(Box::pin(handle(&app, &router, request, is_forwarded)).await);
    });
    let reset = |_| Answer::Broken(pid, "connection reset");
    answered.await.unwrap_or_else(reset)
}

async fn handle(app: &App, router: &Router, request: Request, is_forwarded: bool) -> Answer {
    let deadline = Instant::now()
        + if is_forwarded {
            Duration::ZERO
        } else {
            ROUTE_TIMEOUT
        };
    loop {
        let (ledger, began) = (&app.world.ledger, app.world.ledger.now());
        let routed = router.route(request.key, deadline - Instant::now()).await;
        let wait = Span(began, ledger.now());
        if routed.is_ok() && wait.length() > SLOW_ROUTE {
            ledger.on_slow_route(app.process.pid, request.key, wait);
        }
        let answer = match routed {
            Ok(Ok(guard)) => serve(app, router, request, &guard).await,
            _ if is_forwarded => Answer::Refused(app.process.pid),
            Ok(Err(owner)) => forward(app, router, request, &owner).await,
            Err(error) => Answer::Unrouted(error.to_string()),
        };
        if !matches!(answer, Answer::Refused(_)) || Instant::now() >= deadline {
            return answer;
        }
        sleep(RETRY).await;
    }
}

async fn forward(app: &App, router: &Router, request: Request, owner: &str) -> Answer {
    let (world, from, to) = (&app.world, app.process.pid, process_at(owner));
    let features = &world.plan.features;
    let exchange = pin!(async {
        travel(world, from, to).await;
        let answer = call(world, to, request, true).await;
        travel(world, to, from).await;
        answer
    });
    let replaced = pin!(async {
        router.owner_changed(request.key, owner).await;
        sleep(Duration::from_secs(1)).await;
    });
    match timeout(FORWARD_TIMEOUT, select(exchange, replaced)).await {
        Ok(Either::Left((answer, _))) => answer,
        Ok(Either::Right(_)) => Answer::Broken(to, "the owner was replaced"),
        Err(_) if features.has_hanging_requests() => Answer::Rejected,
        Err(_) => Answer::Broken(to, "the owner does not answer"),
    }
}

async fn serve(app: &App, router: &Router, request: Request, guard: &Guard) -> Answer {
    let (features, plain) = (&app.world.plan.features, guard.plain());
    let (unit, work) = match request.key {
        Some(key) => {
            let share = router.shares().share_of([key]);
            (
                Unit::of_share(Subject::Request, share, [key]),
                features.key_requests,
            )
        }
        None => (Unit::of_leader(Subject::Request), features.leader_requests),
    };
    let (pid, share, ledger) = (app.process.pid, unit.share, &app.world.ledger);
    let (lease, admitted_at) = (app.process.view(share).lease(), ledger.now());
    let left = lease.map(|end| Instant::from_std(end) - Instant::now());
    if matches!(guard, Guard::State(_)) && !features.is_cache && left < Some(notice(share) / 2) {
        let text = format!("p{pid} admits {unit:?} with {left:?} left");
        ledger.fail(Safety::LateRequest, text);
    }
    let work = pin!(app.work(unit, plain.token(), work.unwrap()));
    match select(pin!(plain.lost()), work).await {
        Either::Left(_) => return Answer::Broken(pid, "the lease has ended"),
        Either::Right((Err(_), _)) => return Answer::Rejected,
        Either::Right((Ok(()), _)) => {}
    }
    if let Some(second) = request.second {
        let nested = plain.nested(router.route(Some(second), ROUTE_TIMEOUT));
        if nested.await.is_err() || plain.is_lost() {
            ledger.on_restart(request.began);
            return Answer::Refused(pid);
        }
    }
    if let Guard::State(guard) = guard {
        if features.is_cache {
            return match app.write_through(guard, share, request.key).await {
                true => Answer::Served,
                false if guard.is_lost() => Answer::Broken(pid, "the lease has ended"),
                false => Answer::Rejected,
            };
        }
        let mut counters = guard.state().counts.borrow_mut();
        let count = counters.get_mut(&request.key).expect("the key is loaded");
        *count += 1;
        ledger.on_write(
            (pid, share, plain.token()),
            request.key,
            *count,
            admitted_at,
        );
    }
    Answer::Served
}

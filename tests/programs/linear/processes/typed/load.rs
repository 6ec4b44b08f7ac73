//! Callers that write and read in turn: over HTTP on each node, and through a `RemoteClient` of the old release.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;

use axum::http::StatusCode;
use streamraft::replicated::RemoteClient;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::releases::{Old, Release};
use crate::linear::history::Value;
use crate::linear::ms;
use crate::linear::order::Order;
use crate::linear::processes::asking::{Asker, Heard};
use crate::linear::processes::{HEALING, until, value};

pub(super) enum Target {
    Http(SocketAddr),
    Remote(RemoteClient<Old>),
}

impl Target {
    /// Returns the position of the deposit. The error says whether the deposit may have been applied.
    async fn write(&self, asker: &Asker, deposit: Value) -> Result<u64, bool> {
        match self {
            Self::Http(node) => number(asker.post(*node, &format!("/deposit/{deposit}")).await),
            // This client retries until any node answers, so no fault of the test may fail it.
            Self::Remote(client) => Ok(client.write(Old::deposit(deposit)).await.unwrap()),
        }
    }

    async fn read(&self, asker: &Asker) -> Option<u64> {
        match self {
            Self::Http(node) => number(asker.get(*node, "/count").await).ok(),
            Self::Remote(client) => Some(client.read(()).await.unwrap()),
        }
    }
}

fn number(heard: Heard) -> Result<u64, bool> {
    match heard {
        Heard::Answer(StatusCode::OK, _, body) => Ok(value(&body).unwrap()),
        Heard::Refused => Err(false),
        Heard::Unknown => Err(true),
        _ => panic!("{heard:?}"),
    }
}

#[derive(Default)]
struct Shared {
    order: RefCell<Order>,
    last_value: Cell<Value>,
    /// The number of acknowledged writes of each caller.
    acknowledged: RefCell<Vec<u64>>,
    is_over: Cell<bool>,
}

pub(super) struct Load {
    shared: Rc<Shared>,
    callers: JoinSet<()>,
}

impl Load {
    /// Starts one caller for each target. Call it within a `LocalSet`.
    pub(super) fn start(targets: impl IntoIterator<Item = Target>) -> Self {
        let (shared, mut callers) = (Rc::<Shared>::default(), JoinSet::new());
        for (caller, target) in targets.into_iter().enumerate() {
            shared.acknowledged.borrow_mut().push(0);
            callers.spawn_local(call(Rc::clone(&shared), caller, target));
        }
        Self { shared, callers }
    }

    /// Waits until each caller has `count` more acknowledged writes. The HTTP callers of `except` nodes are left out.
    pub(super) async fn progress(&mut self, count: u64, except: &[u64]) {
        let before = self.shared.acknowledged.borrow().clone();
        let has_progressed = async || {
            if let Some(Err(failure)) = self.callers.try_join_next() {
                std::panic::resume_unwind(failure.into_panic());
            }
            let now = self.shared.acknowledged.borrow();
            let mut callers = (1..).zip(now.iter().zip(&before));
            callers
                .all(|(id, (now, before))| except.contains(&id) || *now >= before + count)
                .then_some(())
        };
        until("acknowledged writes", has_progressed).await;
    }

    /// Ends the callers, and returns what they were told.
    pub(super) async fn finish(self) -> Order {
        self.shared.is_over.set(true);
        self.callers.join_all().await;
        self.shared.order.take()
    }
}

async fn call(shared: Rc<Shared>, caller: usize, target: Target) {
    let (asker, order) = (Asker::with_timeout(HEALING), &shared.order);
    while !shared.is_over.get() {
        shared.last_value.update(|value| value + 1);
        let (value, began) = (shared.last_value.get(), order.borrow().begin());
        match target.write(&asker, value).await {
            Ok(position) => {
                order.borrow_mut().on_write(began, value, position);
                shared.acknowledged.borrow_mut()[caller] += 1;
            }
            Err(true) => {}
            Err(false) => order.borrow_mut().on_refused(value),
        }
        let began = order.borrow().begin();
        if let Some(count) = target.read(&asker).await {
            order.borrow_mut().on_read(began, count);
        }
        // Leaves some CPU time to the other tests. The pauses differ, so that the callers do not idle at the same time.
        sleep(ms(value % 8 * 5)).await;
    }
}

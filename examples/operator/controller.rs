//! An ordinary controller that is unaware of the election. An order is a `ConfigMap`, which is reconciled until `done`
//! reaches `wanted`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::PostParams;
use kube::runtime::controller::Action;
use kube::runtime::{Controller, watcher};
use kube::{Api, Client, ResourceExt};
use tokio::time::sleep;

/// Reconciles the orders with these labels. After `stop`, returns when the running reconciliations have finished.
///
/// Dropping the future aborts them.
pub async fn run(
    client: &Client,
    labels: &str,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let orders = Api::<ConfigMap>::default_namespaced(client.clone());
    let retry = Action::requeue(Duration::from_secs(1));
    Controller::new(orders.clone(), watcher::Config::default().labels(labels))
        .graceful_shutdown_on(stop)
        .run(reconcile, |_, _, _| retry.clone(), Arc::new(orders))
        .for_each(async |result| {
            if let Err(error) = result {
                eprintln!("{error:?}");
            }
        })
        .await;
}

/// Does one round of an order. Its write triggers the next round.
async fn reconcile(order: Arc<ConfigMap>, orders: Arc<Api<ConfigMap>>) -> kube::Result<Action> {
    let (name, mut order) = (order.name_any(), Arc::unwrap_or_clone(order));
    let data = order.data.get_or_insert_default();
    let number = |key| data.get(key).and_then(|it| it.parse().ok());
    let done: u64 = number("done").unwrap_or(0);
    if done < number("wanted").unwrap_or(0) {
        let round = done + 1;
        println!("order {name} round {round} begins");
        sleep(Duration::from_secs(2)).await;
        data.insert("done".to_owned(), round.to_string());
        // `replace` sends the `resourceVersion` that was read. If a newer leader has written since, the API server refuses this write.
        let written = orders.replace(&name, &PostParams::default(), &order).await;
        println!("order {name} round {round} ends");
        written?;
    }
    Ok(Action::await_change())
}

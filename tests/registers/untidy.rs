//! Settings as env files and people pass them on: the name of the service, and the address of a replica.

use std::net::TcpListener;
use std::time::Duration;

use streamraft::register::open;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Register, Replica, ReplicaConfig};
use support::PATIENCE;
use support::folder::Folder;
use support::program::own_test;
use support::reserved_port::ReservedPort;
use support::traces::listen;
use tokio::time::timeout;
use tracing::Level;

use crate::leaders::{Running, prepare, settled_leader};

fn start(address: &str, variables: &[(&str, &str)]) -> Running {
    let variables = Vec::from_iter(variables.iter().map(|(name, it)| (*name, (*it).to_owned())));
    let command = own_test("registers::leaders", "ticking_replica");
    Running::program(command, address, &variables)
}

pub(crate) async fn all_spellings_share_one_leader(address: &str) {
    prepare(address).await;
    let names = ["\"orders\"", "orders\r", "\u{feff} 'orders'", ""];
    let replicas = names.map(|name| start(address, &[("ORDERS_CLUSTER", name)]));
    settled_leader(&open(address, "orders").unwrap(), &replicas, 3).await;
}

/// Each value is as a released replica leaves it after a clean stop.
pub(crate) async fn a_name_that_is_in_use_is_kept(address: &str) {
    for (typed, service) in [("\"orders\"", "\"orders\""), ("orders\r", "orders")] {
        let register = open(address, typed).unwrap();
        let record = serde_json::json!({
            "form": 1, "service": service, "leader": null, "free": true, "token": 7, "number": 1,
            "members": [], "promise": 500, "lifetime": 30_000,
        });
        let before = register.read().await.unwrap().map(|it| it.version);
        let swapped = register.swap(before, record.to_string().into()).await;
        swapped.unwrap().unwrap();
        let replicas = [(); 2].map(|()| start(address, &[("ORDERS_CLUSTER", typed)]));
        settled_leader(&register, &replicas, 1).await;
        let value = register.read().await.unwrap().unwrap().value;
        let record: serde_json::Value = serde_json::from_slice(&value).unwrap();
        assert_eq!(record["service"], service);
        // Where the address names the place, whitespace has never made a difference.
        if typed == service
            || open(address, "orders")
                .unwrap()
                .read()
                .await
                .unwrap()
                .is_none()
        {
            replicas[0].says("keeps using that name").await;
        }
    }
}

#[tokio::test]
async fn an_untidy_name_makes_no_second_file() {
    for file in ["", "register"] {
        let folders = [Folder::new(), Folder::new()];
        let [new, used] = folders
            .each_ref()
            .map(|it| it.join(file).display().to_string());
        all_spellings_share_one_leader(&new).await;
        a_name_that_is_in_use_is_kept(&used).await;
        assert!(!folders[1].join("orders").exists());
    }
}

#[tokio::test]
async fn a_mistaken_address_is_corrected_so_that_the_other_replicas_reach_it() {
    let (free, taken) = (
        ReservedPort::new().unwrap(),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let (free, taken) = (
        free.address().to_string(),
        taken.local_addr().unwrap().to_string(),
    );
    for (typed, is_warned) in [
        (&*free, false),
        (&taken, true),
        (&format!("http://{taken}/"), true),
        ("0.0.0.0", true),
        ("127.0.0.1:70000", true),
    ] {
        let folder = Folder::new();
        let address = folder.join("orders").display().to_string();
        prepare(&address).await;
        let register = open(&address, "orders").unwrap();
        let variables = [("ORDERS_ADDRESS", typed), ("ORDERS_ID", "a\u{1b}[2Kb")];
        let mut replicas = vec![start(&address, &variables)];
        settled_leader(&register, &replicas, 0).await;
        let value = register.read().await.unwrap().unwrap().value;
        let published = Record::<ReplicaId>::decode(&value).unwrap().leader.unwrap();
        assert_eq!(*published.address == *free, typed == free);
        assert!(published.address.starts_with("127.0.0.1:"), "{published:?}");
        replicas.push(start(&address, &[]));
        settled_leader(&register, &replicas, 1).await;
        let log = replicas[0].log();
        assert_eq!(log.contains("ORDERS_ADDRESS"), is_warned, "{log}");
        assert!(
            published.id.as_str().starts_with("a_[2Kb."),
            "{published:?}"
        );
    }
}

#[test]
fn a_doubtful_duration_gets_a_warning_and_still_starts() {
    let folder = Folder::new();
    for (value, warning) in [("2d", "1 day is used"), ("1M", "")] {
        let (log, _guard) = listen(Level::WARN);
        let config = ReplicaConfig::from_variables("ORDERS", |name| match name {
            "ORDERS_REGISTER" => Some(folder.display().to_string()),
            "ORDERS_DRAIN_TIMEOUT" => Some(value.to_owned()),
            _ => None,
        });
        drop(Replica::new(config.unwrap()).unwrap());
        assert_eq!(
            log.count(warning),
            usize::from(!warning.is_empty()),
            "{value}"
        );
    }
}

/// The election is replaced once the name is settled. What the program has asked for before must carry over.
#[tokio::test]
async fn shares_and_schedules_work_under_an_untidy_name() {
    let folder = Folder::new();
    let address = folder.display().to_string();
    prepare(&address).await;
    let mut replica = Replica::new(ReplicaConfig::with_register("\"orders\"", address)).unwrap();
    let (done, mut seen) = tokio::sync::watch::channel([false; 2]);
    let shares = replica.shares(1).unwrap().each(async |_, mut term| {
        done.send_modify(|[share, _]| *share = true);
        term.ending().await;
    });
    let calendar = |after| Some(after + Duration::from_secs(1));
    let schedule = replica.schedule("report", calendar).unwrap();
    let schedule = schedule.run(async |_, _| {
        done.send_modify(|[_, schedule]| *schedule = true);
        Ok(())
    });
    let jobs = async { tokio::join!(shares, schedule).0 };
    let both = async {
        let both = seen.wait_for(|it| *it == [true; 2]);
        timeout(PATIENCE, both).await.unwrap().unwrap();
    };
    replica.run(jobs, both).await.unwrap();
}

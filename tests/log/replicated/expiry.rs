use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use serde::{Deserialize, Serialize};
use streamraft::{Id, Leadership};
use streamraft::replicated::{ReplicatedHandle, StateMachine};

const GRACE: Duration = Duration::from_secs(10); // or the time to live, if that is shorter

#[derive(Default, Serialize, Deserialize)]
struct Logins(BTreeMap<String, SystemTime>);

#[derive(Serialize, Deserialize)]
enum Command { Add { user: String, until: SystemTime }, Expire { now: SystemTime } }

impl StateMachine for Logins {
    type Command = Command;
    type Answer = ();
    fn apply(&mut self, command: Command, _rules: u32) {
        match command {
            Command::Add { user, until } => drop(self.0.insert(user, until)),
            Command::Expire { now } => self.0.retain(|_, until| *until > now),
        }
    }
}

// let job = expire(replica.leadership(), replica.handle());
// replica.run(job, shutdown).await?;
async fn expire(leadership: Leadership<impl Id>, logins: ReplicatedHandle<Logins>) {
    leadership.try_each(async move |mut term| {
        if tokio::time::timeout(GRACE, term.ending()).await.is_ok() {
            return Ok(());
        }
        while term.tick(Duration::from_secs(1)).await {
            let now = SystemTime::now();
            if logins.read(|it| it.0.values().any(|until| *until <= now)).await? {
                logins.write(Command::Expire { now }).await?;
            }
        }
        Ok(())
    }).await;
}
// end of the snippet

/// The lines in the recipe's comment must compile.
async fn _run(replica: streamraft::replicated::Replicated<Logins>, shutdown: impl Future) -> Result<(), streamraft::ReplicaError> {
    let job = expire(replica.leadership(), replica.handle());
    replica.run(job, shutdown).await
}

#[test]
fn the_reference_shows_this_recipe() {
    let (recipe, _) = include_str!("expiry.rs").split_once("\n// end").unwrap();
    let snippets = support::pages::snippets("src/replicated.md", "rust");
    assert!(snippets.iter().any(|it| it.trim() == recipe));
}

#[tokio::test(start_paused = true)]
async fn clients_get_ten_seconds_to_renew_their_entries_after_an_outage() {
    let limits = streamraft::raft::LogLimits::default();
    let (mut group, [_, second, third], handles) = super::three::<Logins>(limits).await;
    let logins = &handles[0];
    let jobs = [group.leader().unwrap(), second, third].into_iter().zip(handles.clone());
    let jobs = jobs.map(|(id, logins)| expire(group.nodes[&id].leadership(), logins));
    let jobs = futures::future::join_all(jobs);
    let renew = |user: &str, until| logins.write(Command::Add { user: user.to_owned(), until });
    let users = || logins.read(|it| Vec::from_iter(it.0.keys().cloned()));
    // The paused clock does not move the wall clock. So these entries are either long overdue, or outlast any test.
    let (overdue, fresh) = (SystemTime::UNIX_EPOCH, SystemTime::now() + Duration::from_secs(86_400));
    let scenario = async {
        // This term has almost finished its own wait, which must not count for the next one.
        group.run(GRACE - Duration::from_secs(2)).await;
        group.until(futures::future::try_join(renew("gone", overdue), renew("live", overdue))).await.unwrap();
        let majority = [second, third].map(|id| (id, group.nodes.remove(&id).unwrap()));
        group.run(Duration::from_secs(5)).await;
        group.nodes.extend(majority);

        group.until(users()).await.unwrap();
        group.run(Duration::from_secs(9)).await;
        assert_eq!(group.until(users()).await.unwrap(), ["gone", "live"]);
        group.until(renew("live", fresh)).await.unwrap();
        group.run(Duration::from_secs(2)).await;
        assert_eq!(group.until(users()).await.unwrap(), ["live"]);
    };
    tokio::select! { () = scenario => {}, _ = jobs => panic!("the jobs have ended") }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn entries_expire_although_each_term_lasts_only_twelve_seconds() {
    let (mut group, ids, handles) = super::three::<Logins>(streamraft::raft::LogLimits::default()).await;
    for (id, logins) in ids.iter().zip(handles.clone()) {
        tokio::spawn(expire(group.nodes[id].leadership(), logins));
    }
    for _ in 0..3 {
        let overdue = Command::Add { user: "gone".to_owned(), until: SystemTime::UNIX_EPOCH };
        group.until(handles[0].write(overdue)).await.unwrap();
        let leader = group.leader().unwrap();
        group.nodes.get_mut(&leader).unwrap().resign();
        group.run(Duration::from_secs(12)).await;
        assert_eq!(group.until(handles[0].read(|it| it.0.len())).await, Ok(0));
    }
}

//! States that follow the manual are never refused and never reported, although their digests depend on the release, the date and the
//! order of hash sets.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Deserialize, Serialize};
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use streamraft::sim::Rng;
use support::seeds::seeds;
use support::traces::listen;
use tracing::Level;

use super::{crash, stop};
use crate::ms;
use crate::node::{Group, Troubled};
use crate::replicated::{restart, short_log, three};

thread_local! {
    static TODAY: Cell<u64> = const { Cell::new(1) };
}

fn today() -> u64 {
    TODAY.get()
}

fn roles() -> HashSet<String> {
    ["read", "write"].map(String::from).into()
}

fn number<const N: u64>() -> u64 {
    N
}

#[derive(Serialize, Deserialize)]
struct User {
    #[serde(default = "roles")]
    roles: HashSet<String>,
    #[serde(default = "roles")]
    grants: HashSet<String>,
    #[serde(default = "roles")]
    audits: HashSet<String>,
    #[serde(default = "today")]
    joined: u64,
    #[serde(default = "today")]
    seen: u64,
    score: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

/// Releases differ in the default of `limit`, which may be empty.
#[derive(Serialize, Deserialize)]
struct Site<const LIMIT: u64> {
    users: HashMap<u8, User>,
    totals: BTreeMap<u8, f32>,
    #[serde(default = "number::<LIMIT>")]
    limit: u64,
    #[serde(skip)]
    cache: Vec<u8>,
}

impl<const LIMIT: u64> Default for Site<LIMIT> {
    fn default() -> Self {
        Self {
            users: HashMap::new(),
            totals: BTreeMap::new(),
            limit: 5,
            cache: Vec::new(),
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Edit {
    Add { user: u8, day: u64, score: f64 },
    Grant(u8),
    Remove(u8),
    Limit(u64),
}

impl<const LIMIT: u64> StateMachine for Site<LIMIT> {
    type Command = Edit;
    type Answer = ();

    fn apply(&mut self, edit: Edit, _: u32) {
        match edit {
            Edit::Add { user, day, score } => {
                *self.totals.entry(user).or_default() += score as f32;
                self.cache.push(user);
                let new = User {
                    roles: roles(),
                    grants: roles(),
                    audits: roles(),
                    joined: day,
                    seen: day,
                    score,
                    note: (user == 0).then(|| "first".to_owned()),
                };
                self.users.insert(user, new);
            }
            Edit::Grant(user) => {
                self.users
                    .entry(user)
                    .and_modify(|it| _ = it.grants.insert("admin".to_owned()));
            }
            Edit::Remove(user) => drop(self.users.remove(&user)),
            Edit::Limit(limit) => self.limit = limit,
        }
    }
}

enum Release {
    Five(ReplicatedHandle<Site<5>>),
    Seven(ReplicatedHandle<Site<7>>),
    Zero(ReplicatedHandle<Site<0>>),
}

macro_rules! with_handle {
    ($release:expr, $it:ident => $body:expr) => {
        match $release {
            Release::Five($it) => $body,
            Release::Seven($it) => $body,
            Release::Zero($it) => $body,
        }
    };
}

fn start_any(group: &mut Group, rng: &mut Rng, id: u64, store: Troubled) -> Release {
    match rng.below(3) {
        0 => Release::Five(restart(group, id, store)),
        1 => Release::Seven(restart(group, id, store)),
        _ => Release::Zero(restart(group, id, store)),
    }
}

fn any_edit(rng: &mut Rng) -> Edit {
    let (user, day) = (rng.below(3) as u8, today());
    let score = [0.0, -0.0, 0.1, 1e300, f64::INFINITY, f64::NAN][rng.below(6)];
    match rng.below(8) {
        0 => Edit::Grant(user),
        1 | 2 => Edit::Remove(user),
        3 => Edit::Limit([0, 5, 7, 9][rng.below(4)]),
        _ => Edit::Add { user, day, score },
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn no_restart_crash_or_changed_default_is_refused_or_reported() {
    for seed in seeds(3) {
        let (mut rng, (log, _guard)) = (Rng::new(seed), listen(Level::WARN));
        let (mut group, ids, handles) = three::<Site<5>>(short_log()).await;
        let mut nodes = handles.map(Release::Five);
        for _ in 0..12 {
            for _ in 0..rng.below(4) {
                let (at, edit) = (rng.below(3), any_edit(&mut rng));
                with_handle!(&nodes[at], it => group.until(it.write(edit)).await.unwrap());
            }
            group.run(ms([10, 400, 6_500, 6_500][rng.below(4)])).await;
            TODAY.set(today() + u64::from(rng.chance(300)));
            let (mut stores, all) = (Vec::new(), rng.chance(300));
            let first = rng.below(3);
            for at in (0..3).filter(|at| all || *at == first) {
                stores.push(match rng.chance(500) {
                    true => (at, crash(&mut group, ids[at])),
                    false => (at, stop(&mut group, ids[at]).await),
                });
            }
            for (at, store) in stores {
                nodes[at] = start_any(&mut group, &mut rng, ids[at], store);
            }
            for node in &nodes {
                let read = with_handle!(node, it => group.until(it.read(|_| ())).await);
                assert_eq!(read, Ok(()), "seed {seed}: {:?}", log.lines());
            }
        }
        let complaints = log.count("ERROR") + log.count("unchecked") + log.count("cannot be");
        assert_eq!(complaints, 0, "seed {seed}: {:?}", log.lines());
    }
}

//! The type of a state: edits between two releases, and types that no snapshot can hold.

mod any_value;

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use streamraft::raft::{LogLimits, LogStore, Session, SessionLimits, Sessions};
use support::sample::{assert_sample, sample};

use crate::group::Group;
use crate::ms;

trait State: Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static {}
impl<T: Serialize + DeserializeOwned + Clone + Debug + Send + Sync + 'static> State for T {}

/// Declares types that can be a state.
macro_rules! types {
    ($($type:item)*) => {$(#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)] $type)*};
}

types! {
    struct Account { debit: u64, credit: u64 }
    struct Sorted { credit: u64, debit: u64 }
    struct Longer { debit: u64, credit: u64, #[serde(default)] limit: u64 }
    enum Status { Open, Closed, Frozen { since: u64, until: u64 } }
    struct Tree<T> { children: Vec<Tree<T>>, leaf: Option<T> }
}

const ACCOUNT: Account = Account {
    debit: 0,
    credit: 100,
};

fn limits() -> LogLimits {
    LogLimits::default().trailing(0).cache(0)
}

/// The snapshot that a node takes of this state.
async fn snapshot(state: impl State) -> Bytes {
    try_snapshot(state).await.unwrap()
}

/// The snapshot, or the error with which a node refuses to start with this state.
async fn try_snapshot(state: impl State) -> Result<Bytes, String> {
    let mut group = Group::new(1, limits());
    let node = group.nodes.get_mut(&1).unwrap();
    tokio::spawn(node.state_machine(Some(state), |_, _| "").1);
    group.run(ms(200)).await;
    if let Some((_, error)) = group.failures.pop() {
        return Err(error.to_string());
    }
    let client = group.client(1);
    let mut session = group.until(client.session()).await.unwrap();
    for _ in 0..2 {
        let request = session.request(vec![0; 600_000]);
        group.until(client.run(&request)).await.unwrap();
    }
    group.run(ms(1_000)).await;
    let mut store = group.nodes.remove(&1).unwrap().into_store();
    let read = std::future::poll_fn(|cx| store.poll_read_snapshot(cx, 0, 1 << 20));
    Ok(read.await.unwrap())
}

/// The state that a node restores, or the error with which it stops.
async fn restore<T: State>(snapshot: Bytes) -> Result<T, String> {
    let mut group = Group::new(1, limits());
    group.run(ms(200)).await;
    let client = group.client(1);
    let index = group.until(client.propose(Session::open())).await.unwrap();
    group.until(client.compact(index, snapshot)).await.unwrap();
    let node = group.nodes.get_mut(&1).unwrap();
    let (state, applying) = node.state_machine(None::<T>, |_, _| "");
    tokio::spawn(applying);
    group.run(ms(100)).await;
    match group.failures.pop() {
        Some((_, error)) => Err(error.to_string()),
        None => Ok(state.borrow().clone().unwrap()),
    }
}

async fn opened<T: State>(stored: impl State) -> T {
    restore(snapshot(stored).await).await.unwrap()
}

async fn assert_refused<T: State>(stored: impl State, reason: &str) {
    let error = restore::<T>(snapshot(stored).await).await.unwrap_err();
    assert!(error.contains(reason), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_moved_field_is_refused_by_name_wherever_it_is() {
    assert_refused::<Sorted>(ACCOUNT, "field `state.debit` has moved").await;
    let map = BTreeMap::from([("a".to_owned(), (7, ACCOUNT))]);
    assert_refused::<BTreeMap<String, (i32, Sorted)>>(map, "`state[_].1.debit`").await;
    let tree = |children, leaf| Tree { children, leaf };
    let deep = (0..20).fold(tree(vec![], Some(ACCOUNT)), |it, _| tree(vec![it], None));
    assert_refused::<Tree<Sorted>>(deep, "`state.leaf.debit`").await;

    types! {
        enum Swapped { Open, Closed, Frozen { until: u64, since: u64 } }
        struct Named { id: u64, name: String }
        struct Undecodable { name: String, id: u64 }
        struct Aliased { #[serde(alias = "balance")] credit: u64, debit: u64 }
    }
    let frozen = Status::Frozen { since: 1, until: 2 };
    assert_refused::<Swapped>(frozen, "`state::Frozen.since`").await;
    let name = String::new();
    assert_refused::<Undecodable>(Named { id: 100, name }, "`state.id`").await;
    assert_refused::<Aliased>(ACCOUNT, "`state.debit`").await;
}

#[tokio::test(start_paused = true)]
async fn other_edits_that_would_misread_the_state_are_refused_by_name() {
    types! {
        enum Inserted { Open, Blocked, Closed }
        enum Removed { Closed, Blocked }
        struct Shorter { debit: u64 }
        struct Signed { debit: u64, credit: i64 }
    }
    assert_refused::<Inserted>(Status::Closed, "variant `state::Closed` has moved").await;
    assert_refused::<Removed>(Status::Closed, "variant `state::Closed` has moved").await;
    assert_refused::<Longer>(ACCOUNT, r#"now has ["debit", "credit", "limit"]"#).await;
    assert_refused::<Shorter>(ACCOUNT, r#"now has ["debit"]"#).await;
    assert_refused::<Signed>(ACCOUNT, "`state.credit` has changed between").await;
}

#[tokio::test(start_paused = true)]
async fn edits_that_read_the_state_correctly_are_accepted() {
    types! {
        struct Renamed { owed: u64, credit: u128 }
        struct Aliased { #[serde(alias = "debit")] charged: u64, credit: u64 }
        struct Marked { marker: (), debit: u64, credit: u64 }
        struct SignedZero { debit: i64, credit: u64 }
        struct Flat { debit: u64, credit: u64, limit: u64 }
        struct Grouped { account: Account, limit: u64 }
        enum Appended { Open, Done, Frozen { since: u64, until: u64 }, Blocked }
        enum AliasedVariant { #[serde(alias = "Open")] Active, Closed }
    }
    assert_eq!(opened::<Renamed>(ACCOUNT).await.credit, 100);
    assert_eq!(opened::<SignedZero>(ACCOUNT).await.credit, 100);
    assert_eq!(opened::<(u64, u64)>(ACCOUNT).await, (0, 100));
    let aliased: Aliased = opened(ACCOUNT).await;
    assert_eq!(opened::<Account>(aliased).await, ACCOUNT);
    let marked: Marked = opened(ACCOUNT).await;
    assert_eq!(opened::<Account>(marked).await, ACCOUNT);
    let (account, limit) = (ACCOUNT, 5);
    let flat: Flat = opened(Grouped { account, limit }).await;
    assert_eq!(opened::<Grouped>(flat).await.account, ACCOUNT);

    let both = [Status::Open, Status::Closed];
    let appended: [Appended; 2] = opened(both.clone()).await;
    assert_eq!(appended, [Appended::Open, Appended::Done]);
    let aliased: [AliasedVariant; 2] = opened(both).await;
    assert_eq!(aliased, [AliasedVariant::Active, AliasedVariant::Closed]);
}

#[tokio::test(start_paused = true)]
async fn a_described_snapshot_keeps_its_format_and_opens_in_earlier_releases() {
    let statuses = vec![Status::Open, Status::Frozen { since: 1, until: 2 }];
    let state = BTreeMap::from([(-1, (ACCOUNT, statuses))]);
    let written = snapshot(state.clone()).await;
    assert_sample("store/state_machine_described.hex", &written);
    let stored = sample("store/state_machine_described.hex");
    assert_eq!(restore(stored.into()).await, Ok(state.clone()));

    // This is how 0.1.3 decodes a snapshot.
    let Some((1, content)) = written.split_first() else {
        panic!("another format");
    };
    let (old, sessions): (_, Bytes) = postcard::from_bytes(content).unwrap();
    let sessions = Sessions::decode(SessionLimits::default(), &sessions).unwrap();
    assert_eq!((old, sessions.len()), (Some(state), 1));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_description_never_panics_or_changes_the_state() {
    let state = (ACCOUNT, vec![Status::Closed]);
    let written = snapshot(state.clone()).await;
    type Parts = (Option<(Account, Vec<Status>)>, Bytes);
    let (_, rest) = postcard::take_from_bytes::<Parts>(&written[1..]).unwrap();
    for at in written.len() - rest.len()..written.len() {
        let mut damaged = written.to_vec();
        damaged[at] ^= 0x7f;
        assert_eq!(restore(damaged.into()).await, Ok(state.clone()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_without_a_description_opens_and_its_errors_name_the_state() {
    let parts = (Some(ACCOUNT), Sessions::default().encode());
    let old = Bytes::from(postcard::serialize_with_flavor(&parts, vec![1]).unwrap());
    assert_eq!(restore(old.clone()).await, Ok(ACCOUNT));
    let error = restore::<Longer>(old).await.unwrap_err();
    assert!(error.contains("the state's type"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_state_with_a_json_value_gets_snapshots_that_keep_their_format() {
    let state = serde_json::json!({"theme": [1, null, "dark"]});
    let stored = snapshot(state.clone()).await;
    assert_sample("store/state_machine_self_describing.hex", &stored);
    assert_eq!(restore(stored).await, Ok(state));
}

#[tokio::test(start_paused = true)]
async fn an_inserted_variant_is_told_from_an_alias_in_each_enum() {
    types! {
        enum Door { Open, Closed }
        enum Aliased { #[serde(alias = "Open")] Ajar, Closed }
        enum Inserted { Ajar, Open, Closed }
    }
    let stored = (Door::Closed, vec![Door::Open]);
    let aliased: (Aliased, Vec<Aliased>) = opened(stored.clone()).await;
    assert_eq!(aliased, (Aliased::Closed, vec![Aliased::Ajar]));
    assert_refused::<(Aliased, Vec<Inserted>)>(stored.clone(), "`state.1[_]::Open` has moved")
        .await;
    assert_refused::<(Inserted, Vec<Door>)>(stored, "`state.0::Closed` has moved").await;
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn sorted_set<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<u64>, D::Error> {
    std::collections::BTreeSet::deserialize(from).map(Vec::from_iter)
}

#[tokio::test(start_paused = true)]
async fn a_state_keeps_its_positions_unless_only_names_restore_it() {
    types! {
        struct Shop { #[serde(default, skip_serializing_if = "is_zero")] refunds: u64, orders: Vec<u64> }
        struct Cached { #[serde(skip_deserializing, skip_serializing_if = "is_zero")] cache: u64, total: u64 }
        enum Shifted { #[serde(skip)] Local, First, Second }
    }
    async fn format<T: State + PartialEq>(state: T) -> u8 {
        let stored = snapshot(state.clone()).await;
        assert_eq!(restore(stored.clone()).await, Ok(state));
        stored[0]
    }
    let shop = |refunds| Shop {
        refunds,
        orders: vec![2, 7, 9],
    };
    assert_eq!(format(shop(1)).await, 1);
    assert_eq!(format(shop(0)).await, 2);
    assert_eq!(format(Cached { cache: 0, total: 3 }).await, 1);
    assert_eq!(format(Shifted::First).await, 2);
    assert!(try_snapshot(Shifted::Local).await.is_err());
}

/// Release 0.1.5 wrote both samples. A hash map has no fixed order, so only the digest at the end of its snapshot can be compared.
#[tokio::test(start_paused = true)]
async fn the_stored_snapshots_with_names_open_and_keep_their_format() {
    types! {
        struct Shop<T> { #[serde(default, skip_serializing_if = "is_zero")] refunds: u64, #[serde(default)] fee: u64, orders: T }
    }
    fn shop<T>(orders: T) -> Shop<T> {
        Shop {
            refunds: 0,
            fee: 0,
            orders,
        }
    }
    let name = "store/state_machine_named.hex";
    let ordered = shop(vec![Status::Closed, Status::Frozen { since: 1, until: 2 }]);
    assert_sample(name, &snapshot(ordered.clone()).await);
    assert_eq!(restore(sample(name).into()).await, Ok(ordered));

    let hashed = shop(
        (0..32_u64)
            .map(|it| (it, it * 2))
            .collect::<HashMap<_, _>>(),
    );
    let today = snapshot(hashed.clone()).await;
    let stored = sample("store/state_machine_named_digest.hex");
    assert_eq!(today.len(), stored.len());
    assert_eq!(today.last_chunk::<8>(), stored.last_chunk());
    assert_eq!(restore(stored.into()).await, Ok(hashed));
}

#[tokio::test(start_paused = true)]
async fn a_type_that_normalizes_gets_snapshots_unless_it_is_also_misread() {
    types! {
        struct Unique(#[serde(deserialize_with = "sorted_set")] Vec<u64>);
        struct Sparse { #[serde(default, skip_serializing_if = "is_zero")] refunds: u64, orders: Unique }
        enum Shifted { #[serde(skip)] _Local, First, Second }
        enum Retired { #[serde(skip_deserializing)] Old, New }
    }
    let twice = || Unique(vec![7, 7]);
    let stored = snapshot(twice()).await;
    assert_eq!((stored[0], restore(stored).await), (1, Ok(Unique(vec![7]))));

    let (refunds, orders) = (0, twice());
    let error = try_snapshot(Sparse { refunds, orders }).await.unwrap_err();
    assert!(error.contains("skipped the field `refunds`"), "{error}");
    let error = try_snapshot((twice(), Shifted::First)).await.unwrap_err();
    assert!(error.contains("`state.1::First` has moved"), "{error}");
    let error = try_snapshot(Retired::Old).await.unwrap_err();
    assert!(error.contains("`state::New` has moved"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_contradiction_that_changes_no_value_gets_no_description() {
    types! {
        #[serde(from = "Sorted")]
        struct Crossed { debit: u64, credit: u64 }
    }
    impl From<Sorted> for Crossed {
        fn from(Sorted { credit, debit }: Sorted) -> Self {
            Self { debit, credit }
        }
    }
    // With a description, 0.1.4 would refuse the snapshot.
    let equal = Crossed {
        debit: 4,
        credit: 4,
    };
    let stored = snapshot(equal).await;
    let (_, rest) = postcard::take_from_bytes::<(Option<Account>, Bytes)>(&stored[1..]).unwrap();
    assert_eq!((stored[0], rest), (1, &[][..]));
    let (debit, credit) = (1, 2);
    let crossed = Crossed { debit, credit };
    assert_eq!(opened::<Crossed>(crossed.clone()).await, crossed);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_with_names_is_refused_by_a_type_that_would_drop_a_field() {
    type Tags = std::collections::HashSet<u64>;
    types! {
        struct New { #[serde(default, skip_serializing_if = "is_zero")] limit: u64, fee: u64, tags: Tags }
        struct Old { tags: Tags }
        struct WithoutLimit { fee: u64, tags: Tags }
    }
    let (limit, fee, tags) = (0, 1, Tags::from_iter(0..50));
    let state = New { limit, fee, tags };
    assert_eq!(opened::<WithoutLimit>(state.clone()).await.tags, state.tags);
    assert_refused::<Old>(state, "`fee`").await;
}

#[tokio::test(start_paused = true)]
async fn a_state_that_reads_more_fields_than_it_writes_gets_no_snapshot() {
    types! {
        struct Shop(#[serde(skip_serializing_if = "is_zero")] u64, Vec<u64>);
        enum Event { Sold(#[serde(skip_serializing_if = "is_zero")] u64, Vec<u64>) }
        struct Secret { #[serde(skip_serializing)] pin: u8, orders: Vec<u64> }
        struct Cached(#[serde(skip)] u64, u8, #[serde(deserialize_with = "sorted_set")] Vec<u64>);
        struct Aliased { #[serde(alias = "ids", deserialize_with = "sorted_set")] orders: Vec<u64>, marker: () }
    }
    // Postcard reads the length of the list as the missing field, and its first element as the length.
    let orders = || vec![2, 1, 9];
    for result in [
        try_snapshot(Shop(0, orders())).await,
        try_snapshot(Event::Sold(0, orders())).await,
        try_snapshot(Secret {
            pin: 0,
            orders: orders(),
        })
        .await,
    ] {
        let error = result.unwrap_err();
        assert!(error.contains("but 2 are read"), "{error}");
    }

    let (orders, marker) = (vec![7, 7], ());
    let normalizing = (Cached(0, 1, vec![7, 7]), Aliased { orders, marker });
    assert_eq!(snapshot(normalizing).await[0], 1);
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_snapshot_has_the_path_and_no_value() {
    types! {
        struct Login { #[serde(serialize_with = "as_text")] pin: char, settings: serde_json::Value }
    }
    fn as_text<S: serde::Serializer>(_: &char, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str("271828")
    }
    let (pin, settings) = ('x', serde_json::Value::Null);
    let error = try_snapshot(Login { pin, settings }).await.unwrap_err();
    assert!(
        error.contains("`.pin`") && !error.contains("271828"),
        "{error}"
    );
}

/// Release 0.1.4 limits the nesting of structs and collections, and does not count the newtypes and options between them.
#[tokio::test(start_paused = true)]
async fn a_stored_value_opens_however_many_newtypes_it_has() {
    types! {
        struct Link { next: Wrapper<Wrapper<Wrapper<Option<Box<Link>>>>> }
        struct Wrapper<T>(T);
    }
    let head = postcard::serialize_with_flavor(&Sessions::default().encode(), vec![2]).unwrap();
    let stored = [head, b"\x81\xa4next".repeat(210), vec![0xc0]].concat();
    let first: Link = restore(stored.into()).await.unwrap();
    let links = std::iter::successors(Some(&first), |it| it.next.0.0.0.as_deref());
    assert_eq!(links.count(), 210);
}

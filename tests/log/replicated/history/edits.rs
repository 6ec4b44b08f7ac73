//! A release that makes every safe edit of the guide's "Change the types" is deployed and rolled back, with each container attribute.

use std::sync::RwLock;

use serde::{Deserialize, Deserializer, Serialize};
use streamraft::raft::{LogLimits, Raft};
use streamraft::replicated::{ReplicatedHandle, StateMachine};
use support::traces::listen;
use tracing::Level;

use super::passes::{MANY, order_many};
use super::{Lenient, crash, order, refuse, stop};
use crate::ms;
use crate::node::{Group, Troubled, config};
use crate::replicated::{short_log, start, three};

/// The attributes under test. Each further type of state would take seconds to compile.
static SHAPE: RwLock<&str> = RwLock::new("");

/// The nodes also decode on other threads, so only one test at a time can set `SHAPE`.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn shape() -> &'static str {
    *SHAPE.read().unwrap()
}

#[derive(Clone, Serialize, Deserialize)]
enum OldStatus {
    Open,
    Paid,
}

#[derive(Clone, Serialize, Deserialize)]
enum NewStatus {
    Refunded,
    Paid,
    #[serde(rename = "Open")]
    Pending,
}

fn euro() -> String {
    "EUR".to_owned()
}

#[derive(Clone, Serialize, Deserialize)]
struct Base {
    shop: u8,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
struct Plain<T>(T);

#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Plain<T>", into = "Plain<T>")]
struct Converted<T: Clone>(T);

impl<T: Clone> From<Plain<T>> for Converted<T> {
    fn from(plain: Plain<T>) -> Self {
        Self(plain.0)
    }
}

impl<T: Clone> From<Converted<T>> for Plain<T> {
    fn from(converted: Converted<T>) -> Self {
        Self(converted.0)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(try_from = "Option<T>", bound(deserialize = "T: Deserialize<'de>"))]
struct Validated<T>(T);

impl<T> TryFrom<Option<T>> for Validated<T> {
    type Error = &'static str;

    fn try_from(order: Option<T>) -> Result<Self, Self::Error> {
        order.map(Self).ok_or("the order is missing")
    }
}

#[derive(Serialize, Deserialize)]
struct Flattened<T> {
    #[serde(flatten)]
    inner: T,
}

impl<T> Flattened<T> {
    fn new(inner: T) -> Self {
        Self { inner }
    }
}

macro_rules! enums {
    ($($name:ident: $(#[$attribute:meta])*;)*) => {$(
        #[derive(Serialize, Deserialize)]
        $(#[$attribute])*
        enum $name<T> { Order(T) }
    )*};
}

enums! {
    External: #[serde(rename_all = "snake_case", rename_all_fields = "camelCase")];
    Tagged: #[serde(tag = "type")];
    Adjacent: #[serde(tag = "type", content = "content")];
    Untagged: #[serde(untagged)];
}

/// For each shape, defines the order of both releases, with these attributes and further fields, inside this wrapper.
macro_rules! shapes {
    (@release $order:ident $release:ident $($name:ident $wrapper:ident $($variant:ident)?,)*) => {
        #[derive(Serialize)]
        #[serde(untagged)]
        #[expect(non_camel_case_types, reason = "the variants have the names of modules")]
        enum $order { $($name($wrapper<$name::$release>)),* }

        impl Default for $order {
            fn default() -> Self {
                match shape() {
                    $(stringify!($name) => Self::$name($wrapper $(::$variant)? (Default::default())),)*
                    _ => unreachable!(),
                }
            }
        }

        impl<'a> Deserialize<'a> for $order {
            fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Self, D::Error> {
                match shape() {
                    $(stringify!($name) => Deserialize::deserialize(from).map(Self::$name),)*
                    _ => unreachable!(),
                }
            }
        }
    };
    ($($name:ident: $(#[$attribute:meta])* $wrapper:ident $(::$variant:ident)? { $($base:ident)? })*) => {
        $(mod $name {
            use super::*;

            #[derive(Clone, Serialize, Deserialize)]
            $(#[$attribute])*
            pub(super) struct Old {
                per_day: u32,
                retries: u8,
                coupon: String,
                status: OldStatus,
                $(#[serde(flatten)] $base: Base,)?
            }

            #[derive(Clone, Serialize, Deserialize)]
            $(#[$attribute])*
            pub(super) struct New {
                status: NewStatus,
                #[serde(skip_serializing_if = "Option::is_none")]
                note: Option<String>,
                #[serde(default = "euro")]
                currency: String,
                #[serde(default)]
                fee: u64,
                /// Retired.
                coupon: String,
                #[serde(rename = "retries")]
                attempts: u8,
                per_day: u64,
                $(#[serde(flatten)] $base: Base,)?
            }

            impl Default for Old {
                fn default() -> Self {
                    let (coupon, status) = ("spring".to_owned(), OldStatus::Open);
                    Self { per_day: 500, retries: 3, coupon, status, $($base: Base { shop: 1 },)? }
                }
            }

            impl Default for New {
                fn default() -> Self {
                    let (coupon, status, currency) = ("spring".to_owned(), NewStatus::Pending, euro());
                    Self { status, note: None, currency, fee: 0, coupon, attempts: 3, per_day: 500, $($base: Base { shop: 1 },)? }
                }
            }
        })*

        const SHAPES: &[&str] = &[$(stringify!($name)),*];

        shapes!(@release OldOrder Old $($name $wrapper $($variant)?,)*);
        shapes!(@release NewOrder New $($name $wrapper $($variant)?,)*);
    };
}

shapes! {
    denying: #[serde(deny_unknown_fields)] Plain {}
    defaulting: #[serde(default)] Plain {}
    flattening: Plain { base }
    flattened: Flattened::new {}
    transparent: Plain {}
    renaming: #[serde(rename = "Order", rename_all = "camelCase")] Plain {}
    converted: Converted {}
    validated: Validated {}
    named: #[serde(tag = "type", rename = "Order")] Plain {}
    external: #[serde(default, deny_unknown_fields)] External::Order {}
    tagged: Tagged::Order {}
    adjacent: Adjacent::Order {}
    untagged: Untagged::Order {}
}

#[derive(Default, Serialize, Deserialize)]
struct Shop<O, const RULES: u32> {
    orders: Vec<O>,
}

impl<O, const RULES: u32> StateMachine for Shop<O, RULES>
where
    O: Default + Serialize + for<'a> Deserialize<'a> + Send + Sync + 'static,
{
    type Command = O;
    type Answer = usize;
    const RULES: u32 = RULES;

    fn apply(&mut self, order: O, _: u32) -> usize {
        self.orders.push(order);
        self.orders.len()
    }
}

type Old = Shop<OldOrder, 1>;
type New = Shop<NewOrder, 2>;

/// Starts a node that keeps a rollback possible.
fn deploy<T: StateMachine>(
    group: &mut Group,
    [id, size]: [u64; 2],
    store: Troubled,
) -> ReplicatedHandle<T> {
    let node = Raft::new(config(id, size), short_log(), store).unwrap();
    group.nodes.insert(id, node);
    let handle = start(group, id);
    group.client(id).allow_rules(1);
    handle
}

/// Restarts one node after the other. Each takes an order, and must be ready after a comparison.
async fn roll<T: StateMachine<Answer = usize, Command: Default>>(
    group: &mut Group,
    size: u64,
    count: &mut usize,
) {
    for id in 1..=size {
        let store = match id {
            2 => crash(group, id),
            _ => stop(group, id).await,
        };
        let shop = deploy::<T>(group, [id, size], store);
        *count += 1;
        let written = group.until(shop.write(T::Command::default())).await;
        assert_eq!(written, Ok(*count), "{}: {:?}", shape(), group.failures);
        group.run(ms(7_000)).await;
        assert!(shop.is_ready(), "{}", shape());
    }
}

async fn update_and_roll_back(shapes: &[&'static str]) {
    let _turn = TURN.lock().await;
    let (log, _guard) = listen(Level::WARN);
    for (shape, size) in shapes.iter().flat_map(|it| [(it, 1), (it, 3)]) {
        *SHAPE.write().unwrap() = shape;
        // A digest tests the fields of this many orders in a shortened copy.
        let (mut group, mut count) = (Group::default(), 40);
        let shops = Vec::from_iter(
            (1..=size).map(|id| deploy::<Old>(&mut group, [id, size], Troubled::default())),
        );
        for _ in 0..count {
            group
                .until(shops[0].write(OldOrder::default()))
                .await
                .unwrap();
        }
        roll::<New>(&mut group, size, &mut count).await;
        roll::<Old>(&mut group, size, &mut count).await;
        let complaints = log.count("ERROR") + log.count("unchecked");
        assert_eq!(complaints, 0, "{shape} on {size}: {:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn a_release_that_follows_the_guide_is_deployed_and_rolled_back() {
    update_and_roll_back(&SHAPES[..1]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "second level: `tests/long` runs it"]
async fn it_is_deployed_and_rolled_back_with_every_other_attribute() {
    update_and_roll_back(&SHAPES[1..]).await;
}

/// Uses its new field at once, without new rules.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Counting {
    pub(super) amounts: Vec<u64>,
    #[serde(default)]
    pub(super) count: u64,
}

impl StateMachine for Counting {
    type Command = u64;
    type Answer = ();

    fn apply(&mut self, amount: u64, _: u32) {
        self.amounts.push(amount);
        self.count += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_field_that_has_data_under_the_old_rules_is_refused_or_outvoted() {
    let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    order(&mut group, &orders).await;
    let store = stop(&mut group, id).await;
    refuse::<Counting>(&mut group, id, store).await;

    let (mut group, [_, id, _], [orders, ..]) = three::<Lenient>(short_log()).await;
    let counting = start::<Counting>(&mut group, id);
    order(&mut group, &orders).await;
    group.run(ms(7_000)).await;
    assert!(!counting.is_ready() && orders.is_ready());
}

/// Defines a release whose `apply` fills a counter and a field of each record, if the release has them.
macro_rules! invoices {
    ($release:ident, $line:ident { $($stage:ident)? } $($next:ident)?) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $release { lines: Vec<$line>, $(#[serde(default)] $next: u64)? }

        #[derive(Serialize, Deserialize)]
        struct $line { amount: u64, $(#[serde(default)] $stage: u8)? }

        impl StateMachine for $release {
            type Command = u64;
            type Answer = ();

            fn apply(&mut self, amount: u64, _: u32) {
                self.lines.push($line { amount, $($stage: 1)? });
                $(self.$next += 1;)?
            }
        }
    };
}

invoices!(Invoices, Line { stage } next);
invoices!(WithoutCounter, SameLine { stage });
invoices!(WithoutStage, ShortLine {} next);

/// Neither a snapshot nor a command has these fields, so only the check of the replay can miss them.
#[tokio::test(start_paused = true)]
async fn a_release_that_removes_a_short_field_with_data_is_refused() {
    for count in [0, MANY] {
        let (mut group, [_, id, _], [orders, ..]) = three::<Invoices>(LogLimits::default()).await;
        order(&mut group, &orders).await;
        order_many(&mut group, &orders, count).await;
        let store = stop(&mut group, id).await;
        let store = refuse::<WithoutCounter>(&mut group, id, store).await;
        refuse::<WithoutStage>(&mut group, id, store).await;
    }
}

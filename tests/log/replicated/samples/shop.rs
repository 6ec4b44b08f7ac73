//! The types, commands and queries of the typed samples. The samples depend on every name and value, so this file is never edited.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use streamraft::replicated::{Queryable, StateMachine};

/// The item of the release that wrote the samples, or that of the release before it.
pub(super) trait AnyItem:
    Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    fn new(sku: &str, price: Price) -> Self;
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct OlderItem {
    sku: String,
    price: Option<Price>,
}

/// Has gained three default fields, of which only one is empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Item {
    sku: String,
    price: Option<Price>,
    #[serde(default = "yes")]
    is_taxed: bool,
    #[serde(default = "sizes")]
    sizes: Vec<u16>,
    #[serde(default)]
    note: Option<String>,
}

fn yes() -> bool {
    true
}

fn sizes() -> Vec<u16> {
    vec![38, 40, 420]
}

impl AnyItem for OlderItem {
    fn new(sku: &str, price: Price) -> Self {
        let (sku, price) = (sku.to_owned(), Some(price));
        Self { sku, price }
    }
}

impl AnyItem for Item {
    fn new(sku: &str, price: Price) -> Self {
        Self {
            sku: sku.to_owned(),
            price: Some(price),
            is_taxed: yes(),
            sizes: sizes(),
            note: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Price {
    Cents(u64),
    Foreign { amount: f64, currency: String },
    OnRequest(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum Delivery<I> {
    Pickup,
    Parcel { address: Address, gift: Option<I> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "by", content = "with")]
pub(super) enum Payment {
    Cash,
    Card(String),
    Split(u32, i32),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Address {
    city: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    floor: Option<i8>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Origin {
    #[serde(rename = "ip")]
    address: IpAddr,
    #[serde(default)]
    retries: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Order<I> {
    items: Vec<I>,
    delivery: Delivery<I>,
    payment: Payment,
    #[serde(flatten)]
    origin: Origin,
    #[serde(flatten)]
    more: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Marker;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Meters(f32);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Settings {
    integers: (u8, u16, u32, u64, i8, i16, i32, i64),
    wide: (u128, i128),
    initial: char,
    height: Meters,
    marker: Marker,
    timeout: Duration,
    logo: Bytes,
    grid: [[bool; 2]; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Shop<I = Item> {
    orders: BTreeMap<u32, Order<I>>,
    stock: BTreeMap<String, I>,
    shelves: BTreeMap<(u8, char), Option<u32>>,
    tags: BTreeSet<String>,
    settings: Option<Box<Settings>>,
    #[serde(default)]
    is_closed: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Command<I = Item> {
    Stock(String, I),
    Place {
        number: u32,
        order: Box<Order<I>>,
    },
    Shelve((u8, char), Option<u32>),
    Tag(Vec<String>),
    Configure(Box<Settings>),
    Close,
    /// Takes room in the log, and changes nothing.
    Pad(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Query {
    Order { number: u32 },
    Everything,
}

impl<I: AnyItem> StateMachine for Shop<I> {
    type Command = Command<I>;
    /// `Ok(Some(None))` needs the second encoding of answers.
    type Answer = Result<Option<Option<u32>>, String>;

    fn apply(&mut self, command: Command<I>, _: u32) -> Self::Answer {
        match command {
            Command::Stock(name, item) => drop(self.stock.insert(name, item)),
            Command::Place { .. } if self.is_closed => return Err("the shop is closed".to_owned()),
            Command::Place { number, order } => drop(self.orders.insert(number, *order)),
            Command::Shelve(place, count) => return Ok(self.shelves.insert(place, count)),
            Command::Tag(tags) => self.tags.extend(tags),
            Command::Configure(settings) => self.settings = Some(settings),
            Command::Close => self.is_closed = true,
            Command::Pad(_) => {}
        }
        Ok(None)
    }
}

impl<I: AnyItem> Queryable for Shop<I> {
    type Query = Query;
    type Reply = (Option<Order<I>>, Option<Self>);

    fn query(&self, query: Query) -> Self::Reply {
        match query {
            Query::Order { number } => (self.orders.get(&number).cloned(), None),
            Query::Everything => (None, Some(self.clone())),
        }
    }
}

pub(super) fn queries() -> [Query; 3] {
    let [known, unknown] = [70_000, 3].map(|number| Query::Order { number });
    [known, unknown, Query::Everything]
}

/// Commands in which each new field of an item has its default.
pub(super) fn common_commands<I: AnyItem>() -> Vec<Command<I>> {
    let foreign = Price::Foreign {
        amount: -0.25,
        currency: "¥".to_owned(),
    };
    let (hat, ring) = (I::new("hat", Price::Cents(1_999)), I::new("ring", foreign));
    let yacht = I::new(&"y".repeat(300), Price::OnRequest(String::new()));
    let parcel = |floor, gift| {
        let city = "Zürich".to_owned();
        let address = Address { city, floor };
        Delivery::Parcel { address, gift }
    };
    let place = |number, items: &[&I], delivery, payment, address: &str, more| {
        let order = Box::new(Order {
            items: items.iter().copied().cloned().collect(),
            delivery,
            payment,
            origin: Origin {
                address: address.parse().unwrap(),
                retries: u8::from(number == 2),
            },
            more: serde_json::from_value(more).unwrap(),
        });
        Command::Place { number, order }
    };
    let settings = Settings {
        integers: (200, 300, 70_000, u64::MAX, -1, -200, -70_000, i64::MIN),
        wide: (u128::MAX - 1, -2),
        initial: '🛒',
        height: Meters(2.5),
        marker: Marker,
        timeout: Duration::from_millis(1_500),
        logo: Bytes::from_static(b"\x00\xc0\xc1\xff"),
        grid: [[true, false], [false, false]],
    };
    let more = json!({ "coupon": { "codes": ["a", 1, -1, 0.5, null], "sku": false }, "empty": {} });
    let (gift, card) = (Some(hat.clone()), Payment::Card("4242".to_owned()));
    let (cellar, split) = (parcel(Some(-1), gift), Payment::Split(7, -7));
    vec![
        Command::Stock("hat".to_owned(), hat.clone()),
        Command::Stock("price".to_owned(), yacht),
        place(1, &[], Delivery::Pickup, Payment::Cash, "::1", json!({})),
        place(2, &[&hat], parcel(None, None), card, "127.0.0.1", json!({})),
        place(70_000, &[&ring, &hat], cellar, split, "127.0.0.2", more),
        Command::Shelve((1, 'a'), None),
        Command::Shelve((1, 'a'), Some(5)),
        Command::Shelve((1, 'a'), Some(0)),
        Command::Shelve((2, 'ß'), None),
        Command::Tag((0..20).map(|it| format!("tag {it}")).collect()),
        Command::Configure(Box::new(settings)),
        Command::Close,
        place(
            3,
            &[&ring],
            Delivery::Pickup,
            Payment::Cash,
            "::1",
            json!({}),
        ),
    ]
}

/// The common commands, and then one that an [`OlderItem`] cannot hold: `false` is data in a field that defaults to `true`.
pub(super) fn all_commands() -> Vec<Command> {
    let book = Item {
        is_taxed: false,
        ..Item::new("book", Price::Cents(0))
    };
    let mut commands = common_commands();
    commands.push(Command::Stock("book".to_owned(), book));
    commands
}

pub(super) fn state_after<I: AnyItem>(commands: Vec<Command<I>>) -> Shop<I> {
    let mut shop = Shop::default();
    for command in commands {
        let _ = shop.apply(command, 1);
    }
    shop
}

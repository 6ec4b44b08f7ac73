//! The types. Each is written as a user would write it, including the mistakes.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use super::source::{Generate, Source, generate};

macro_rules! types {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        $item
    )*};
}

/// Declares structs whose fields are generated independently.
macro_rules! structs {
    ($($(#[$outer:meta])* struct $name:ident { $($(#[$inner:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        types! { $(#[$outer])* pub(crate) struct $name { $($(#[$inner])* $field: $type),* } }
        generate! { [] $name: |source| Self { $($field: source.any()),* }; }
    )*};
}

fn five() -> u64 {
    5
}

fn yes() -> bool {
    true
}

fn usual() -> Vec<u8> {
    vec![0, 5]
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

structs! {
    struct Scalars {
        id: u64, small: i8, wide: u128, signed: i128, single: f32, double: f64, letter: char, name: String, data: Bytes, unit: (),
        marker: Marker, meters: Meters, pair: Pair, ip: IpAddr,
    }
    struct Collections {
        users: HashMap<String, u64>, teams: BTreeMap<String, Limits>, by_pair: BTreeMap<(u8, i8), bool>, tags: HashSet<String>,
        sorted: BTreeSet<i32>, lists: Vec<Vec<u16>>,
    }
    #[derive(Default)]
    #[serde(default)]
    struct Limits { limit: u64, memo: String }
    struct Defaults {
        id: u64,
        #[serde(default)] memo: String,
        #[serde(default = "five")] fee: u64,
        #[serde(default = "yes")] is_open: bool,
        #[serde(default = "usual")] regions: Vec<u8>,
        #[serde(default)] limits: Limits,
        parent: Option<u8>,
    }
    struct Sparse {
        #[serde(default, skip_serializing_if = "is_zero")] refunds: u64,
        orders: Vec<u8>,
        #[serde(skip_serializing_if = "Option::is_none")] name: Option<String>,
        #[serde(default = "five")] fee: u64,
    }
    #[serde(rename = "Other", rename_all = "camelCase", deny_unknown_fields)]
    struct Renamed {
        #[serde(rename = "id")] order_number: u64,
        #[serde(alias = "name", default)] full_name: String,
        #[serde(rename(serialize = "new", deserialize = "old"), default, skip_serializing_if = "is_zero")] one_way: u64,
        transparent: Transparent,
    }
    #[serde(transparent)]
    struct Transparent { inner: u32 }
    struct Skipped {
        id: u64,
        #[serde(skip)] cache: (),
        #[serde(skip_serializing, default)] retired: (),
        #[serde(skip_deserializing)] version: u8,
        #[serde(default, skip_serializing_if = "Vec::is_empty")] users: Vec<u8>,
    }
    #[serde(tag = "type")]
    struct Custom {
        #[serde(with = "as_text")] id: u64,
        #[serde(deserialize_with = "lowercase")] name: String,
        #[serde(serialize_with = "Span::serialize", deserialize_with = "Span::deserialize")] span: Foreign,
    }
    struct Nullable { id: u64, limit: Option<Option<u8>>, done: Option<()> }
    struct Cat { name: String }
    struct Dog { name: String }
    struct Flat { id: u64, #[serde(flatten)] limits: Limits, #[serde(flatten)] step: Internal, nested: Limits }
    struct Profile { version: u64, #[serde(flatten)] custom: BTreeMap<String, String> }
    struct Profiles { users: BTreeMap<String, Profile> }
    struct Team { limit: u64 }
}

types! {
    pub(crate) struct Marker;
    pub(crate) struct Meters(u32);
    pub(crate) struct Pair(u8, String);
    pub(crate) struct Foreign { start: u8 }

    #[serde(rename_all = "snake_case", rename_all_fields = "UPPERCASE")]
    pub(crate) enum External {
        Unit,
        #[serde(rename = "users", alias = "Users")] Newtype(u64),
        Tuple(u8, String),
        #[serde(rename_all = "lowercase")] Struct { id: u64, #[serde(default = "five")] fee: u64 },
        Loud { id: u64 },
        #[serde(with = "as_text")] Text(u64),
        #[serde(skip_deserializing)] WriteOnly,
        #[serde(skip_serializing)] ReadOnly,
        #[serde(skip)] Local,
    }

    /// Three variants have the same fields, with different defaults.
    #[serde(tag = "type")]
    pub(crate) enum Internal {
        Deposit { amount: u64, #[serde(default)] fee: u64 },
        Withdrawal { amount: u64, #[serde(default = "five")] fee: u64 },
        Refund { amount: u64, fee: u64 },
        Transfer { to: String, amount: u64, fee: u64 },
        Adopt(Cat),
        #[serde(other)] Unknown,
    }

    #[serde(tag = "type", content = "content")]
    pub(crate) enum Adjacent {
        Unit,
        Newtype(Limits),
        Tuple(u8, bool),
        Struct { #[serde(default = "five")] limit: u64, memo: String },
        #[serde(untagged)] Other(String),
    }

    /// The first variant also fits the second.
    #[serde(untagged)]
    pub(crate) enum Outcome { Paid { order: u64 }, Refused { order: u64, missing: u64 } }
    #[serde(untagged)]
    pub(crate) enum Number { Small(u8), Large(u64), Float(f64), Signed(i64) }
    #[serde(untagged)]
    pub(crate) enum Pet { Cat(Cat), Dog(Dog) }
    #[serde(untagged)]
    pub(crate) enum Content { Text(String), Binary(Bytes) }
    pub(crate) struct Folders(BTreeMap<u32, BTreeMap<String, Content>>);

    /// Checks its references when it is loaded, and panics if a team is missing.
    #[serde(from = "StoredCompany")]
    pub(crate) struct Company { teams: BTreeMap<String, Team>, users: Vec<(u8, String)> }

    /// The default of `limit` depends on another field, and `count` is recomputed.
    #[serde(from = "StoredComputed")]
    pub(crate) struct Computed { users: Vec<u8>, fee: u64, limit: u64, count: u64 }

    /// It cannot be loaded with an empty name.
    #[serde(try_from = "String", into = "String")]
    pub(crate) struct Validated(String);

    pub(crate) struct Json { id: u64, value: Value, maybe: Option<Value> }
    pub(crate) struct Tree { #[serde(default)] id: u8, children: Vec<Tree> }
    pub(crate) enum Chain { End, Link(Box<Chain>) }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Foreign")]
struct Span {
    #[serde(default)]
    start: u8,
}

mod as_text {
    use super::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(number: &u64, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

fn lowercase<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(String::deserialize(from)?.to_lowercase())
}

#[derive(Deserialize)]
struct StoredCompany {
    teams: BTreeMap<String, Team>,
    users: Vec<(u8, String)>,
}

impl From<StoredCompany> for Company {
    fn from(StoredCompany { teams, users }: StoredCompany) -> Self {
        let is_complete = users.iter().all(|(_, team)| teams.contains_key(team));
        assert!(is_complete, "each user's team exists");
        Self { teams, users }
    }
}

#[derive(Deserialize)]
struct StoredComputed {
    users: Vec<u8>,
    #[serde(default)]
    fee: u64,
    limit: Option<u64>,
}

impl From<StoredComputed> for Computed {
    fn from(StoredComputed { users, fee, limit }: StoredComputed) -> Self {
        Self {
            count: users.len() as u64,
            limit: limit.unwrap_or(fee),
            users,
            fee,
        }
    }
}

impl TryFrom<String> for Validated {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        let name = Some(name).filter(|name| !name.is_empty());
        name.map(Self).ok_or("the name is empty")
    }
}

impl From<Validated> for String {
    fn from(name: Validated) -> Self {
        name.0
    }
}

generate! {
    [] Marker: |_source| Self;
    [] Meters: |source| Self(source.any());
    [] Pair: |source| Self(source.any(), source.any());
    [] Foreign: |source| Self { start: source.any() };
    [] IpAddr: |source| Ipv4Addr::from_bits(source.any()).into();
    [] Validated: |source| Self(source.any());
    [] External: |source| match source.below(6) {
        0 if source.below(4) == 0 => source.pick(&[Self::WriteOnly, Self::ReadOnly, Self::Local]),
        0 => Self::Unit,
        1 => Self::Newtype(source.any()),
        2 => Self::Tuple(source.any(), source.any()),
        3 => Self::Struct { id: source.any(), fee: source.any() },
        4 => Self::Loud { id: source.any() },
        _ => Self::Text(source.any()),
    };
    [] Internal: |source| {
        let (amount, fee) = (source.any(), source.pick(&[0, 5, 5, 7]));
        match source.below(6) {
            0 => Self::Deposit { amount, fee },
            1 => Self::Withdrawal { amount, fee },
            2 => Self::Refund { amount, fee },
            3 => Self::Transfer { to: source.any(), amount, fee },
            4 => Self::Adopt(source.any()),
            _ => Self::Unknown,
        }
    };
    [] Adjacent: |source| match source.below(5) {
        0 => Self::Unit,
        1 => Self::Newtype(source.any()),
        2 => Self::Tuple(source.any(), source.any()),
        3 => Self::Struct { limit: source.any(), memo: source.any() },
        _ => Self::Other(source.any()),
    };
    [] Outcome: |source| match source.any() {
        (order, None) => Self::Paid { order },
        (order, Some(missing)) => Self::Refused { order, missing },
    };
    [] Number: |source| match source.below(4) {
        0 => Self::Small(source.any()),
        1 => Self::Large(source.any()),
        2 => Self::Float(source.any()),
        _ => Self::Signed(source.any()),
    };
    [] Pet: |source| if source.any() { Self::Cat(source.any()) } else { Self::Dog(source.any()) };
    [] Content: |source| if source.any() { Self::Text(source.any()) } else { Self::Binary(source.any()) };
    [] Folders: |source| Self((0..source.count() as u32).map(|number| (number, source.any())).collect());
    [] Company: |source| {
        let teams: BTreeMap<String, Team> = source.any();
        let users = teams.keys().map(|team| (source.any(), team.clone())).collect();
        Self { teams, users }
    };
    [] Computed: |source| {
        let users: Vec<u8> = source.any();
        Self { count: users.len() as u64, users, fee: source.pick(&[0, 5, 7]), limit: source.pick(&[0, 5, 7]) }
    };
    [] Value: |source| match source.below(7) {
        0 => Self::Null,
        1 => json!(source.any::<i64>()),
        2 => json!(source.any::<f64>()),
        3 => json!(source.any::<Vec<bool>>()),
        4 => json!(source.any::<BTreeMap<String, u8>>()),
        5 => Self::Object([(source.any(), source.any())].into_iter().collect()),
        _ => (0..source.depth()).fold(json!(source.any::<String>()), |inner, _| Self::Array(vec![inner])),
    };
    [] Json: |source| Self { id: source.any(), value: source.any(), maybe: source.any() };
    [] Tree: |source| {
        let leaf = Self { id: source.any(), children: Vec::new() };
        (0..source.depth()).fold(leaf, |child, _| Self { id: source.any(), children: vec![child] })
    };
    [] Chain: |source| (0..source.depth()).fold(Self::End, |inner, _| Self::Link(Box::new(inner)));
}

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::{Value, json};

use super::*;

pub(super) trait Stored: Serialize + DeserializeOwned + PartialEq + Debug + 'static {}

impl<T: Serialize + DeserializeOwned + PartialEq + Debug + 'static> Stored for T {}

/// Declares types that can be stored.
macro_rules! types {
    ($($item:item)*) => {$(
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        $item
    )*};
}

pub(super) use types;

pub(super) fn read<T: Stored>(written: &impl Stored) -> Result<T, String> {
    decode(&encode(written).unwrap())
}

pub(super) fn fingerprint<T: Stored>(value: &T) -> u64 {
    Specimen::new(value)
        .unwrap()
        .fingerprint(Decoder::of::<T>())
        .unwrap()
}

fn yes() -> bool {
    true
}

types! {
    struct Old { credit: u64, debit: u64 }
    struct Reordered { debit: u64, credit: u64 }
    struct New { credit: u64, #[serde(default)] memo: String, debit: u64, #[serde(default = "yes")] is_open: bool }
}

const OLD: Old = Old {
    credit: 100,
    debit: 0,
};

fn new(memo: &str, is_open: bool) -> New {
    let memo = memo.to_owned();
    New {
        credit: 100,
        memo,
        debit: 0,
        is_open,
    }
}

#[test]
fn reordered_fields_and_new_fields_with_defaults_read_in_both_directions() {
    assert_eq!(
        read(&OLD),
        Ok(Reordered {
            debit: 0,
            credit: 100
        })
    );
    assert_eq!(read(&OLD), Ok(new("", true)));
    assert_eq!(read(&new("", true)), Ok(OLD));
}

#[test]
fn an_unknown_field_with_data_is_an_error_even_if_the_value_is_empty() {
    assert!(
        read::<Old>(&new("rent", true))
            .unwrap_err()
            .contains("`memo`")
    );
    assert!(
        read::<Old>(&new("", false))
            .unwrap_err()
            .contains("`is_open`")
    );
}

#[test]
fn one_record_with_data_among_many_is_enough_for_an_error() {
    let accounts = |odd| (0..2_000).map(move |id| (format!("{id}"), new("", id != odd)));
    let read = |odd| read::<HashMap<String, Old>>(&accounts(odd).collect::<HashMap<_, _>>());
    assert_eq!(read(-1).map(|all| all.len()), Ok(2_000));
    assert!(read(1_234).unwrap_err().contains("`is_open`"));
}

#[test]
fn unknown_fields_are_found_where_serde_buffers_the_input() {
    types! {
        #[serde(tag = "type")] enum Tagged<T> { Pay(T) }
        #[serde(untagged)] enum Untagged<T> { Number(u8), Other(T) }
        struct Flat<T> { id: u8, #[serde(flatten)] inner: T }
    }
    let rent = || new("rent", true);
    assert!(read::<Tagged<Old>>(&Tagged::Pay(rent())).is_err());
    assert!(read::<Untagged<Old>>(&Untagged::Other(rent())).is_err());
    assert!(
        read::<Flat<Old>>(&Flat {
            id: 1,
            inner: rent()
        })
        .is_err()
    );
    let plain = || new("", true);
    assert_eq!(read(&Tagged::Pay(plain())), Ok(Tagged::Pay(OLD)));
    assert_eq!(read(&Untagged::Other(plain())), Ok(Untagged::Other(OLD)));
}

#[test]
fn a_field_that_only_one_variant_of_a_tagged_enum_has_lost_is_found() {
    types! { #[serde(tag = "type")] enum Order<A, B> { Buy(A), Sell(B) } }
    types! { struct Short { memo: String } struct Empty {} }
    let memo = "rent".to_owned();
    let written = vec![Order::Buy(new("rent", true)), Order::Sell(Short { memo })];
    assert!(
        read::<Vec<Order<New, Empty>>>(&written)
            .unwrap_err()
            .contains("`memo`")
    );
}

#[test]
fn a_field_is_found_although_a_record_of_the_same_shape_knows_it() {
    types! {
        #[serde(tag = "type")] enum Order<A, B> { Pay(A), Refund(B) }
        struct Noted { id: u8, #[serde(default)] memo: String }
        struct Plain { id: u8 }
    }
    let noted = |memo: &str| Noted {
        id: 1,
        memo: memo.to_owned(),
    };
    let orders = |count, paid: &str, refunded: &str| {
        let pays = (0..count).map(|_| Order::Pay(noted(paid)));
        pays.chain([Order::Refund(noted(refunded))])
            .collect::<Vec<_>>()
    };
    for written in [
        orders(1, "rent", "damage"),
        orders(100, "rent", "damage"),
        orders(100, "rent", "rent"),
    ] {
        assert!(
            read::<Vec<Order<Noted, Plain>>>(&written)
                .unwrap_err()
                .contains("`memo`")
        );
    }
    // The field has moved from one variant to the other.
    let written = vec![Order::Pay(noted("rent")), Order::Refund(Plain { id: 1 })];
    assert!(
        read::<Vec<Order<Plain, Noted>>>(&written)
            .unwrap_err()
            .contains("`memo`")
    );
}

#[test]
fn a_new_default_field_is_dropped_although_another_variant_has_data_under_its_name() {
    types! {
        #[serde(tag = "type")] enum Order<B> { Pay { memo: String }, Refund(B) }
    }
    let memo = "rent".to_owned();
    let written = vec![Order::Pay { memo }, Order::Refund(new("", true))];
    assert_eq!(
        read::<Vec<Order<Old>>>(&written).map(|all| all.len()),
        Ok(2)
    );
}

#[test]
fn a_list_in_another_order_is_not_its_default() {
    fn usual() -> Vec<u8> {
        vec![1, 2]
    }
    types! { struct Ranked { credit: u64, debit: u64, #[serde(default = "usual")] regions: Vec<u8> } }
    let ranked = |regions| Ranked {
        credit: 100,
        debit: 0,
        regions,
    };
    assert_eq!(read(&ranked(usual())), Ok(OLD));
    assert!(
        read::<Old>(&ranked(vec![2, 1]))
            .unwrap_err()
            .contains("`regions`")
    );
}

#[test]
fn many_records_open_after_a_rename_and_with_a_newly_skipped_field() {
    types! {
        struct Edited { #[serde(alias = "credit")] assets: u64, #[serde(default, skip_serializing_if = "is_zero")] debit: u64 }
    }
    fn is_zero(number: &u64) -> bool {
        *number == 0
    }
    let written: Vec<_> = (0..3_000)
        .map(|credit| Old {
            credit,
            debit: credit % 2,
        })
        .collect();
    assert_eq!(
        read::<Vec<Edited>>(&written).map(|all| all[2_999].assets),
        Ok(2_999)
    );
}

/// With optional fields, one struct has many shapes. The number of tests must not grow with them.
#[test]
fn a_struct_with_many_shapes_takes_a_new_field_in_both_directions() {
    macro_rules! sparse {
        ($name:ident { $($field:ident)* } $($more:tt)*) => { types! {
            struct $name { $(#[serde(default, skip_serializing_if = "Option::is_none")] $field: Option<u8>,)* $($more)* }
        } };
    }
    sparse!(Before { a b c d e f g h i j k });
    sparse!(After { a b c d e f g h i j k } #[serde(default)] z: u8);
    let record = |bits: u32| {
        let set = ('a'..='k')
            .enumerate()
            .filter(|(at, _)| bits >> at & 1 == 1);
        let set = set.map(|(_, name)| (name.to_string(), json!(1)));
        serde_json::from_value(Value::Object(set.collect())).unwrap()
    };
    let before: Vec<Before> = (0..2_048).map(record).collect();
    let after: Vec<After> = read(&before).unwrap();
    assert_eq!(read(&after), Ok(before));
}

#[test]
fn a_field_that_only_one_of_two_equal_shapes_has_lost_is_found() {
    types! { struct Both<A, B> { first: A, second: B } }
    let written = Both {
        first: new("rent", true),
        second: new("rent", true),
    };
    assert!(
        read::<Both<New, Old>>(&written)
            .unwrap_err()
            .contains("`memo`")
    );
    assert!(
        read::<Both<Old, New>>(&written)
            .unwrap_err()
            .contains("`memo`")
    );
}

#[test]
fn a_new_struct_with_a_default_is_dropped_as_a_whole() {
    types! {
        #[derive(Default)] struct Limits { daily: u64, tags: Vec<String> }
        struct Nested { credit: u64, debit: u64, #[serde(default)] limits: Limits }
    }
    let nested = |daily| Nested {
        credit: 100,
        debit: 0,
        limits: Limits {
            daily,
            tags: Vec::new(),
        },
    };
    assert_eq!(read(&nested(0)), Ok(OLD));
    assert!(read::<Old>(&nested(5)).unwrap_err().contains("`limits`"));
}

#[test]
fn aliases_and_retired_fields_are_known_fields() {
    types! {
        struct Renamed { #[serde(alias = "credit")] assets: u64, #[serde(default, alias = "debit")] debts: u64 }
        struct Retired { #[serde(default, skip_serializing)] credit: u64, debit: u64 }
        struct Removed { debit: u64 }
    }
    assert_eq!(
        read(&OLD),
        Ok(Renamed {
            assets: 100,
            debts: 0
        })
    );
    assert_eq!(
        read(&OLD),
        Ok(Retired {
            credit: 100,
            debit: 0
        })
    );
    assert!(read::<Removed>(&OLD).unwrap_err().contains("`credit`"));
}

#[test]
fn common_types_survive() {
    types! {
        #[serde(tag = "type")] enum Host { Address { ip: IpAddr } }
        struct All {
            json: Value, set: HashSet<String>, by_pair: BTreeMap<(u8, i8), Option<f64>>, big: u128, host: Host, unit: (),
            #[serde(default, skip_serializing_if = "Option::is_none")] absent: Option<u8>,
        }
    }
    let all = All {
        json: json!({"set": [1, -2, 0.5, null, {"": {}}], "big": u64::MAX}),
        set: (0..100).map(|number| number.to_string()).collect(),
        by_pair: BTreeMap::from([((1, -1), Some(0.1)), ((2, 0), None)]),
        big: u128::MAX,
        host: Host::Address {
            ip: [10, 0, 0, 1].into(),
        },
        unit: (),
        absent: None,
    };
    let decoded: All = read(&all).unwrap();
    assert_eq!(fingerprint(&decoded), fingerprint(&all));
    assert_eq!(decoded, all);
}

#[test]
fn a_value_that_would_come_back_changed_is_refused() {
    assert!(
        encode(&Some(None::<u8>))
            .unwrap_err()
            .contains("changes when")
    );
    let deep = (0..MAX_DEPTH + 1).fold(json!(1), |inner, _| json!([inner]));
    assert!(encode(&deep).unwrap_err().contains("too deeply"));
}

#[test]
fn a_value_is_refused_even_if_its_type_ignores_the_error_of_a_part() {
    #[derive(Deserialize)]
    struct Careless(Vec<std::time::SystemTime>);
    impl Serialize for Careless {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            use serde::ser::SerializeSeq;
            let mut list = to.serialize_seq(None)?;
            (self.0.iter()).for_each(|time| drop(list.serialize_element(time)));
            list.end()
        }
    }
    let early = std::time::UNIX_EPOCH - std::time::Duration::from_secs(1);
    let error = encode(&Careless(vec![early])).unwrap_err();
    assert!(error.contains("`[0]`"), "{error}");
}

#[test]
fn the_path_to_an_error_leads_through_variants_and_past_a_type_that_ignores_it() {
    struct Careless(Result<(), std::time::SystemTime>);
    impl Serialize for Careless {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            use serde::ser::SerializeSeq;
            let mut list = to.serialize_seq(None)?;
            (0..3).for_each(|_| drop(list.serialize_element(&self.0)));
            list.end()
        }
    }
    #[derive(Serialize)]
    enum Outer<T> {
        Named { first: u8, second: Option<T> },
    }
    fn error<T: Serialize>(value: T) -> String {
        let (first, second) = (1, Some(value));
        to_bytes(&((), Outer::Named { first, second })).unwrap_err()
    }
    let early = std::time::UNIX_EPOCH - std::time::Duration::from_secs(1);
    assert!(error(early).contains("`[1].Named.second`"));
    assert!(error(Careless(Err(early))).contains("`[1].Named.second[0].Err`"));
}

#[test]
fn each_form_of_a_number_a_string_and_a_header_is_that_of_rmp_serde() {
    fn check<T: Serialize>(value: &T) {
        let bytes = to_bytes(value).unwrap();
        assert_eq!(bytes, rmp_serde::to_vec_named(value).unwrap());
        let mut cursor = Cursor::new(&bytes);
        records::depth(&mut cursor, 1, MAX_DEPTH).unwrap();
        assert_eq!(cursor.at, bytes.len());
    }
    for number in (0..64).flat_map(|bit| [(1_u64 << bit) - 1, 1 << bit]) {
        let signed = number.cast_signed();
        check(&(
            number,
            signed,
            !signed,
            signed as i8,
            number as f32,
            number as f64,
        ));
    }
    for len in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        let (text, map) = (
            "x".repeat(len),
            BTreeMap::from_iter((0..len).map(|it| (it, ()))),
        );
        check(&(bytes::Bytes::from(text.clone()), text, map, vec![true; len]));
    }
    for len in [0, 1, 2, 3, 4, 8, 16, 256, 65_536] {
        let mut bytes = Vec::new();
        rmp::encode::write_ext_meta(&mut bytes, len, 7).unwrap();
        bytes.extend((0..len).map(|_| 0));
        assert_eq!(count(&bytes), 1);
        assert_eq!(count(&bytes[..bytes.len() - 1]), 0);
    }
}

#[test]
fn a_large_value_declares_a_name_in_each_of_its_roles() {
    types! {
        #[serde(rename_all = "lowercase")] enum Step { Memo(u8), Note(Note) }
        struct Note { #[serde(skip_serializing_if = "Option::is_none")] memo: Option<u8> }
    }
    // The writer caches names only after many entries.
    let late = [None, Some(0)].map(|memo| Step::Note(Note { memo }));
    let steps = Vec::from_iter((0..2_000).map(|_| Step::Memo(1)).chain(late));
    let notes = super::Value::draft(&steps, Mode::Fast, MAX_LEVELS, Some(BTreeSet::new()))
        .unwrap()
        .notes;
    let hash = records::hash(b"memo");
    assert_eq!(notes.names.get(b"memo"), Some(&(hash, true)));
    assert_eq!(notes.skipped, Some([hash].into()));
}

#[test]
fn a_reordered_list_is_found_by_its_path_unless_it_is_a_known_set() {
    use std::collections::BTreeSet;
    let value = |roles: [u8; 2], keys: [(u8, u8); 2]| {
        let maps = keys.map(|key| BTreeMap::from([(key, 0)]));
        to_bytes(&(BTreeMap::from([("Ann Lee", roles)]), maps)).unwrap()
    };
    let (left, right) = (
        value([1, 2], [(1, 2), (2, 1)]),
        value([2, 1], [(2, 1), (1, 2)]),
    );
    let found = difference::reordered(&left, &right, "state", &BTreeSet::new());
    let paths = BTreeSet::from_iter(found.values().map(ToString::to_string));
    assert_eq!(
        Vec::from_iter(paths),
        [r#"state[0]["Ann Lee"]"#, "state[1]"]
    );
    let sets = found.into_keys().collect();
    assert!(difference::reordered(&left, &right, "state", &sets).is_empty());
}

#[test]
fn the_fingerprint_of_a_state_without_defaults_needs_no_copy() {
    let specimen = Specimen::new(&"x".repeat(100_000)).unwrap();
    let used = allocation_counter::measure(|| {
        specimen.fingerprint(Decoder::of::<String>()).unwrap();
        specimen.fields(Decoder::of::<String>(), Some(&|_| true));
    });
    assert!(used.bytes_max < 50_000, "{used:?}");
}

#[test]
fn the_fingerprint_ignores_compatible_edits_and_sees_other_data() {
    let old = fingerprint(&OLD);
    assert_eq!(
        fingerprint(&Reordered {
            debit: 0,
            credit: 100
        }),
        old
    );
    assert_eq!(fingerprint(&new("", true)), old);
    assert_ne!(fingerprint(&new("rent", true)), old);
    assert_ne!(
        fingerprint(&Old {
            credit: 0,
            debit: 100
        }),
        old
    );
    assert_ne!(fingerprint(&json!({"alice": 0})), fingerprint(&json!({})));
    let accounts = || BTreeMap::from([("alice".to_owned(), 5), ("memo".to_owned(), 0)]);
    assert_eq!(
        fingerprint(&(accounts(), OLD)),
        fingerprint(&(accounts(), new("", true)))
    );
    assert_ne!(fingerprint(&vec![0]), fingerprint(&vec![0, 0]));
}

#[test]
fn the_format_and_the_fingerprint_stay_as_they_are() {
    let document = encode(&new("", true)).unwrap();
    let (body, ids) = document.split_at(document.len() - 16);
    assert_eq!(
        body,
        b"\x84\xa6credit\x64\xa4memo\xa0\xa5debit\0\xa7is_open\xc3"
    );
    let ids: Vec<u64> = ids
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_le_bytes)
        .collect();
    assert_eq!(
        (ids, fingerprint(&OLD)),
        (
            vec![1_944_522_279_910_159_800, 7_977_345_044_870_923_450],
            15_073_752_964_574_672_040
        )
    );
}

#[test]
fn no_truncated_or_altered_document_causes_a_panic() {
    let document = encode(&vec![new("rent", true), new("", false)]).unwrap();
    for at in 0..document.len() {
        assert!(decode::<Vec<Old>>(&document[..at]).is_err());
        for byte in 0..=u8::MAX {
            let mut altered = document.clone();
            altered[at] = byte;
            let _ = decode::<Vec<Old>>(&altered);
        }
    }
}

#[test]
fn fields_that_are_computed_from_each_other_are_no_default_fields() {
    types! {
        #[serde(from = "Found")] struct Priced { credit: u64, debit: u64, net: u64, gross: u64 }
        struct Found { credit: u64, debit: u64, net: Option<u64>, gross: Option<u64> }
    }
    impl From<Found> for Priced {
        fn from(found: Found) -> Self {
            let net = found.net.or(found.gross.map(|it| it / 2)).unwrap_or(0);
            Self {
                credit: found.credit,
                debit: found.debit,
                net,
                gross: found.gross.unwrap_or(net * 2),
            }
        }
    }
    let priced = |net| Priced {
        credit: 100,
        debit: 0,
        net,
        gross: net * 2,
    };
    // The later rounds use what the process has learned.
    for net in [5, 5, 7] {
        assert!(read::<Old>(&priced(net)).unwrap_err().contains("`net`"));
        assert_eq!(read(&priced(0)), Ok(OLD));
    }
}

#[test]
fn a_type_that_denies_unknown_fields_drops_only_default_fields_that_it_does_not_know() {
    fn no() -> bool {
        false
    }
    types! {
        #[serde(deny_unknown_fields)] struct Strict { credit: u64, debit: u64 }
        struct Door { #[serde(default = "yes")] is_open: bool }
        struct OtherDoor { #[serde(default = "no")] is_open: bool }
    }
    let strict = Strict {
        credit: 100,
        debit: 0,
    };
    assert_eq!(read(&new("", true)), Ok(strict));
    let error = read::<Strict>(&new("rent", true)).unwrap_err();
    assert!(error.contains("`memo`"), "{error}");
    let written = (new("", true), Door { is_open: true });
    assert!(read::<(Strict, Door)>(&written).is_ok());
    assert!(read::<(Strict, OtherDoor)>(&written).is_err());
}

#[test]
fn entries_are_removed_from_maps_with_each_form_of_header() {
    for len in [1, 15, 16, 256, 65_536] {
        let map = BTreeMap::from_iter((0..len).map(|key: u32| (key, ())));
        let bytes = to_bytes(&map).unwrap();
        let mut cursor = Cursor::new(&bytes);
        cursor.next();
        let rest = records::remove(&bytes, vec![cursor.at]).unwrap();
        let rest: BTreeMap<u32, ()> = from_bytes(&rest).unwrap();
        assert!(rest.into_keys().eq(1..len));
    }
}

#[test]
fn the_hashes_of_fields_see_a_moved_value_and_stay_few_in_a_tree() {
    types! { struct Tree { left: Option<Box<Tree>>, right: Option<Box<Tree>> } }
    fn tree(depth: u8) -> Option<Box<Tree>> {
        let (left, right) = (tree(depth.checked_sub(1)?), tree(depth - 1));
        Some(Box::new(Tree { left, right }))
    }
    fn hashes<T: Stored>(value: &T) -> Vec<(u64, u64)> {
        let fields = Specimen::new(value)
            .unwrap()
            .fields(Decoder::of::<T>(), None);
        fields.iter().map(|it| (it.path, it.hash)).collect()
    }
    let accounts = |ann, bob| {
        let account = |credit| Old { credit, debit: 0 };
        hashes(&BTreeMap::from([(1, account(ann)), (2, account(bob))]))
    };
    assert_ne!(accounts(5, 6), accounts(6, 5));
    assert!((1..100).contains(&hashes(&tree(12)).len()));
    // Checkpoints store these numbers.
    let stored = [
        (0, 2_921_903_605_109_840_590),
        (5_607_358_515_802_970_008, 6_177_249_034_553_577_299),
        (13_463_289_242_512_388_924, 0),
    ];
    assert_eq!(accounts(5, 6), stored);
}

#[test]
fn a_lossy_decode_names_every_field_that_it_drops() {
    let document = encode(&vec![new("rent", false), new("", true)]).unwrap();
    let lost = ["memo", "is_open"].map(String::from).to_vec();
    assert_eq!(
        decode_lossy(&document, usize::MAX),
        Ok((vec![OLD, OLD], lost))
    );
}

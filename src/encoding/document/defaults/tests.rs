//! Learned defaults save decodes, and change neither digests nor the edits that a type survives.

#[path = "../../test_values/mod.rs"]
mod values;

use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Deserializer, Serialize};

use crate::encoding::digest::{digest, pair};
use crate::encoding::document::tests::{Stored, fingerprint, read, types};
use crate::encoding::document::{Decoder, Specimen, encode, streamed_hash};
use values::Any;
use values::source::Source;

thread_local!(static DECODES: Cell<usize> = const { Cell::new(0) });

fn counted<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    DECODES.set(DECODES.get() + 1);
    u64::deserialize(from)
}

fn five() -> u64 {
    5
}

#[test]
fn a_document_is_decoded_twice_once_the_defaults_are_known() {
    types! {
        struct Wide {
            #[serde(deserialize_with = "counted")] id: u64, a: u64, b: u64,
            #[serde(default)] c: u64, #[serde(default)] d: u64, #[serde(default = "five")] e: u64, f: Option<u64>,
        }
    }
    let decodes = |id| {
        DECODES.set(0);
        encode(&Wide {
            id,
            a: id,
            b: 0,
            c: id,
            d: 0,
            e: 5,
            f: None,
        })
        .unwrap();
        DECODES.get()
    };
    assert!(decodes(1) > 2);
    assert_eq!(
        std::thread::spawn(move || [2, 3].map(decodes))
            .join()
            .unwrap(),
        [2, 2]
    );
}

/// Fails if serde rewords one of the errors by which a field is known to have no default.
#[test]
fn a_field_that_serde_refuses_to_miss_is_tested_only_once() {
    types! {
        struct Required { #[serde(deserialize_with = "counted")] id: u64, a: u64 }
        #[serde(deny_unknown_fields)] struct Closed { #[serde(deserialize_with = "counted")] id: u64, #[serde(default)] a: u64 }
        #[serde(untagged)] enum Untagged { Only(Required) }
    }
    fn decodes<T: Stored>(value: fn(u64) -> T) -> usize {
        encode(&value(1)).unwrap();
        DECODES.set(0);
        encode(&value(2)).unwrap();
        DECODES.get()
    }
    assert_eq!(decodes(|id| Required { id, a: id }), 1);
    assert_eq!(decodes(|id| Closed { id, a: id }), 1);
    assert_eq!(decodes(|id| Untagged::Only(Required { id, a: id })), 1);
}

#[test]
fn variants_with_the_same_fields_keep_their_own_defaults() {
    types! {
        #[serde(tag = "type")] enum Old { A {}, B {}, C { fee: u64 } }
        #[serde(tag = "type")] enum New { A { #[serde(default)] fee: u64 }, B { #[serde(default = "five")] fee: u64 }, C { fee: u64 } }
    }
    for _ in 0..2 {
        assert_eq!(read(&New::C { fee: 0 }), Ok(Old::C { fee: 0 }));
        assert!(read::<Old>(&New::A { fee: 5 }).is_err());
        assert_eq!(read(&New::B { fee: 5 }), Ok(Old::B {}));
        assert!(read::<Old>(&New::B { fee: 0 }).is_err());
        assert_eq!(read(&New::A { fee: 0 }), Ok(Old::A {}));
    }
}

#[test]
fn a_learned_default_that_has_changed_lets_no_reader_drop_data() {
    thread_local!(static CLOCK: Cell<u64> = const { Cell::new(1) });
    fn now() -> u64 {
        CLOCK.get()
    }
    types! {
        #[derive(Default)] struct Inner { #[serde(default = "now")] at: u64 }
        struct New { #[serde(default = "first")] inner: Inner }
        struct Empty {}
        struct Old { inner: Empty }
    }
    fn first() -> Inner {
        Inner { at: 1 }
    }
    let new = |at| New {
        inner: Inner { at },
    };
    assert!(read::<Old>(&new(1)).is_ok());
    CLOCK.set(2);
    assert!(read::<Old>(&new(1)).unwrap_err().contains("`at`"));
    assert!(read::<Old>(&new(2)).is_ok());
}

#[test]
fn a_recomputed_field_can_be_dropped_whatever_its_value() {
    types! {
        struct Old { users: Vec<u8> }
        #[serde(from = "Old")] struct New { users: Vec<u8>, count: usize }
    }
    impl From<Old> for New {
        fn from(Old { users }: Old) -> Self {
            Self {
                count: users.len(),
                users,
            }
        }
    }
    for count in 0..4 {
        let old = || Old {
            users: vec![7; count],
        };
        assert_eq!(read(&New::from(old())), Ok(old()));
    }
}

#[test]
fn no_key_of_a_map_is_hidden_and_a_panic_means_no_default() {
    types! {
        struct Stored { teams: BTreeMap<String, u8>, users: Option<u8> }
        #[serde(from = "Stored")] struct Company { teams: BTreeMap<String, u8>, users: Option<u8> }
    }
    impl From<Stored> for Company {
        fn from(Stored { teams, users }: Stored) -> Self {
            DECODES.set(DECODES.get() + usize::from(!teams.contains_key("users")));
            assert!(users.is_some());
            Self { teams, users }
        }
    }
    let company = Company {
        teams: [("users".to_owned(), 1)].into(),
        users: Some(1),
    };
    fingerprint(&company);
    assert_eq!(read(&company), Ok(company));
    assert_eq!(DECODES.get(), 0);
}

/// Applies each edit that the guide calls safe to generated data.
#[test]
fn the_promised_edits_stop_no_old_node_and_raise_no_alarm() {
    types! {
        #[serde(tag = "type")] enum OldStep { Deposit { amount: u8 }, Transfer { to: String, amount: u8, fee: u64 } }
        #[serde(tag = "type")] enum NewStep { Transfer { fee: u64, amount: u8, to: String }, Deposit { amount: u8, #[serde(default)] fee: u64 } }
        struct OldAccount { id: u8, name: String }
        struct NewAccount { #[serde(rename = "name")] title: String, id: i64, #[serde(default = "five")] rank: u64, note: Option<String> }
        struct OldFlat { #[serde(flatten)] rest: BTreeMap<String, u8> }
        struct NewFlat { #[serde(flatten)] rest: BTreeMap<String, u8>, #[serde(skip_serializing_if = "Option::is_none")] more: Option<u8> }
        struct Old { users: BTreeMap<String, OldAccount>, steps: Vec<OldStep>, flat: OldFlat }
        struct New { flat: NewFlat, steps: Vec<NewStep>, users: BTreeMap<String, NewAccount>, #[serde(default)] tags: HashSet<u8> }
    }
    for seed in 0..40 {
        let mut source = Source::new(seed, "edits");
        let users = source.any::<BTreeMap<String, (u8, String)>>().into_iter();
        let step = |(amount, transfer)| match transfer {
            Some((to, fee)) => OldStep::Transfer { to, amount, fee },
            None => OldStep::Deposit { amount },
        };
        let old = Old {
            users: users
                .map(|(key, (id, name))| (key, OldAccount { id, name }))
                .collect(),
            steps: source.any::<Vec<_>>().into_iter().map(step).collect(),
            flat: OldFlat { rest: source.any() },
        };
        let new: New = read(&old).unwrap();
        assert_eq!(fingerprint(&new), fingerprint(&old), "seed {seed}");
        assert_eq!(read(&new), Ok(old), "seed {seed}");
    }
}

#[test]
fn a_default_hash_set_can_be_dropped_in_any_order() {
    fn roles() -> HashSet<char> {
        ('a'..='h').collect()
    }
    types! {
        struct Old { id: u8 }
        struct New { id: u8, #[serde(default = "roles")] roles: HashSet<char> }
    }
    let mut users = Vec::from_iter((0..5).map(|id| New { id, roles: roles() }));
    for _ in 0..2 {
        assert_eq!(read::<Vec<Old>>(&users).map(|all| all.len()), Ok(5));
    }
    users[3].roles.remove(&'a');
    assert!(read::<Vec<Old>>(&users).unwrap_err().contains("`roles`"));
}

/// For each type of the family, the digests and fingerprints of its values for the seeds 0 to 5, as release 0.1.4 computes them.
const PINNED: [u64; Any::TYPES] = [
    0x3bf9_9f34_7c68_5167,
    0xd4c0_0a17_f060_8ca6,
    0x5988_2898_1d6e_eb73,
    0x1d9d_2896_3771_d7e8,
    0x7680_e560_666c_a1b7,
    0xbbd4_6393_4d47_8992,
    0xd897_f271_1cba_e304,
    0xedec_eeed_cf75_2a98,
    0x02b6_e365_7714_6fe6,
    0x9438_ba97_efa5_977e,
    0x4992_6bd4_efa6_6d31,
    0xe6d7_beb3_3488_9d31,
    0x5ce4_748b_4e61_e12c,
    0xb08b_e07c_a332_69fc,
    0x0696_1446_3f6e_3f37,
    0x8d1e_0377_3ff1_6062,
    0x79c6_c7ea_a970_84df,
    0xc127_9335_4b30_3c81,
    0xd3ca_4523_fac4_ce57,
    0x1b8a_cf6e_5215_96a4,
    0xb030_9329_2bbe_a91f,
    0xd489_c958_57e7_568c,
    0x038b_3d5b_773d_19bb,
];

#[test]
fn digests_are_those_of_earlier_releases_whatever_was_learned() {
    let of_type = |position| {
        (0..6).fold(0, |sum, seed| {
            let value = Any::one(seed, position).1;
            let fingerprint =
                Specimen::new(&value).and_then(|it| it.fingerprint(Decoder::of::<Any>()));
            let _ = encode(&value);
            pair(sum, pair(digest(&value), fingerprint.unwrap_or_default()))
        })
    };
    for _ in 0..2 {
        assert_eq!(std::array::from_fn(of_type), PINNED);
    }
}

/// For each type of the family, the complete hashes and the hashes of the fields of its values for the seeds 0 to 5. Checkpoints store them.
const PINNED_FIELDS: [u64; Any::TYPES] = [
    0x9f8a_91fd_2eb1_afe1,
    0x0506_96b3_f993_4752,
    0x3a51_a707_ed60_ff25,
    0x4695_c81e_fdc7_3fc7,
    0x5224_de76_1e64_f1c8,
    0x1090_f3a0_b6fb_e595,
    0xc626_cf9f_c01d_281e,
    0x9554_1a9d_1202_288b,
    0x8559_6cd2_0b7b_6277,
    0x5239_280f_e16f_7ec9,
    0xc021_dc87_3297_45bb,
    0x1208_4324_3845_dd53,
    0xfa97_fe0d_eaa3_cba3,
    0xe59e_51e4_cf95_9dc4,
    0x6724_0d98_00d6_9358,
    0xbe09_7a8c_18b4_c0a5,
    0xfb37_03e8_f1d6_ed90,
    0x5694_1d25_208c_07c4,
    0x0e4f_037a_3f93_14e4,
    0x3b99_818e_349f_a158,
    0x3e38_2191_e379_a279,
    0x67f7_6dcb_9b67_2671,
    0x9e82_4f57_2bd6_1128,
];

#[test]
fn the_hashes_of_fields_stay_as_they_are_also_in_the_pass_of_a_snapshot() {
    for new in [Specimen::new, Specimen::storable] {
        let of_type = |position| {
            (0..6).fold(0, |sum, seed| {
                let value = Any::one(seed, position).1;
                let Ok(specimen) = new(&value) else {
                    return sum;
                };
                let (complete, fields) = (
                    specimen.complete().unwrap(),
                    specimen.fields(Decoder::of::<Any>(), None),
                );
                assert_eq!(specimen.complete(), Ok(complete), "both walks agree");
                let parts = fields.iter().flat_map(|it| {
                    let is_default = it.is_default.map_or(2, u64::from);
                    [it.name, it.path, it.parent, it.hash, is_default]
                });
                parts.fold(pair(sum, complete), pair)
            })
        };
        assert_eq!(std::array::from_fn(of_type), PINNED_FIELDS);
    }
}

#[test]
fn the_streamed_hash_is_the_complete_one_unless_a_map_looks_like_a_struct() {
    for (seed, position) in (0..20).flat_map(|seed| (0..Any::TYPES).map(move |it| (seed, it))) {
        let (name, value) = Any::one(seed, position);
        if let Ok(complete) = Specimen::new(&value).and_then(|it| it.complete()) {
            assert_eq!(streamed_hash(&value), Some(complete), "{name}, seed {seed}");
        }
    }
    types! {
        struct Counts { counts: BTreeMap<String, u8> }
    }
    for (key, is_equal) in [("other", true), ("counts", false)] {
        let counts = [(key.to_owned(), 0)].into();
        let value = Counts { counts };
        let complete = Specimen::new(&value).unwrap().complete().ok();
        assert_eq!(streamed_hash(&value) == complete, is_equal, "{key}");
    }
}

//! A snapshot of any value restores that value or fails, and never shows an unchanged type data that was not stored.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use support::seeds::seeds;

use super::{restore, try_snapshot};
use crate::values::Any;

thread_local! {
    /// The values and errors that a [`Watched`] has been given, other than its own text.
    static INVENTED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

const TEXT: &str = "stored";

/// Stands for an id that panics unless it is loaded from what it has stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Watched;

impl Watched {
    fn missing() -> Self {
        INVENTED.with_borrow_mut(|all| all.push("a missing field".to_owned()));
        Self
    }
}

impl Serialize for Watched {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(TEXT)
    }
}

impl<'de> Deserialize<'de> for Watched {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from);
        if !text.as_ref().is_ok_and(|text| text == TEXT) {
            INVENTED.with_borrow_mut(|all| all.push(format!("{text:?}")));
        }
        text.map(|_| Self)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Aliased {
    #[serde(alias = "Zeroth")]
    First,
    Second(Watched),
}

/// The watched parts come first, because postcard can only find out by trying that it misreads some of the family's types.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct State {
    #[serde(default = "Watched::missing")]
    owner: Watched,
    pairs: Vec<(Watched, u8)>,
    by_key: BTreeMap<Watched, Aliased>,
    unordered: HashMap<u8, Watched>,
    value: Any,
}

/// Whether 0.1.3, which used nothing but postcard, restores the state from these bytes.
fn is_restored_by_postcard(bytes: &[u8], state: &State) -> bool {
    let decoded = postcard::from_bytes::<(Option<State>, Bytes)>(bytes);
    INVENTED.take();
    decoded.is_ok_and(|(decoded, _)| decoded.as_ref() == Some(state))
}

/// Whether postcard reads the state back, and not just by accident.
fn suits_postcard(state: &State) -> bool {
    let bytes = postcard::to_vec(state).unwrap_or_default();
    let decoded = postcard::take_from_bytes::<State>(&bytes);
    INVENTED.take();
    // In `Skipped`, a zero of one field can stand in for another field that serde has skipped.
    decoded == Ok((state.clone(), &[])) && !matches!(state.value, Any::Skipped(_))
}

/// Returns the format of the snapshot, or 0 if it was refused.
async fn check(value: Any, faults: &mut Vec<&'static str>) -> u8 {
    let state = State {
        owner: Watched,
        pairs: vec![(Watched, 1)],
        by_key: [(Watched, Aliased::Second(Watched))].into(),
        unordered: (0..8).map(|key| (key, Watched)).collect(),
        value,
    };
    let suits_postcard = suits_postcard(&state);
    // These types have untagged variants with the same content, which a snapshot is documented not to tell apart.
    let is_ambiguous = matches!(state.value, Any::Pet(_) | Any::Number(_) | Any::Folders(_));
    let mut expect = |holds: bool, fault| faults.extend((!holds).then_some(fault));

    let stored = try_snapshot(state.clone()).await;
    expect(INVENTED.take().is_empty(), "invented data at a snapshot");
    let Ok(stored) = stored else {
        expect(!suits_postcard, "refused, although postcard restores it");
        return 0;
    };
    let restored = restore::<State>(stored.clone()).await;
    expect(INVENTED.take().is_empty(), "invented data at a restore");
    expect(restored.is_ok(), "cannot be restored");
    expect(
        restored.iter().all(|it| *it == state || is_ambiguous),
        "restores another state",
    );
    if suits_postcard {
        let is_readable = stored[0] == 1 && is_restored_by_postcard(&stored[1..], &state);
        expect(is_readable, "0.1.3 cannot read it");
    }
    stored[0]
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_any_value_restores_it_and_invents_nothing() {
    let mut formats = [0; 3];
    for seed in seeds(5) {
        let mut faults = BTreeMap::<_, Vec<_>>::new();
        for position in 0..Any::TYPES {
            let (name, value) = Any::one(seed, position);
            let mut found = Vec::new();
            formats[usize::from(check(value, &mut found).await)] += 1;
            for fault in found {
                faults.entry(fault).or_default().push(name);
            }
        }
        assert!(faults.is_empty(), "{faults:?}");
    }
    assert!(formats.iter().all(|count| *count > 0), "{formats:?}");
}

#[tokio::test(start_paused = true)]
async fn the_field_after_a_skipped_one_is_not_read_from_other_bytes() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Sparse {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        notes: Vec<u8>,
        owner: Watched,
    }
    let (notes, owner) = (Vec::new(), Watched);
    let state = Sparse { notes, owner };
    assert_eq!(super::opened::<Sparse>(state.clone()).await, state);
    assert_eq!(INVENTED.take(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_state_that_encodes_differently_after_a_restore_sees_no_invented_data() {
    /// Writes its text as bytes until it has been loaded, which does not change the digest.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Content {
        Text(Watched),
        Binary(Bytes),
    }
    let state = BTreeMap::from([("file".to_owned(), Content::Binary(TEXT.into()))]);
    super::opened::<BTreeMap<String, Content>>(state).await;
    assert_eq!(INVENTED.take(), [""; 0]);
}

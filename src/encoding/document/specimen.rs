//! The hashes by which a state is compared with other replicas, and with itself before a restart.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::candidates::{self, Group};
use super::records::{self, splice};
use super::{Draft, MAX_TESTS, NIL, caught, to_bytes, writer};
use crate::encoding::digest::{MAX_LEVELS, Mode};

/// How many bytes are hashed for the variants of one fingerprint, and the least and the largest number of variants.
const VARIANT_BYTES: usize = 1 << 20;
const VARIANTS: (usize, usize) = (8, 256);

/// An encoded state. Its hashes ignore types, because all releases must find the same default fields.
pub(crate) struct Specimen(Draft);

/// All hashes ignore the order of fields, of entries and of elements, and all fields that are empty.
pub(crate) struct Hashes {
    /// Also ignores the fields that have their default. So two releases agree on it even if only one of them knows a new field.
    pub(crate) fingerprint: u64,
    pub(crate) complete: u64,
    /// The fingerprints that another process can have for an equal state, because it judges some defaults differently.
    pub(crate) variants: Vec<u64>,
}

/// Fields whose default is not empty. Whether they hold it can depend on the release, on the date, or on the order of their hash sets.
struct Defaulted<'c, 'a> {
    group: Group<'c, 'a>,
    is_ignored: bool,
}

impl Specimen {
    pub(crate) fn new<T: Serialize>(value: &T) -> Result<Self, String> {
        caught(|| writer::draft(value, Mode::Fast, MAX_LEVELS)).map(Self)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Tests each field afresh, and uses nothing that the process has [`learned`](super::learned). A default can depend on other
    /// fields, so replicas that had learned it from different states would report different hashes for equal states.
    pub(crate) fn hashes<T: Serialize + DeserializeOwned>(&self) -> Result<Hashes, String> {
        let (draft, names) = (&self.0, &self.0.notes.names);
        // The fingerprint must group the fields by their bytes, as in every release.
        let (cells, shuffled) = (
            candidates::cells(draft, false)?,
            candidates::cells(draft, true)?,
        );
        let (mut equal, mut reordered) =
            (candidates::groups(&cells), candidates::groups(&shuffled));
        equal.truncate(MAX_TESTS);
        reordered.truncate(MAX_TESTS);
        reordered.retain(|it| !equal.iter().any(|other| other.values().eq(it.values())));
        let equal = equal.into_iter().map(|it| (it, true));
        let mut fields = Vec::new();
        for (group, may_be_ignored) in equal.chain(reordered.into_iter().map(|it| (it, false))) {
            if records::fingerprint(group.value, names)? != 0
                && group.can_hide()
                && let Ok(Some(is_default)) = caught(|| self.test::<T>(&group))
            {
                let is_ignored = is_default && may_be_ignored;
                fields.push(Defaulted { group, is_ignored });
            }
        }
        let variant = |flipped: &Vec<usize>| {
            let fields = fields.iter().enumerate();
            let ignored = fields.filter(|(at, it)| it.is_ignored != flipped.contains(at));
            self.hash_without(ignored.map(|(_, it)| &it.group))
        };
        let complete = self.hash_without([])?;
        let fingerprint = match fields.iter().any(|it| it.is_ignored) {
            true => variant(&Vec::new())?,
            false => complete,
        };
        let limit = (VARIANT_BYTES / self.len().max(1)).clamp(VARIANTS.0, VARIANTS.1);
        let subsets = smallest_subsets(fields.len(), limit);
        Ok(Hashes {
            fingerprint,
            complete,
            variants: subsets.iter().map(variant).collect::<Result<_, _>>()?,
        })
    }

    /// Whether the fields hold their default. `None`: they do not, and that default is empty.
    fn test<T: Serialize + DeserializeOwned>(
        &self,
        group: &Group<'_, '_>,
    ) -> Result<Option<bool>, String> {
        let filled = self.0.without::<T>(&[group])?;
        if self.0.has_digest_of(&filled) {
            return Ok(Some(true));
        }
        let with_default = records::fingerprint(&to_bytes(&filled)?, &self.0.notes.names)?;
        Ok((with_default != self.hash_without([group])?).then_some(false))
    }

    fn hash_without<'g>(
        &self,
        groups: impl IntoIterator<Item = &'g Group<'g, 'g>>,
    ) -> Result<u64, String> {
        let (body, names) = (&self.0.body, &self.0.notes.names);
        let values: Vec<_> = groups.into_iter().flat_map(Group::values).collect();
        // Splicing copies the whole state.
        match values.is_empty() {
            true => records::fingerprint(body, names),
            false => records::fingerprint(&splice(body, values, NIL), names),
        }
    }
}

/// Up to `limit` sets of numbers below `count`, the smallest first. None is empty.
fn smallest_subsets(count: usize, limit: usize) -> Vec<Vec<usize>> {
    let (mut subsets, mut next) = (vec![Vec::new()], 0);
    while subsets.len() <= limit
        && let Some(base) = subsets.get(next).cloned()
    {
        let first = base.last().map_or(0, |last| last + 1);
        subsets.extend((first..count).map(|added| [&base[..], &[added]].concat()));
        next += 1;
    }
    subsets.into_iter().skip(1).take(limit).collect()
}

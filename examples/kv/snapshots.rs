//! Decides when a snapshot is worth the cost of writing it.

/// The least distance between two snapshots, without a setting.
const ENTRIES: u64 = 10_000;
const BYTES: u64 = 64 << 20;

/// How often a snapshot is made. Without a setting, only when it frees enough. So an import of new keys is written once.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Snapshots {
    pub(crate) entries: Option<u64>,
    pub(crate) bytes: Option<u64>,
}

/// The growth of the log since the last attempt at a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    /// The size of the state then, and now.
    pub(crate) state_before: u64,
    pub(crate) state: u64,
}

impl Snapshots {
    pub(crate) fn is_due(self, growth: Growth) -> bool {
        let outdated = (growth.state_before + growth.bytes).saturating_sub(growth.state);
        // The snapshot frees as much as it writes, or it frees some and the log has grown by as much.
        let is_worth = outdated >= growth.state
            || growth.bytes >= growth.state && outdated >= growth.state / 8;
        let reaches = |count: u64, setting: Option<u64>, least: u64| match setting {
            Some(setting) => count >= setting,
            None => count >= least && is_worth,
        };
        reaches(growth.entries, self.entries, ENTRIES) || reaches(growth.bytes, self.bytes, BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_when_it_frees_enough_or_a_setting_asks_for_it() {
        for (load, setting, entries, [bytes, state_before, state], is_due) in [
            ("an import", None, 20_000, [900, 0, 900], false),
            ("overwritten import", None, 900, [1_100, 0, 900], true),
            ("a setting", Some(20_000), 20_000, [900, 0, 900], true),
            ("half overwritten", None, 20_000, [450, 900, 900], false),
            ("all overwritten", None, 900, [900, 900, 900], true),
            ("half deleted", None, 20_000, [1, 900, 450], true),
            ("little written", None, 900, [9, 1, 1], false),
        ] {
            let snapshots = Snapshots {
                entries: setting,
                bytes: None,
            };
            let growth = Growth {
                entries,
                bytes: bytes << 20,
                state_before: state_before << 20,
                state: state << 20,
            };
            assert_eq!(snapshots.is_due(growth), is_due, "{load}");
        }
    }
}

//! The columns of the table, and when a result is clearly worse than another.

use std::fmt;

/// What happens from the cause until 4 s after the work has moved, for at most 40 s.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Score {
    /// Milliseconds until the work runs on another replica. 40000: it has not moved. 0: the row has no cause.
    pub(super) moved: u64,
    /// The longest pause of the job or of a share, in milliseconds.
    pub(super) pause: u64,
    /// How often the leader's job has started.
    pub(super) starts: u64,
    /// How many jobs of shares were cancelled.
    pub(super) cancelled: u64,
    /// How many writes the register has accepted.
    pub(super) writes: u64,
}

/// A value is clearly worse if it exceeds this percentage of the accepted value, plus this margin.
const COLUMNS: [(&str, u64, u64); 5] = [
    ("moved", 125, 500),
    ("pause", 125, 250),
    ("starts", 125, 1),
    ("cancelled", 100, 0),
    ("writes", 200, 5),
];

impl Score {
    pub(super) fn header() -> String {
        COLUMNS.map(|(name, ..)| name).join("\t")
    }

    pub(super) fn parse(text: &str) -> Self {
        let values: Vec<u64> = text.split('\t').map(|it| it.parse().expect(text)).collect();
        let [moved, pause, starts, cancelled, writes] = values.try_into().expect(text);
        Self {
            moved,
            pause,
            starts,
            cancelled,
            writes,
        }
    }

    fn values(self) -> [u64; 5] {
        [
            self.moved,
            self.pause,
            self.starts,
            self.cancelled,
            self.writes,
        ]
    }

    /// Describes each column that is clearly worse than in `accepted`.
    pub(super) fn losses(self, accepted: Self) -> Vec<String> {
        let pairs = accepted.values().into_iter().zip(self.values());
        (pairs.zip(COLUMNS))
            .filter(|((old, new), (_, percent, margin))| *new > old * percent / 100 + margin)
            .map(|((old, new), (name, ..))| format!("{name} {old} -> {new}"))
            .collect()
    }
}

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.values().map(|it| it.to_string()).join("\t"))
    }
}

#[test]
fn each_column_is_worse_only_beyond_its_tolerance() {
    let losses = |text| Score::parse(text).losses(Score::parse("1000\t1000\t4\t1\t10"));
    assert!(losses("1750\t1500\t6\t1\t25").is_empty());
    assert_eq!(losses("1751\t1501\t7\t2\t26").len(), 5);
}

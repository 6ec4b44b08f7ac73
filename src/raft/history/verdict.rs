//! [`Verdict`]: the result of the current comparison for one member, and its form in a question of the survey.

use super::Digest;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::raft) struct Verdict {
    pub(in crate::raft) finding: Finding,
    /// `false` while new rules are waiting, whose new fields can make equal states look different.
    pub(super) binds: bool,
    /// The hash that `finding` describes, without the [bits](FLAGS) for which a question has no room.
    hash: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::raft) enum Finding {
    /// The leader judges nobody, because its comparisons are disabled. There is no hash.
    Never = 0,
    /// The leader has not judged this member yet. The hash is the leader's own.
    #[default]
    Pending = 1,
    /// The hash is that of a majority.
    Majority = 2,
    /// The states differ, and none has a majority. The hash is the leader's own.
    Split = 3,
}

/// In a question, the finding and `binds` take the place of the lowest bits of the hash.
const FINDING: u64 = 0b011;
const BINDS: u64 = 0b100;
const FLAGS: u64 = FINDING | BINDS;

impl Verdict {
    pub(in crate::raft) const NEVER: Self = Self::new(Finding::Never, 0, false);

    /// A member of 0.3 ignores a verdict against it that names a lower hash.
    pub(in crate::raft) const MIN_HASH: u64 = FLAGS + 1;

    pub(in crate::raft) const fn new(finding: Finding, hash: u64, binds: bool) -> Self {
        Self {
            finding,
            binds,
            hash: hash & !FLAGS,
        }
    }

    /// Whether the leader has judged the member.
    pub(in crate::raft) fn is_decided(self) -> bool {
        matches!(self.finding, Finding::Majority | Finding::Split)
    }

    /// Whether the verdict names a hash of this digest.
    pub(super) fn names(self, digest: &Digest) -> bool {
        digest.hashes().any(|it| it & !FLAGS == self.hash)
    }

    /// The number that travels as the commit index of a question.
    pub(in crate::raft) fn encode(self) -> u64 {
        self.hash | if self.binds { BINDS } else { 0 } | self.finding as u64
    }

    pub(in crate::raft) fn decode(number: u64) -> Self {
        let finding = match number & FINDING {
            _ if number == 0 => Finding::Never,
            2 => Finding::Majority,
            3 => Finding::Split,
            _ => Finding::Pending,
        };
        Self::new(finding, number, number & BINDS != 0)
    }
}

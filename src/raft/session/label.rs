//! A label that travels in the session table, because a snapshot has no spare field.
//!
//! The label is the only answer of a reserved session, which every release keeps without ever using it.

use std::io::{self, Read};

use bytes::Bytes;

use super::encoding::WITH_RULES;
use super::table::{SessionState, Sessions};

/// The session's id, and the index of its newest entry. No entry of a log has this index, and no other session this id.
const RESERVED: u64 = u64::MAX;

/// No release has written a longer label.
const MAX_LEN: u64 = 1 << 10;

impl Sessions {
    /// Replaces the label. In a full table, it evicts a session, as opening one does.
    pub(crate) fn set_label(&mut self, label: Bytes) {
        self.remove(RESERVED);
        self.make_room();
        let mut state = SessionState {
            last_used: RESERVED,
            ..SessionState::default()
        };
        state.insert(1, label);
        self.insert(RESERVED, state);
    }

    pub(crate) fn label(&self) -> Option<&[u8]> {
        Some(self.get(RESERVED)?.answers.get(&1)?)
    }

    /// Finds the rules and the label in [encoded](super::encoding) sessions, in constant memory and whatever their limits and rules.
    pub(crate) fn read_label(from: &mut impl Read) -> io::Result<(u32, Option<Vec<u8>>)> {
        fn numbers<const N: usize>(from: &mut impl Read) -> io::Result<[u64; N]> {
            let mut bytes = [[0; 8]; N];
            from.read_exact(bytes.as_flattened_mut())?;
            Ok(bytes.map(u64::from_le_bytes))
        }
        let mut version = [0];
        from.read_exact(&mut version)?;
        let [rules] = if version == [WITH_RULES] {
            numbers(from)?
        } else {
            [0]
        };
        let rules = u32::try_from(rules).unwrap_or(u32::MAX);
        let [_, _, _, sessions] = numbers(from)?;
        for _ in 0..sessions {
            let [id, _, _, answers] = numbers(from)?;
            for _ in 0..answers {
                let [_, len] = numbers(from)?;
                let mut answer = from.by_ref().take(len);
                if id == RESERVED && len <= MAX_LEN {
                    let mut label = Vec::new();
                    return answer.read_to_end(&mut label).map(|_| (rules, Some(label)));
                }
                io::copy(&mut answer, &mut io::sink())?;
            }
        }
        Ok((rules, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Batch, Session, SessionLimits};

    #[test]
    fn a_label_fits_a_full_table_and_is_found_in_its_bytes() {
        let limits = SessionLimits::default().sessions(3);
        for opened in 0..=4 {
            let mut sessions = Sessions::new(limits);
            let log = Batch::of_proposals(1, 1, vec![Session::open(); opened + 1]).unwrap();
            for entry in log.entries().take(opened) {
                sessions.apply(&entry, |data| data).unwrap();
            }
            let read = |it: &Sessions| Sessions::read_label(&mut &*it.encode()).unwrap().1;
            assert_eq!((sessions.label(), read(&sessions)), (None, None));
            sessions.set_label("old".into());
            sessions.set_label("new".into());
            let decoded = Sessions::decode(limits, &sessions.encode()).unwrap();
            assert_eq!(decoded.label().unwrap(), b"new");
            assert_eq!(read(&sessions).unwrap(), b"new");
        }
    }
}

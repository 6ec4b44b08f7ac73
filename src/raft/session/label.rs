//! A label that travels in the session table of a backup.
//!
//! The format of backups has no spare field, and 0.1.14 must still restore them. So the label is the only answer of a reserved session,
//! which that release keeps without ever using it.

use bytes::Bytes;

use super::table::{SessionState, Sessions};

/// The session's id, and the index of its newest entry. No entry of a log has this index, and no other session this id.
const RESERVED: u64 = u64::MAX;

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

    pub(crate) fn take_label(&mut self) -> Option<Bytes> {
        self.remove(RESERVED)?.answers.remove(&1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Batch, Session, SessionLimits};

    #[test]
    fn a_label_fits_a_full_table_and_leaves_no_trace() {
        let limits = SessionLimits::default().sessions(3);
        for opened in 0..=4 {
            let mut sessions = Sessions::new(limits);
            let log = Batch::of_proposals(1, 1, vec![Session::open(); opened + 1]).unwrap();
            for entry in log.entries().take(opened) {
                sessions.apply(&entry, |data| data).unwrap();
            }
            let mut labeled = sessions.clone();
            labeled.set_label("old".into());
            labeled.set_label("new".into());
            let mut decoded = Sessions::decode(limits, &labeled.encode()).unwrap();
            assert_eq!(decoded.take_label().unwrap(), "new");
            sessions.make_room();
            assert_eq!(decoded, sessions, "{opened}");
        }
    }
}

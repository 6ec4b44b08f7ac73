//! The messages of clients and operators, with any bytes. Whatever nodes report, the status is consistent in itself.

use streamraft::replicated::{__decode_messages, Role};

pub(crate) fn check(data: &[u8]) {
    let Some(status) = __decode_messages(data) else {
        return;
    };
    assert!(status.members.is_sorted_by(|a, b| a.id < b.id));
    assert!(status.leader.is_none() || status.recover_from.is_none());
    let leaders = status.members.iter().filter(|it| it.role == Role::Leader);
    assert!(leaders.map(|it| &it.id).eq(&status.leader));
    for member in &status.members {
        assert_eq!(member.is_ready, member.reason.is_none());
        assert!(member.answers || !member.is_ready && member.lag.is_none());
    }
}

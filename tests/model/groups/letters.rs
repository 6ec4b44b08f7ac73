//! Messages between machines, and which of them can no longer have any effect.

use streamraft::MessageKind;
use streamraft::groups::LinkMessage;

use crate::groups::machine::Machine;
use crate::letters::Letter;

impl Letter {
    pub(crate) fn kind(&self) -> &MessageKind<u8> {
        &self.message.kind
    }

    pub(crate) fn is_answer_to_a_beat(&self) -> bool {
        matches!(
            self.kind(),
            MessageKind::Link(LinkMessage::HeartbeatResponse(_))
        )
    }

    /// Whether the message belongs to a link, not to a group's election.
    pub(crate) fn is_of_link(&self) -> bool {
        matches!(
            self.kind(),
            MessageKind::Link(
                LinkMessage::Heartbeat(_)
                    | LinkMessage::HeartbeatResponse(_)
                    | LinkMessage::Attach(_)
                    | LinkMessage::Attached(_)
            )
        )
    }

    /// Whether the receiver, `machine`, has no use for the letter in this or any later state: the letter does no more than any
    /// noise in its group. Link messages are never considered spent. Neither are responses to a heartbeat, because they make a
    /// leader ask again.
    pub(crate) fn is_spent_on(&self, machine: &Machine) -> bool {
        !self.is_of_link()
            && !matches!(self.kind(), MessageKind::HeartbeatResponse { .. })
            && self.is_spent_at(&machine.groups[usize::from(self.key)].standing)
    }
}

//! How the messages of many groups wait for a slow peer, and how they are encoded.

use std::fmt::Debug;
use std::hash::Hash;

use crate::transport::driver::over::NodeMessage;
use crate::types::message::{
    Command, Inbound, LinkMessage, Message, MessageKind, Payload, Queueing,
};

impl<K, I> Payload for (K, Message<I>)
where
    K: Clone + Eq + Hash + Debug,
{
    /// The group and a slot. Messages for all groups of a link have no group.
    type Key = (Option<K>, u8);

    /// Keeps only the latest message of each kind. Each group can have one request, one response, and one of each
    /// attachment message pending. Each link can have one heartbeat and one response pending.
    fn queueing(&self) -> Queueing<(Option<K>, u8)> {
        let (key, message) = self;
        let of_group = Some(key.clone());
        Queueing::Latest(match &message.kind {
            MessageKind::Link(LinkMessage::Heartbeat(_)) => (None, 0),
            MessageKind::Link(LinkMessage::HeartbeatResponse(_)) => (None, 1),
            MessageKind::Link(LinkMessage::Attach(_)) => (of_group, 2),
            MessageKind::Link(LinkMessage::Attached(_)) => (of_group, 3),
            kind => (of_group, kind.slot() as u8),
        })
    }
}

impl<K, I> NodeMessage for (K, Message<I>)
where
    Self: Payload,
{
    fn is_timeout_now(&self) -> bool {
        self.1.is_timeout_now()
    }
}

impl<K, I> From<(K, Command<I>)> for Inbound<I, (K, Message<I>), (K, Command<I>)> {
    fn from(command: (K, Command<I>)) -> Self {
        Self::FromSelf(command)
    }
}

#[cfg(feature = "codec")]
mod bytes {
    use std::fmt::Debug;
    use std::hash::Hash;

    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use crate::codec::{CodecError, Reader, Wire, Writer};
    use crate::types::id::Id;
    use crate::types::message::Message;

    impl<K, I> Wire for (K, Message<I>)
    where
        K: Clone + Debug + Eq + Hash + Serialize + DeserializeOwned + 'static,
        I: Id + Serialize + DeserializeOwned,
    {
        const NAME: &'static str = "groups";

        /// Returns a report that applies to all groups, regardless of this message's group.
        fn disconnected(&self, exited: bool) -> Option<Self> {
            Some((self.0.clone(), Message::disconnected(exited)))
        }

        // Each group has a cluster id of its own, so a message says nothing about its sender's other groups.
        fn expects_answer(&self) -> bool {
            self.1.expects_answer()
        }

        fn encode(&self, to: &mut Writer<'_>) -> Result<(), CodecError> {
            let (key, message) = self;
            to.value(key)?;
            message.encode(to)
        }

        fn decode(from: &mut Reader<'_>) -> Result<Self, CodecError> {
            Ok((from.value()?, Message::decode(from)?))
        }
    }
}

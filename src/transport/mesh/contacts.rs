//! Follows the [`Contacts`] of a node that discovers its peers at run time.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Mesh;
use crate::codec::Wire;
use crate::id::Id;
use crate::message::Contacts;

impl<I: Id + Serialize + DeserializeOwned, M: Wire> Mesh<I, M> {
    /// Replaces the secrets and the peers.
    pub(super) fn set_contacts(&mut self, contacts: &Contacts<I>) {
        let wanted = contacts.peers.as_slice();
        #[cfg(feature = "file")]
        let wanted = {
            self.set_secrets(&contacts.secrets);
            // Without a secret, every handshake would fail and only lengthen the backoff.
            if self.lacks_secret() { &[] } else { wanted }
        };
        let known = self.peers().map(|(id, _)| id);
        let former = known.filter(|id| wanted.iter().all(|(it, _)| it != *id));
        self.former_contacts = former.cloned().collect();
        self.remove_former_contacts();
        for (id, address) in wanted {
            if self.peers().all(|(it, _)| it != id) {
                self.insert_peer(id.clone(), address.to_string());
            }
        }
    }

    /// A former contact is not dialled again, but keeps a connection that works. A replica that is no longer a standby still follows
    /// the leader, and would miss heartbeats if the leader closed their connection.
    pub(super) fn remove_former_contacts(&mut self) {
        let peers = &mut self.peers;
        self.former_contacts.retain(|id| {
            let is_connected = peers.get(id).is_some_and(|it| it.is_connected());
            if !is_connected {
                peers.remove(id);
            }
            is_connected
        });
    }
}

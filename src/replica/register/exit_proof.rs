//! Where a leader runs, and the proof that its process has ended.
//!
//! Each process keeps a Unix socket that has a name but no file. Linux frees the name when it has ended the process, and never before.
//! Such a name counts in one network namespace, so only a process in the same one can tell. A namespace that is gone has no processes,
//! so it does not matter that its number is used again. On other systems, and without `/proc`, nothing is proven.

use crate::register_election::record::{PLACE, digest};
use crate::register_election::{Record, ReplicaId};

/// The network namespace of this process, and its socket there.
pub(super) struct ExitProof {
    namespace: String,
    socket: String,
}

impl ExitProof {
    /// The field of a record that says where its leader `me` runs, as JSON.
    pub(super) fn mark(&self, me: &ReplicaId) -> String {
        format!("\"{} {}\"", self.digest(me, me), self.socket)
    }

    /// An older release keeps the field of the leader before it, so the digest covers whom the field is about. It also covers the host,
    /// because copies of a running machine differ in little else.
    fn digest(&self, me: &ReplicaId, leader: &ReplicaId) -> String {
        let host = me.address.rsplit_once(':').map(|(host, _)| host);
        digest((&self.namespace, host, leader))
    }

    /// The leader of this record, if it ran here and its process has certainly ended.
    pub(super) fn ended<'a>(
        &self,
        me: &ReplicaId,
        record: &'a Record<ReplicaId>,
    ) -> Option<&'a ReplicaId> {
        let leader = record.leader.as_ref().filter(|leader| *leader != me)?;
        let (place, socket) = record.more.get(PLACE)?.trim_matches('"').split_once(' ')?;
        // A thread can move to another namespace. There it would not find its own process either.
        let is_here = place == self.digest(me, leader) && system::has(&self.socket)?;
        (is_here && !system::has(socket)?).then_some(leader)
    }
}

pub(super) use system::here;

#[cfg(target_os = "linux")]
mod system {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::sync::OnceLock;
    use std::{fs, io};

    use super::{ExitProof, digest};
    use crate::clock::seed;

    /// The place of this process. Only the end of the process closes the socket, because a dropped replica's work may still run.
    pub(in crate::replica::register) fn here() -> Option<&'static ExitProof> {
        static HERE: OnceLock<Option<(ExitProof, UnixDatagram)>> = OnceLock::new();
        HERE.get_or_init(open).as_ref().map(|(place, _)| place)
    }

    fn open() -> Option<(ExitProof, UnixDatagram)> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        // A container may have an empty file in its place.
        let boot = boot.filter(|id| !id.trim().is_empty())?;
        // Machines that resume from one snapshot have the same boot id. Each sets its clock then, which moves the date of its boot.
        let counters = fs::read_to_string("/proc/stat").ok()?;
        let date = counters.lines().find(|line| line.starts_with("btime"));
        let network = fs::read_link("/proc/thread-self/ns/net").ok()?;
        let place = ExitProof {
            namespace: digest((boot, date, network)),
            socket: digest(seed()),
        };
        let socket = UnixDatagram::bind_addr(&address(&place.socket)?).ok()?;
        Some((place, socket))
    }

    fn address(socket: &str) -> Option<SocketAddr> {
        SocketAddr::from_abstract_name(format!("streamraft/{socket}")).ok()
    }

    /// Whether a process has the socket with this name. `None`: that is unknown. Nothing is sent, so this never blocks.
    pub(super) fn has(socket: &str) -> Option<bool> {
        let asking = UnixDatagram::unbound().ok()?;
        match asking.connect_addr(&address(socket)?) {
            Ok(()) => Some(true),
            Err(error) => (error.kind() == io::ErrorKind::ConnectionRefused).then_some(false),
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub(in crate::replica::register) const fn here() -> Option<&'static super::ExitProof> {
        None
    }

    pub(super) const fn has(_socket: &str) -> Option<bool> {
        None
    }
}

#[cfg(test)]
mod tests {
    #[cfg(target_os = "linux")]
    #[test]
    fn only_a_closed_socket_of_this_leader_in_this_place_is_a_proof() {
        use super::*;

        let seat = |id: &str, address: &str| ReplicaId {
            id: id.parse().unwrap(),
            address: address.into(),
        };
        let (me, old) = (seat("pod.2", "10.0.0.1:2"), seat("pod.1", "10.0.0.1:1"));
        let here = here().unwrap();
        let closed = |namespace: &str| ExitProof {
            namespace: namespace.to_owned(),
            socket: "closed".to_owned(),
        };
        let proves = |place: &ExitProof, leader: &ReplicaId, mark: String| {
            let mut record = Record::first(false, std::time::Duration::ZERO);
            record.leader = Some(leader.clone());
            record.more.insert(PLACE.to_owned(), mark);
            place.ended(&me, &record).is_some()
        };
        let gone = closed(&here.namespace);
        assert!(proves(here, &old, gone.mark(&old)));
        assert!(!proves(here, &old, here.mark(&old)), "it runs");
        assert!(!proves(here, &old, closed("elsewhere").mark(&old)));
        assert!(
            !proves(&gone, &old, gone.mark(&old)),
            "this thread has moved"
        );
        let copy = seat("pod.1", "10.0.0.2:1");
        assert!(
            !proves(here, &copy, gone.mark(&copy)),
            "a copy of this machine"
        );
        let next = seat("pod.3", "10.0.0.1:1");
        assert!(
            !proves(here, &next, gone.mark(&old)),
            "an older release has kept the field"
        );
    }
}

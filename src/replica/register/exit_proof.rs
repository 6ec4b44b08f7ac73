//! The exit proof: asks the kernel whether a leader on the same host has exited, so that its successor need not wait for the lease.
//!
//! Each process binds an abstract Unix socket, and a leader writes its name into the record. Linux frees that name when the process has
//! exited, and never before, not even while it is frozen. The name is visible in one network namespace, so only a process in the same
//! namespace can check it. The number of a namespace can be reused, but only after all its processes have exited. On other systems, and
//! without `/proc`, there is no proof.

use std::time::{Duration, Instant};

use crate::register_election::record::{PLACE, digest};
use crate::register_election::{Election, Record, ReplicaId};
use crate::runtime::clock::now;

/// The kernel may close the connections of an exiting process before it frees the socket's name. So a check that follows the loss of a
/// connection is repeated after this time.
const RECHECK_DELAY: Duration = Duration::from_millis(20);

/// Decides when to look for the proof. A check costs system calls, so it is skipped while the leader is connected.
pub(super) struct ExitWatch {
    /// The leader, if it has sent a message and its connection has not ended since.
    connected: Option<ReplicaId>,
    recheck_at: Option<Instant>,
}

impl ExitWatch {
    /// Also makes the election publish this process's socket whenever it leads, and tells it the machine.
    pub(super) fn new(me: &ReplicaId, election: &mut Election<ReplicaId>) -> Self {
        if let Some(here) = here() {
            election.set_exit_proof(here.field(me));
            election.set_machine(here.machine);
        }
        Self {
            connected: None,
            recheck_at: None,
        }
    }

    pub(super) fn on_message(&mut self, from: &ReplicaId, election: &Election<ReplicaId>) {
        let leader = election.record().and_then(|it| it.leader.as_ref());
        if leader == Some(from) && self.connected.as_ref() != leader {
            self.connected = leader.cloned();
        }
    }

    pub(super) fn on_disconnect(&mut self, peer: &ReplicaId) {
        if self.connected.take_if(|leader| leader == peer).is_some() {
            self.recheck_at = Some(now() + RECHECK_DELAY);
        }
    }

    /// Resumes checking until the leader's next message, because not every transport reports lost connections.
    pub(super) fn check_again(&mut self) {
        self.connected = None;
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.recheck_at
    }

    /// The leader, if its process has certainly exited and the election does not know that yet.
    pub(super) fn exited_leader(
        &mut self,
        me: &ReplicaId,
        election: &Election<ReplicaId>,
    ) -> Option<ReplicaId> {
        self.recheck_at.take_if(|at| *at <= now());
        let record = election.record()?;
        if record.leader == self.connected || election.has_exited(record.leader.as_ref()?) {
            return None;
        }
        here()?.exited_leader(me, record).cloned()
    }
}

fn here() -> Option<&'static ExitProof> {
    // Simulated replicas share this process, but stand for processes on different hosts.
    #[cfg(feature = "sim")]
    if crate::runtime::clock::script::date().is_some() {
        return None;
    }
    system::here()
}

/// The network namespace of this process, and the name of its socket there.
struct ExitProof {
    /// A digest of the boot id, which all containers on one machine share.
    machine: u64,
    namespace: String,
    socket: String,
}

impl ExitProof {
    /// The field of a record that says where its leader `me` runs, as JSON.
    fn field(&self, me: &ReplicaId) -> String {
        format!("\"{} {}\"", self.digest(me, me), self.socket)
    }

    /// The digest covers the leader's id, so that the field counts only for the leader that has written it. It covers the host's
    /// address, because clones of a running virtual machine differ in little else.
    fn digest(&self, me: &ReplicaId, leader: &ReplicaId) -> String {
        let host = me.address.rsplit_once(':').map(|(host, _)| host);
        digest((&self.namespace, host, leader))
    }

    /// The leader of this record, if it ran in this namespace and its process has certainly exited.
    fn exited_leader<'a>(
        &self,
        me: &ReplicaId,
        record: &'a Record<ReplicaId>,
    ) -> Option<&'a ReplicaId> {
        let leader = record.leader.as_ref().filter(|leader| *leader != me)?;
        let (digest, socket) = record.more.get(PLACE)?.trim_matches('"').split_once(' ')?;
        // This thread may have moved to another namespace, where a running leader's socket is missing too. Then so is our own.
        let is_here = digest == self.digest(me, leader) && system::has(&self.socket)?;
        (is_here && !system::has(socket)?).then_some(leader)
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::sync::OnceLock;
    use std::{fs, io};

    use super::{ExitProof, digest};
    use crate::register_election::record::hash;
    use crate::runtime::clock::seed;

    /// The proof of this process. The socket stays open until the process exits, because the work of a dropped replica may still run.
    pub(super) fn here() -> Option<&'static ExitProof> {
        static HERE: OnceLock<Option<(ExitProof, UnixDatagram)>> = OnceLock::new();
        HERE.get_or_init(open).as_ref().map(|(proof, _)| proof)
    }

    #[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
    fn open() -> Option<(ExitProof, UnixDatagram)> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
        // A container may mask this file with an empty one, and then all hosts would look alike.
        let boot = boot.filter(|id| !id.trim().is_empty())?;
        // Machines that resume from one snapshot have the same boot id. Each sets its clock then, which changes its boot time.
        let counters = fs::read_to_string("/proc/stat").ok()?;
        let date = counters.lines().find(|line| line.starts_with("btime"));
        let network = fs::read_link("/proc/thread-self/ns/net").ok()?;
        let proof = ExitProof {
            machine: hash(&boot),
            namespace: digest((boot, date, network)),
            socket: digest(seed()),
        };
        let socket = UnixDatagram::bind_addr(&address(&proof.socket)?).ok()?;
        Some((proof, socket))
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
    pub(super) const fn here() -> Option<&'static super::ExitProof> {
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
    fn only_a_closed_socket_of_this_leader_in_this_namespace_is_a_proof() {
        use super::*;

        let replica = |id: &str, address: &str| ReplicaId {
            id: id.parse().unwrap(),
            address: address.into(),
        };
        let (me, old) = (
            replica("pod.2", "10.0.0.1:2"),
            replica("pod.1", "10.0.0.1:1"),
        );
        let here = system::here().unwrap();
        let closed = |namespace: &str| ExitProof {
            machine: 0,
            namespace: namespace.to_owned(),
            socket: "closed".to_owned(),
        };
        let proves = |proof: &ExitProof, leader: &ReplicaId, field: String| {
            let mut record = Record::first(false, Duration::ZERO);
            record.leader = Some(leader.clone());
            record.more.insert(PLACE.to_owned(), field);
            proof.exited_leader(&me, &record).is_some()
        };
        let gone = closed(&here.namespace);
        assert!(proves(here, &old, gone.field(&old)));
        assert!(!proves(here, &old, here.field(&old)), "it runs");
        assert!(!proves(here, &old, closed("elsewhere").field(&old)));
        assert!(
            !proves(&gone, &old, gone.field(&old)),
            "this thread has moved"
        );
        let copy = replica("pod.1", "10.0.0.2:1");
        assert!(
            !proves(here, &copy, gone.field(&copy)),
            "a copy of this machine"
        );
        let next = replica("pod.3", "10.0.0.1:1");
        assert!(
            !proves(here, &next, gone.field(&old)),
            "the field is that of another leader"
        );
    }
}

//! The inputs of a node as methods, for an owner that does not use the sink.

use super::TinyRaft;
use crate::types::error::Error;
use crate::types::id::Id;
use crate::types::message::{Command, Inbound, Message};

impl<I: Id> TinyRaft<I> {
    /// Handles a message from another node, as the sink does for [`Inbound::FromNode`]. An invalid message is discarded
    /// and counted in [`stats`](Self::stats). Has no effect once the node has stopped.
    pub fn on_receive(&mut self, from: I, message: Message<I>) {
        self.put_or_ignore(Inbound::FromNode(from, message));
    }

    /// Requests a new list of voters, in any order. The leader changes one voter at a time, and any other voter
    /// forwards the request to the leader. A request supersedes those that its node has heard of. Of two requests on
    /// different nodes within one round trip, the first to reach the leader wins, and the other node logs a warning. A list that
    /// equals this node's [`target`](crate::NodeState::target) changes nothing. During a handover, a request waits for the next leader.
    ///
    /// Pass only complete lists, including the id of a witness, and prefer a voter that stays. A node that removes itself can correct
    /// its list only briefly:
    ///
    /// - A follower holds the list back until its next heartbeat response. If its process exits before it has either seen its removal
    ///   or [stopped](Self::stop) the node and sent the last messages, the request is lost.
    /// - A leader starts to hand over after one round trip, and then refuses further lists unless that handover seems stuck. If the
    ///   successor takes over after all, the leader drops such a list with a warning.
    ///
    /// A change needs a majority of the current voters, so remove nodes before you stop them. [`force_nodes`](Self::force_nodes)
    /// recovers from a majority that is lost for good.
    ///
    /// `Ok` means that the request was accepted, not that it is complete. Await [`Leadership::wait_for_voters`](crate::Leadership::wait_for_voters) before you stop a
    /// removed node. [`NodeState::voters`](crate::NodeState::voters), [`target`](crate::NodeState::target) and [`waiting_for`](crate::NodeState::waiting_for) show the progress.
    ///
    /// # Errors
    /// Fails if the list is empty, has a duplicate id or too many nodes, or if the node has stopped. Returns
    /// [`Error::NoSay`] if this node is not a voter or is about to leave the cluster.
    pub fn set_nodes(&mut self, nodes: impl IntoIterator<Item = I>) -> Result<(), Error> {
        self.put(Inbound::FromSelf(Command::SetNodes(
            nodes.into_iter().collect(),
        )))
    }

    /// Recovers a cluster that has permanently lost its majority. The given nodes become the voters immediately,
    /// without consensus.
    ///
    /// Call this method on **one** survivor, with the list of all survivors. The others learn the list from that node.
    /// The term jumps by about a million, so that no survivor can have a higher one.
    ///
    /// **This can cause a split brain:** if the lost nodes are still running, they can have their own leader at the
    /// same time. Make sure that they are down. Never leave this call in a program's startup code: the node refuses
    /// it while it knows a leader, but a node that is cut off knows none.
    ///
    /// At its next start, a node with a store asks the cluster to grow back to the nodes in its settings, unless other
    /// voters have been requested in the meantime, or its settings lack one of these voters.
    ///
    /// # Errors
    /// Fails with [`Error::HasLeader`] while the node knows a leader, and with [`Error::JustStarted`] until it has been polled for an
    /// election timeout. Never retry in a loop, which would succeed during an ordinary election. Also fails if the list is empty, has a duplicate id or too many nodes,
    /// if the node has stopped, or if the term counter is exhausted.
    pub fn force_nodes(&mut self, nodes: impl IntoIterator<Item = I>) -> Result<(), Error> {
        self.put(Inbound::FromSelf(Command::ForceNodes(
            nodes.into_iter().collect(),
        )))
    }

    /// Sets this node's priority. Nodes with a higher priority are preferred as leader. Has no effect once the node has
    /// stopped.
    pub fn set_priority(&mut self, priority: u64) {
        self.put_or_ignore(Inbound::FromSelf(Command::SetPriority(priority)));
    }

    /// Sets whether this node is healthy enough to do a leader's work. Defaults to `true`. Has no effect once the node
    /// has stopped.
    ///
    /// Call this method with `false` when a health check fails, or before you replace the node. An unfit leader hands over to a
    /// fit voter that has been alive and up to date for an `election_timeout`.
    ///
    /// An unfit node campaigns only after all other nodes. A leader hands over to an unfit node only if the leader must
    /// leave the cluster and no fit node takes over. If a node's fitness flaps, transfers to it are delayed for longer
    /// each time.
    ///
    /// A [failing job](crate::guide::jobs#when-a-job-fails) also makes its node unfit. Passing `true` does not override that, and
    /// a job that recovers does not override `false`.
    pub fn set_fit(&mut self, is_fit: bool) {
        self.put_or_ignore(Inbound::FromSelf(Command::SetFit(is_fit)));
    }

    /// Tells the node that another layer has heard from the leader. This resets the election timer, as a heartbeat
    /// would. Has no effect unless the node is following a leader.
    pub fn mark_alive(&mut self) {
        self.put_or_ignore(Inbound::FromSelf(Command::MarkAlive));
    }

    /// Transfers leadership to the given voter. [`NodeState::transferring_to`](crate::NodeState::transferring_to) returns that voter until the transfer is
    /// over.
    ///
    /// The leader lets its work finish (see [`drain_timeout`](crate::Config::drain_timeout)) and gives up its lease. If no
    /// node has taken over one election timeout later, this node logs a warning and campaigns again in a higher term. If the
    /// leader is already draining because of [`resign`](Self::resign) or [`stop`](Self::stop), the call only logs a warning.
    ///
    /// If the voter has disconnected, or has been silent for an election timeout, the leader keeps its lease and waits for it. The
    /// leader cancels the transfer with a warning after another election timeout, or if the voter is unreachable when the work has finished.
    ///
    /// # Errors
    /// Fails if this node is not the leader or has stopped, if the target is this node, a non-voter, unfit or stopping, if it has
    /// lost more jobs than this node, or if another transfer is in progress.
    pub fn transfer(&mut self, to: I) -> Result<(), Error> {
        self.put(Inbound::FromSelf(Command::Transfer(to)))
    }

    /// Hands leadership over to the best successor once the leader's work has finished. Has no effect on a node that is
    /// not the leader. It waits up to [`drain_timeout`](crate::Config::drain_timeout) for that work, and a second call skips the wait.
    ///
    /// If this node took over in a handover, including that of a rolling update, it prefers any other fit voter to the previous
    /// leader, even one of lower priority. Use [`transfer`](Self::transfer) to choose the successor.
    pub fn resign(&mut self) {
        self.put_or_ignore(Inbound::FromSelf(Command::Resign));
    }

    /// Resigns, sends the final messages, and ends the stream. A leader first waits up to
    /// [`drain_timeout`](crate::Config::drain_timeout) for its work to finish. A second call skips that wait.
    ///
    /// A follower that the quorum needs stays until the leader's work has finished, with the same limits.
    pub fn stop(&mut self) {
        self.put_or_ignore(Inbound::FromSelf(Command::Stop));
    }

    #[cold]
    #[inline(never)]
    pub(super) fn put_command(&mut self, command: Command<I>) -> Result<(), Error> {
        if matches!(command, Command::Stop) {
            self.sink.on_stop();
        }
        (self.phase).before_command(|now| self.election.start_listening(now));
        let names_voters = command.names_voters();
        let command = self.fitness.filter(command);
        self.apply(Inbound::FromSelf(command))?;
        if names_voters {
            self.port.show_request(&self.election);
        }
        Ok(())
    }

    /// For inputs that only a stopped node refuses. The caller of a method knows that it stopped the node.
    fn put_or_ignore(&mut self, input: Inbound<I>) {
        let _ = self.put(input);
    }
}

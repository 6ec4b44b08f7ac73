//! Network faults.

use super::Cluster;
use crate::sim::conditions::Conditions;
use crate::sim::protocol::Protocol;
use crate::sim::rng::nanos;

/// Network faults.
impl<P: Protocol> Cluster<P> {
    /// Sets the conditions of the network and the disks.
    pub fn set_conditions(&mut self, conditions: Conditions) {
        self.record("conditions", format_args!("conditions: {conditions}"));
        self.change_conditions(conditions);
    }

    /// Cuts the link from one node to another. The opposite direction stays intact.
    ///
    /// Half of the messages that are in flight still arrive.
    pub fn cut(&mut self, from: &P::Id, to: &P::Id) {
        self.record("cut", format_args!("cut {from:?} to {to:?}"));
        self.set_links(true, |a, b| a == from && b == to);
    }

    /// Cuts the links between two nodes in both directions.
    pub fn disconnect(&mut self, one: &P::Id, other: &P::Id) {
        self.record(
            "disconnect",
            format_args!("disconnect {one:?} and {other:?}"),
        );
        self.set_links(true, |a, b| {
            (a, b) == (one, other) || (a, b) == (other, one)
        });
    }

    /// Closes the connection between two nodes and immediately reopens it. Both nodes are notified of the disconnect.
    pub fn reconnect(&mut self, one: &P::Id, other: &P::Id) {
        self.record("reconnect", format_args!("reconnect {one:?} and {other:?}"));
        if let (Some(one), Some(other)) = (self.world.position(one), self.world.position(other)) {
            self.report_disconnect(one, other, None);
            self.report_disconnect(other, one, None);
        }
    }

    /// Cuts all links from a node. The node still receives messages, but the messages that it sends are lost.
    pub fn mute(&mut self, id: &P::Id) {
        self.record("mute", format_args!("mute {id:?}"));
        self.set_links(true, |from, _| from == id);
    }

    /// Cuts all links to a node. The node can still send messages, but receives none.
    pub fn deafen(&mut self, id: &P::Id) {
        self.record("deafen", format_args!("deafen {id:?}"));
        self.set_links(true, |_, to| to == id);
    }

    /// Cuts all links from and to a node.
    pub fn isolate(&mut self, id: &P::Id) {
        self.record("isolate", format_args!("isolate {id:?}"));
        self.set_links(true, |from, to| from == id || to == id);
    }

    /// Cuts all links between the given nodes and the rest of the cluster.
    pub fn partition(&mut self, nodes: &[P::Id]) {
        self.record(
            "partition",
            format_args!("partition {nodes:?} from the others"),
        );
        self.set_links(true, |from, to| nodes.contains(from) != nodes.contains(to));
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.record("heal", format_args!("heal all links"));
        self.heal_links();
    }

    pub(super) fn heal_links(&mut self) {
        self.set_links(false, |_, _| true);
    }

    pub(super) fn change_conditions(&mut self, conditions: Conditions) {
        let world = &mut self.world;
        let was_calm = world.conditions.is_calm(&world.timing);
        let is_calm = conditions.is_calm(&world.timing);
        if !is_calm {
            world.calm_since = None;
        } else if !was_calm {
            // Messages from before may still be on their way.
            let longest = nanos(world.conditions.longest_delay());
            world.calm_since = Some(world.now + longest);
        }
        world.conditions = conditions;
        for link in &mut world.links {
            link.free_at = world.now;
        }
    }

    fn set_links(&mut self, is_cut: bool, is_meant: impl Fn(&P::Id, &P::Id) -> bool) {
        let world = &mut self.world;
        let ids = || world.nodes.iter().map(|node| &node.id);
        let pairs = ids().flat_map(|from| ids().map(move |to| (from, to)));
        for ((from, to), link) in pairs.zip(&mut world.links) {
            if link.is_cut != is_cut && is_meant(from, to) {
                link.is_cut = is_cut;
                link.changed = world.now;
            }
        }
    }
}

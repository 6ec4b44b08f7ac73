//! Rules that must hold in every state of machines that share groups, and events that a run must have seen.

use streamraft::MessageKind;
use streamraft::groups::LinkMessage;

use crate::clocks::Drift;
use crate::groups::bounds::Bounds;
use crate::groups::machine::{Input, Machine, Step};
use crate::groups::view::End;
use crate::groups::world::World;
use crate::judge::clash;
use crate::letters::Letter;
use crate::node::Fault;
use crate::tables::Sights;

/// An event that a step can show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sight {
    /// A leader learns that a follower's machine has attached the group.
    Attached,
    /// The response to a link heartbeat extends a lease.
    ProlongedByBeat,
    /// A report in a link heartbeat ends an attachment.
    EndedByBeat,
    /// A report in the response to a link heartbeat ends an attachment.
    EndedByAnswer,
    /// A link heartbeat from another session ends attachments: its sender has restarted.
    VoidedBySpeaker,
    /// A response from another listener session ends attachments: its sender has restarted.
    VoidedByListener,
    /// An offer is refused only because its sender has ended attachments since.
    LateOffer,
    /// A lease follows one at another machine that link heartbeats had extended.
    NextLease,
    /// A group is attached again as a follower, on a machine to which it was put back.
    Returned,
    /// An attached follower receives a newer membership.
    Changed,
    /// A leader holds a lease under voters that have not confirmed it.
    ChangedInLease,
}

impl From<Sight> for u32 {
    fn from(sight: Sight) -> Self {
        sight as Self
    }
}

/// Checks that each group has at most one lease, and that enough voters withhold their votes until it ends.
pub(crate) fn look_at_leases(bounds: &Bounds, world: &World) -> Option<Fault> {
    if bounds.drift == Drift::Any {
        return None;
    }
    let mut fault = None;
    for key in bounds.keys() {
        let group = |machine: &&'static Machine| &machine.groups[usize::from(key)];
        let machines = world.machines.iter().flatten();
        let leaders = machines.filter(|machine| group(machine).lease.is_some());
        let leaders: Vec<_> = leaders.collect();
        if leaders.len() > 1 {
            return Some(Fault::TwoLeases);
        }
        if leaders
            .iter()
            .any(|leader| !is_kept(bounds, world, key, leader))
        {
            fault = Some(Fault::NotWithheld);
        }
    }
    fault
}

/// Checks the attachments between this machine and all others.
pub(crate) fn look_at_links(world: &World, id: u8) -> Option<Fault> {
    let machine = world.machine(id)?;
    machine.links.iter().find_map(|link| {
        let other = world.machine(link.id)?;
        let back = other.links.iter().find(|back| back.id == id)?;
        let heard = compare((machine, &link.speaker), (other, &back.listener));
        heard.or_else(|| compare((other, &back.speaker), (machine, &link.listener)))
    })
}

/// Compares the attachments at the two ends of one direction, if the ends know each other's sessions.
fn compare(speaker: (&Machine, &End), listener: (&Machine, &End)) -> Option<Fault> {
    if speaker.1.names != listener.1.names {
        return None;
    }
    let is_told = |here: &End, there: &End| {
        let knows = |(number, _): &(u64, Option<u8>)| {
            let mut attached = there.attached.iter();
            attached.any(|(other, _)| other == number) || there.news.contains(number)
        };
        here.attached.iter().all(knows)
    };
    // A leader may have offered an attachment that the follower has not accepted.
    let leading = |number: u64, key: Option<u8>| {
        let group = |key| &speaker.0.groups[usize::from(key)];
        let led = |key| group(key).leading.contains(&(listener.0.id, number));
        key.is_none_or(led)
    };
    let mut believed = speaker.1.clone();
    believed
        .attached
        .retain(|(number, key)| leading(*number, *key));
    if !(is_told(&believed, listener.1) && is_told(listener.1, speaker.1)) {
        return Some(Fault::LeftBehind);
    }
    let is_same = |(number, key): &(u64, Option<u8>)| {
        let mut attached = listener.1.attached.iter();
        let Some((_, other)) = attached.find(|(other, _)| other == number) else {
            return true;
        };
        let ground = |machine: &Machine, key: u8| {
            let standing = &machine.groups[usize::from(key)].standing;
            (standing.term, standing.membership_version)
        };
        key == other && key.is_some_and(|key| ground(speaker.0, key) == ground(listener.0, key))
    };
    (!speaker.1.attached.iter().all(is_same)).then_some(Fault::GroundsApart)
}

/// Whether enough of a leader's voters withhold their votes for as long as its lease can last by their clocks. Enough
/// means a quorum of the voters that elected the leader. After a change of the voters, the others must be no quorum.
fn is_kept(bounds: &Bounds, world: &World, key: u8, leader: &Machine) -> bool {
    let membership = leader.body.disks[usize::from(key)].membership();
    let keeps = |id: &&u8| {
        let Some(voter) = world.machine(**id) else {
            return false;
        };
        // The leader's own clock ends the lease at its next tick.
        let left = match **id == leader.id {
            true => 0,
            false => world.clocks.left(at(voter.id), at(leader.id), bounds.drift),
        };
        voter.groups[usize::from(key)].withholds > left
    };
    let voters = membership.voters.len();
    let needed = match voters == usize::from(bounds.machines) {
        true => membership.quorum(),
        // The previous voters have confirmed the lease.
        false => voters - membership.quorum() + 1,
    };
    membership.voters.iter().filter(keeps).count() >= needed
}

/// Checks that a node gives and promises no vote while its state shows that it withholds votes.
pub(crate) fn look_at_vote(machine: &Machine, step: &Step, input: Input<'_>) -> Option<Fault> {
    let Input::Letter(letter) = input else {
        return None;
    };
    let key = usize::from(letter.key);
    let is_asked = match letter.kind() {
        MessageKind::PreVoteRequest { .. } => true,
        MessageKind::VoteRequest { transfer, .. } => !transfer,
        _ => false,
    };
    // A node may repeat an earlier vote.
    let has_voted = step.body.disks[key].voted_for() != machine.body.disks[key].voted_for();
    let gives = step.sent.iter().any(|(_, _, message)| match message.kind {
        MessageKind::PreVoteResponse { granted, .. } => granted,
        MessageKind::VoteResponse { granted, .. } => granted && has_voted,
        _ => false,
    });
    let group = &machine.groups[key];
    (is_asked && gives && group.is_here && group.withholds > 0).then_some(Fault::NotWithheld)
}

/// The index of a machine.
pub(crate) fn at(id: u8) -> usize {
    usize::from(id) - 1
}

/// Checks whether new letters contradict any letter in flight. Letters stay in flight, so a contradiction
/// is found when the second letter is sent.
pub(crate) fn look_at_letters(world: &World, sent: &[&'static Letter]) -> Option<Fault> {
    let clashes = |letter: &&'static Letter| {
        let others = world.post.iter();
        let mut others = others.filter(|other| other.key == letter.key);
        others.find_map(|other| clash(letter, other))
    };
    sent.iter().find_map(clashes)
}

/// Checks that receivers of messages without a membership hold the sender's membership or a newer one.
pub(crate) fn look_at_presumed(world: &World, presumed: &[(u8, u8)], by: u8) -> Option<Fault> {
    let membership_version = |key, id| {
        world
            .machine(id)
            .map(|machine| machine.membership_version(key))
    };
    let is_wrong =
        |(key, id): &(u8, u8)| membership_version(*key, *id) < membership_version(*key, by);
    presumed.iter().any(is_wrong).then_some(Fault::Presumed)
}

/// The events of one machine's step, regardless of the other machines.
pub(crate) fn see(before: &Machine, after: &Machine, input: Input<'_>) -> Sights {
    let mut sights = Sights::default();
    for (old, new) in before.groups.iter().zip(&after.groups) {
        let is_newer =
            new.standing.membership_version.number > old.standing.membership_version.number;
        sights.add_if(Sight::Changed, is_newer && old.following > 0);
        let leased = new.standing.leads && new.lease.is_some();
        sights.add_if(Sight::ChangedInLease, is_newer && leased);
    }
    let Input::Letter(letter) = input else {
        return sights;
    };
    let groups = || before.groups.iter().zip(&after.groups);
    let leads_less = groups().any(|(old, new)| old.leading.len() > new.leading.len());
    let follows_less = groups().any(|(old, new)| old.following > new.following);
    let link = before.links.iter().find(|link| link.id == letter.from);
    match letter.kind() {
        MessageKind::Link(LinkMessage::Heartbeat(beat)) => {
            let knows = link.is_some_and(|link| link.listener.names.0 == Some(beat.session));
            let told = knows && !beat.news.is_empty();
            sights.add_if(Sight::EndedByBeat, told && follows_less);
            sights.add_if(Sight::VoidedBySpeaker, !knows && follows_less);
        }
        MessageKind::Link(LinkMessage::HeartbeatResponse(answer)) => {
            let knows = link.is_some_and(|link| link.speaker.names.1 == answer.listener);
            let told = knows && !answer.news.is_empty();
            sights.add_if(Sight::EndedByAnswer, told && leads_less);
            sights.add_if(Sight::VoidedByListener, !knows && leads_less);
            let is_longer = groups().any(|(old, new)| old.lease < new.lease);
            sights.add_if(Sight::ProlongedByBeat, is_longer);
        }
        MessageKind::Link(LinkMessage::Attached(_)) => {
            let leads_more = groups().any(|(old, new)| old.leading.len() < new.leading.len());
            sights.add_if(Sight::Attached, leads_more);
        }
        MessageKind::Link(LinkMessage::Attach(offer)) => {
            let group = &before.groups[usize::from(letter.key)];
            let message = &letter.message;
            let is_present = link.is_some_and(|link| {
                link.listener.names == (Some(offer.session), Some(offer.listener))
            });
            let is_of_now = (message.term, message.membership_version)
                == (group.standing.term, group.standing.membership_version)
                && group.is_here
                && !group.standing.leads;
            let is_late = link.is_some_and(|link| offer.detached < link.listener.heard);
            let is_refused = before == after && group.following == 0;
            let is_late = is_present && is_of_now && is_late && is_refused;
            sights.add_if(Sight::LateOffer, is_late);
            let follows_more = groups().any(|(old, new)| old.following < new.following);
            sights.add_if(Sight::Returned, follows_more && before.body.has_returned());
        }
        _ => {}
    }
    sights
}

//! Nodes without stores restart, change their voters, fall back to stale lists, and have wall clocks that disagree.
//!
//! Dated terms rarely repeat, so a search by single messages would never meet a state again. This one tries every sequence of
//! events and partitions up to a length, and delivers the messages between two events in order.

mod world;

use stateright::{Model, Property};

use crate::run::{Search, check, detect, is_large};
use world::{Event, LONG, SHORT, Step, World};

#[derive(Debug, PartialEq)]
enum Fault {
    TokenFell,
    TwoLeases,
    /// Two leaders outlast the partition, although nodes that count their terms end with one.
    LastingSplit,
}

struct Bounds {
    name: &'static str,
    first_voters: &'static [u8],
    /// The voters that the cluster chooses, one list after the other, before the search begins.
    changes: &'static [&'static [u8]],
    skews: Option<&'static [u64]>,
    steps: Vec<Step>,
}

/// A cluster, the same cluster with counted terms if its voters can change, and the number of steps so far.
type State = (World, Option<World>, u8);

impl Bounds {
    /// Three voters that never change.
    fn fixed(name: &'static str, skews: Option<&'static [u64]>) -> Self {
        let restarts: [&[u8]; 5] = [&[1], &[2], &[1, 2], &[2, 3], &[1, 2, 3]];
        let events = restarts.map(Event::Restart).into_iter();
        let events = events.chain([Event::Resign]);
        let steps = events.flat_map(|event| {
            let cuts: [&[u8]; 3] = [&[], &[1], &[3]];
            cuts.map(|cut_off| [LONG, SHORT].map(|time| (event, cut_off, time)))
        });
        Self {
            name,
            first_voters: &[1, 2, 3],
            changes: &[],
            skews,
            steps: steps.flatten().collect(),
        }
    }

    fn changing(
        first_voters: &'static [u8],
        changes: &'static [&'static [u8]],
        skews: &'static [u64],
    ) -> Self {
        let events = [
            Event::Nothing,
            Event::Resign,
            Event::Restart(&[1]),
            Event::Restart(&[1, 2]),
            Event::Restart(&[3, 4]),
            Event::SetNodes(&[1, 2, 4]),
            Event::SetNodes(&[3, 4, 5]),
        ];
        let cuts: [&[u8]; 3] = [&[], &[1], &[1, 2]];
        let steps = events.map(|event| cuts.map(|cut_off| (event, cut_off, LONG)));
        Self {
            name: "without-stores-changing",
            first_voters,
            changes,
            skews: Some(skews),
            steps: steps.concat(),
        }
    }

    fn start(&self, skews: Option<&'static [u64]>) -> World {
        let count = if self.changes.is_empty() { 3 } else { 5 };
        let events = self.changes.iter();
        let events = events.flat_map(|voters| [Event::SetNodes(voters), Event::Resign]);
        let first = World::new(count, self.first_voters, skews);
        events.fold(first, |world, event| world.after((event, &[], LONG)))
    }
}

impl Model for Bounds {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let counted = (!self.changes.is_empty()).then(|| self.start(None));
        vec![(self.start(self.skews), counted, 0)]
    }

    fn actions(&self, (.., steps): &State, actions: &mut Vec<Step>) {
        if *steps < 2 + u8::from(is_large()) {
            actions.extend(&self.steps);
        }
    }

    fn next_state(&self, (world, counted, steps): &State, step: Step) -> Option<State> {
        let counted = counted.as_ref().map(|it| it.after(step));
        Some((world.after(step), counted, steps + 1))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        <Self as Search>::properties()
    }
}

impl Search for Bounds {
    type Model = Self;
    type State = State;
    type Fault = Fault;

    fn model(self) -> (&'static str, Self) {
        (self.name, self)
    }

    fn judge(_: &Self, (world, counted, _): &State) -> Option<Fault> {
        let is_split = |it: &World| it.lasting_leaders().len() > 1;
        if let Some(counted) = counted {
            let is_worse = !world.has_changed_stale_list && is_split(world) && !is_split(counted);
            is_worse.then_some(Fault::LastingSplit)
        } else if world.have_leases_overlapped {
            Some(Fault::TwoLeases)
        } else {
            (!world.leases.is_sorted_by(|a, b| a.1 < b.1)).then_some(Fault::TokenFell)
        }
    }
}

#[test]
fn tokens_rise_while_the_clocks_differ_by_less_than_an_election_timeout() {
    check(Bounds::fixed("without-stores-ahead", Some(&[900, 0, 0])));
    check(Bounds::fixed("without-stores-behind", Some(&[0, 900, 900])));
}

#[test]
fn the_search_finds_falling_tokens_with_counted_terms_or_a_wrong_clock() {
    for skews in [None, Some(&[60_000, 0, 0][..])] {
        let bounds = Bounds::fixed("without-stores-falling", skews);
        detect(bounds, |fault| *fault == Fault::TokenFell);
    }
}

#[test]
fn dated_terms_let_no_stale_list_split_a_cluster_for_longer() {
    for skews in [&[0; 5], &[60_000, 0, 0, 0, 0]] {
        check(Bounds::changing(&[1], &[&[1, 2, 3]], skews));
        check(Bounds::changing(&[1, 2, 3], &[&[1, 2, 3, 4, 5]], skews));
        check(Bounds::changing(
            &[1, 2, 3],
            &[&[1, 2, 3, 4, 5], &[1, 4, 5]],
            skews,
        ));
    }
}

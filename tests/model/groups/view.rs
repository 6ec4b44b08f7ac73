//! The part of a machine's state that matters: two machines with the same view behave the same from here on. `tables.rs` checks
//! that on every run.

use std::fmt::Write;
use std::time::Instant;

use streamraft::groups::Elections;

use crate::view::{self, Round, Value, nanos, ticks};

/// Fields that no rule reads, or that follow from the rest.
const NEVER: [(&str, &str); 13] = [
    // Constant for a machine's whole life.
    ("Elections", "common"),
    ("Elections", "election_settings"),
    // Used to find equal memberships, and to decide when to look for unused links.
    ("Elections", "memberships"),
    ("Elections", "max_links"),
    ("Elections", "stats"),
    ("Elections", "drops"),
    ("Elections", "lines"),
    // These follow from the lists of groups and links.
    ("Elections", "group_indices"),
    ("Elections", "link_indices"),
    // Only the views of single groups need these.
    ("Elections", "changed_groups"),
    ("Elections", "answered_links"),
    ("Elections", "answered_rounds"),
    // No machine reads the key of a link heartbeat.
    ("Link", "key"),
];

/// Instants whose past only matters for as long as it takes to detect silence.
const LAST_HEARD: [(&str, &str); 2] = [("Speaker", "heard_at"), ("Listener", "heard_at")];

/// A machine, read from its `Debug` text.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) text: String,
    pub(crate) groups: Vec<Group>,
    pub(crate) links: Vec<Link>,
    /// How many sessions the machine has named since it started.
    pub(crate) sessions: u64,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) key: u8,
    pub(crate) campaign: Option<Round>,
    /// The other machine and the number of each attachment as a leader.
    pub(crate) leading: Vec<(u8, u64)>,
    pub(crate) following: usize,
}

/// A machine's link to another.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) id: u8,
    /// This machine's end as the sender of heartbeats.
    pub(crate) speaker: End,
    pub(crate) listener: End,
}

/// One end of a link, in one direction.
#[derive(Clone, Debug)]
pub(crate) struct End {
    /// The names of the speaker and the listener, as this end knows them.
    pub(crate) names: (Option<u64>, Option<u64>),
    /// How many ended attachments the other end has reported.
    pub(crate) heard: u64,
    /// How many attachments this end has ended.
    pub(crate) ended: u64,
    /// The number of each attachment, and its group if the machine still has it.
    pub(crate) attached: Vec<(u64, Option<u8>)>,
    /// The ended attachments that this end still reports.
    pub(crate) news: Vec<u64>,
}

impl View {
    pub(crate) fn new(elections: &Elections<u8, u8>, now: Instant, timeout: i64) -> Self {
        let text = format!("{elections:?}");
        let root = Value::of(&text);
        let mut writer = Writer {
            now: nanos(now),
            timeout,
            campaigns: Vec::new(),
        };
        let mut out = String::with_capacity(text.len() / 2);
        writer.write(&root, &mut out);
        let slots = root.field("groups").field("values").items();
        let present = slots.iter().filter(|slot| slot.name() == "Some");
        let groups = present.zip(writer.campaigns);
        let links = root.field("links").field("values").items();
        Self {
            text: out,
            groups: groups
                .map(|(slot, campaign)| group(slot.first(), campaign, links))
                .collect(),
            links: links
                .iter()
                .map(|value| link(value.first(), slots))
                .collect(),
            sessions: number(root.field("sessions")),
        }
    }
}

fn group(value: &Value<'_>, campaign: Option<Round>, links: &[Value<'_>]) -> Group {
    let at_stage = |name: &'static str| {
        let all = value.field("attachments").items().iter();
        all.filter(move |at| at.field("state").name() == name)
    };
    let leads = |at: &Value<'_>| {
        let place = usize::try_from(number(at.field("link"))).expect("a place");
        let id = links[place].first().field("node").name().parse();
        (id.expect("an id"), number(at.field("number")))
    };
    Group {
        key: value.field("key").name().parse().expect("a key"),
        campaign,
        leading: at_stage("Leading").map(leads).collect(),
        following: at_stage("Following").count(),
    }
}

fn link(value: &Value<'_>, groups: &[Value<'_>]) -> Link {
    let (speaker, listener) = (value.field("speaker"), value.field("listener"));
    let maybe = |value: &Value<'_>| (value.name() == "Some").then(|| number(value.first()));
    let name = |value: &Value<'_>| Some(number(value));
    let spoken = (
        name(speaker.field("session")),
        maybe(speaker.field("listener")),
    );
    let heard = (
        maybe(listener.field("session")),
        name(listener.field("own_session")),
    );
    Link {
        id: value.field("node").name().parse().expect("an id"),
        speaker: end(spoken, speaker.field("attachments"), groups),
        listener: end(heard, listener.field("attachments"), groups),
    }
}

fn end(names: (Option<u64>, Option<u64>), all: &Value<'_>, groups: &[Value<'_>]) -> End {
    let key = |place: &Value<'_>| -> Option<u8> {
        let place = usize::try_from(number(place)).expect("a place");
        let group = groups.get(place).filter(|slot| slot.name() == "Some")?;
        let key = group.first().field("key").name();
        Some(key.parse().expect("a key"))
    };
    let attached = all.field("groups").items().chunks(2);
    End {
        names,
        heard: number(all.field("heard")),
        ended: number(all.field("detached")),
        attached: attached
            .map(|pair| (number(&pair[0]), key(&pair[1])))
            .collect(),
        news: all.field("news").items().iter().map(number).collect(),
    }
}

fn number(value: &Value<'_>) -> u64 {
    value.name().parse().expect("a number")
}

struct Writer {
    now: i128,
    timeout: i64,
    campaigns: Vec<Option<Round>>,
}

impl Writer {
    fn write(&mut self, value: &Value<'_>, out: &mut String) {
        match value {
            Value::Plain(text) => out.push_str(text),
            Value::Fields("Instant", _) => {
                let _ = write!(out, "{}", ticks(value.nanos() - self.now));
            }
            Value::Fields("Election", _) => {
                let campaign = view::write(value, self.now, self.timeout, true, out);
                self.campaigns.push(campaign);
            }
            Value::Fields("Timers", _) => {
                self.write_deadlines(value.field("deadlines").items(), out);
                self.write(value.field("last_turn"), out);
            }
            Value::Fields(name, fields) => {
                out.push('{');
                for (field, value) in fields {
                    if !NEVER.contains(&(name, field)) {
                        self.write_field(name, field, value, out);
                        out.push(' ');
                    }
                }
                out.push('}');
            }
            Value::Items(name, open, items) => {
                out.push_str(name);
                out.push(*open);
                self.write_items(items, out);
                out.push(')');
            }
        }
    }

    fn write_items(&mut self, items: &[Value<'_>], out: &mut String) {
        for item in items {
            self.write(item, out);
            out.push(' ');
        }
    }

    /// The timers are ordered by exact instants, but the view has only whole ticks. If the view kept that order, two machines with one
    /// view could get different views as soon as both set a new timer between two such instants.
    fn write_deadlines(&mut self, deadlines: &[Value<'_>], out: &mut String) {
        let mut texts = vec![String::new(); deadlines.len()];
        for (deadline, text) in deadlines.iter().zip(&mut texts) {
            self.write(deadline, text);
        }
        texts.sort_unstable();
        out.extend(texts);
    }

    fn write_field(&mut self, parent: &str, field: &str, value: &Value<'_>, out: &mut String) {
        if !LAST_HEARD.contains(&(parent, field)) {
            return self.write(value, out);
        }
        let instant = match value {
            Value::Items("Some", ..) => value.first(),
            Value::Fields("Instant", _) => value,
            _ => return self.write(value, out),
        };
        let since = ticks(instant.nanos() - self.now).max(-self.timeout);
        let _ = write!(out, "{since}");
    }
}

#[test]
fn every_field_that_the_machine_view_names_exists() {
    view::assert_declared(&["groups"], &[&NEVER[..], &LAST_HEARD].concat());
}

#[test]
fn a_machine_view_shows_the_tick_of_each_timer_but_not_their_order_within_a_tick() {
    let view = |timers: [(&str, u32); 2]| {
        let timers = timers.map(|(timer, millis)| {
            let (seconds, nanos) = (millis / 1_000, millis % 1_000 * 1_000_000);
            format!("(Instant {{ tv_sec: {seconds}, tv_nsec: {nanos} }}, {timer}(0))")
        });
        let timers = timers.join(", ");
        let text = format!("Timers {{ deadlines: {{{timers}}}, last_turn: None }}");
        let mut writer = Writer {
            now: 0,
            timeout: 3,
            campaigns: Vec::new(),
        };
        let mut out = String::new();
        writer.write(&Value::of(&text), &mut out);
        out
    };
    let first = view([("Group", 500), ("Heartbeat", 900)]);
    assert_eq!(first, view([("Heartbeat", 500), ("Group", 900)]));
    assert_ne!(first, view([("Group", 500), ("Heartbeat", 1_100)]));
}

//! The part of a node's state that matters: two nodes with the same view behave the same from here on.
//!
//! An [`Election`] counts dropped messages, numbers its random draws and holds instants of its own clock. If these told
//! states apart, no search would ever meet a state again. So the view is made from the `Debug` text, with instants in
//! ticks relative to the node's present. `tables.rs` checks on every run that states with the same view behave the same.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use streamraft::{Election, HardState};

/// The unit of all clocks. Nodes are called only at whole ticks.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// Fields that no rule reads after a node's start, within the bounds of a run.
const NEVER: [(&str, &str); 21] = [
    // Constant for a node's whole life, or read only at its start.
    ("Election", "settings"),
    ("Election", "stats"),
    // No run of these worlds forces the voters, or has dated terms.
    ("Election", "started"),
    // Whether a line was logged.
    ("Election", "has_warned"),
    ("Election", "warnings"),
    ("Pace", "cause"),
    // No run lasts until a lease gets shorter.
    ("Pace", "calm_at"),
    ("Pace", "needed"),
    ("Pace", "suspended"),
    ("Election", "delays"),
    ("Election", "is_leader_disconnected"),
    // No run lasts until strikes are forgotten.
    ("Strikes", "last"),
    ("Yields", "last"),
    // The random part is a nanosecond, which is less than the clocks can tell.
    ("Election", "campaign_delay"),
    ("Rng", "seed"),
    // A candidate asks again at the next tick, however often it has asked.
    ("Campaign", "attempts"),
    // Ranks only use classes of 64 heartbeats.
    ("Progress", "steadiness"),
    // No run has enough short terms for an excuse to matter, or lasts until a leader is stable.
    ("Probation", "crashes"),
    ("Probation", "is_excused"),
    ("Tenure", "since"),
    ("Tenure", "end"),
];

/// Whether a field is idle in the state that is being written.
type IsIdle = fn(&Writer<'_>) -> bool;

/// Fields that, in some states, no rule reads before they are set again.
const IDLE: [(&str, &str, IsIdle); 12] = [
    // Only candidates read votes. Every campaign resets them.
    ("Peer", "vote", |it| it.campaign.is_none()),
    ("Peer", "answered_pre_vote", |it| {
        it.campaign != Some("Vote") || it.by_order
    }),
    // Tells whether a message needs the membership, which every message has here (`letters.rs`), and what a leader
    // may rely on during a membership change. A follower passes on its request for other voters only once its
    // leader is known to have the membership. Every election and every change resets it.
    ("Peer", "membership", |it| {
        !(it.has_request || it.leads && it.knows)
    }),
    // Only leaders read these fields. Every election resets them.
    ("Peer", "progress", |it| !it.leads),
    ("Extra", "position", |it| !it.leads),
    ("History", "preferred_since", |it| !it.leads),
    ("Extra", "lag", |it| !it.leads),
    // Only a leader that succeeds itself keeps these fields. No run lasts until a probation ends.
    ("Extra", "priority", |it| !it.leads && !it.renews),
    ("Extra", "condition", |it| !it.leads && !it.renews),
    ("Probation", "since", |it| !it.leads && !it.renews),
    ("Probation", "is_healthy", |it| !it.leads && !it.renews),
    ("Probation", "transfers_since_removal", |it| {
        !it.leads && !it.renews
    }),
];

/// Fields of which several values are equivalent.
const SIMPLIFIED: [(&str, &str, Show); 6] = [
    ("Election", "withhold_until", Show::Window),
    ("Election", "restored_until", Show::Deadline),
    ("NodeState", "lease", Show::Deadline),
    ("Progress", "last_heard", Show::Since),
    ("History", "resigned_at", Show::Presence),
    ("Peer", "extra", Show::Extra),
];

/// The `Debug` text of a default `Extra`. A peer without an `Extra` is equivalent.
const NO_EXTRA: &str = "Extra { withheld: None, deferred_to: None, position: LogPosition { term: 0, index: 0 }, \
    priority: Some(0), condition: Condition { has_stalled: false, host_stalls: false, is_behind: false, dead_jobs: 0, is_stopping: false }, \
    lost_disk: None, history: History { preferred_since: None, resigned_at: None, probation: None }, \
    granted: 0, bound_until: None, is_untold: false, lag: None }";

/// One value in a `Debug` text.
#[derive(Debug)]
pub(crate) enum Value<'a> {
    /// A number, a name, a duration.
    Plain(&'a str),
    /// A struct.
    Fields(&'a str, Vec<(&'a str, Value<'a>)>),
    /// A tuple struct, a list, a set or a map, with its opening bracket. In a map, each key is followed by its value.
    Items(&'a str, char, Vec<Value<'a>>),
}

/// The part of a node's campaign that decides which responses belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Round {
    pub(crate) number: u64,
    pub(crate) asks_for_votes: bool,
}

/// The view of a node at `now`, with an election timeout of `timeout` ticks, and the node's campaign if it has one.
pub(crate) fn view(election: &Election<u8>, now: Instant, timeout: i64) -> (String, Option<Round>) {
    let text = format!("{election:?}");
    let root = Value::of(&text);
    let state = election.state();
    // With disks, a leader first founds its cluster, and replaces voters that have lost their disks.
    let changes_voters = state.voters() != state.target()
        || !state.learners().is_empty()
        || state.hard_state().disk() != 0;
    let mut out = String::with_capacity(text.len() / 2);
    let round = write(&root, nanos(now), timeout, changes_voters, &mut out);
    (out, round)
}

/// Whether the node wants other voters, and knows of no membership that has taken up this request.
pub(crate) fn has_open_request(disk: &HardState<u8>) -> bool {
    is_request_open(&Value::of(&format!("{disk:?}")))
}

fn is_request_open(disk: &Value<'_>) -> bool {
    let edition = disk.field("membership").field("edition").number();
    let own = disk.field("own").items().iter();
    own.flat_map(|own| own.field("request").items())
        .any(|request| request.field("edition").number() > edition)
}

/// Writes the view of an election from its `Debug` text, and returns its campaign. With `knows`, the view includes
/// which peers are known to hold the leader's membership.
pub(crate) fn write(
    root: &Value<'_>,
    now: i128,
    timeout: i64,
    knows: bool,
    out: &mut String,
) -> Option<Round> {
    let role = root.field("role");
    let campaign = (role.name() == "Candidate").then(|| role.first());
    let writer = Writer {
        origin: root.field("settings").field("origin").nanos(),
        no_extra: Value::of(NO_EXTRA),
        now,
        timeout,
        leads: role.name() == "Leader",
        knows,
        has_request: is_request_open(root.field("state").field("hard_state")),
        campaign: campaign.map(|campaign| campaign.field("ballot").name()),
        by_order: campaign.is_some_and(|campaign| campaign.field("transfer").name() == "true"),
        renews: campaign.is_some_and(|campaign| campaign.field("is_renewal").name() == "true"),
    };
    writer.write(root, out);
    campaign.map(|campaign| Round {
        number: campaign.field("round").name().parse().expect("a number"),
        asks_for_votes: campaign.field("ballot").name() == "Vote",
    })
}

/// An instant in nanoseconds, from the origin of its clock.
pub(crate) fn nanos(instant: Instant) -> i128 {
    Value::of(&format!("{instant:?}")).nanos()
}

/// Whole ticks until an instant, rounded up: the first tick at which it has come.
pub(crate) fn ticks(nanos: i128) -> i64 {
    let tick = i128::try_from(TICK.as_nanos()).expect("a short time");
    i64::try_from((nanos + tick - 1).div_euclid(tick)).expect("a short time")
}

/// How a field is shown.
#[derive(Clone, Copy)]
enum Show {
    As,
    Not,
    /// An instant to wait for. All instants that have passed are equivalent.
    Deadline,
    /// A deadline that, once it has passed, is equivalent to none.
    Window,
    /// An instant in the past. Only the last election timeout matters.
    Since,
    /// An instant in the past whose effect outlasts every run.
    Presence,
    /// `None` is equivalent to a default `Extra`.
    Extra,
}

struct Writer<'a> {
    now: i128,
    /// The instant from which the node counts its timestamps.
    origin: i128,
    no_extra: Value<'a>,
    timeout: i64,
    leads: bool,
    knows: bool,
    has_request: bool,
    campaign: Option<&'a str>,
    by_order: bool,
    renews: bool,
}

impl Writer<'_> {
    /// How the view shows a field.
    fn show(&self, parent: &str, field: &str) -> Show {
        let is_idle = |it: &(_, _, IsIdle)| it.1 == field && it.0 == parent && it.2(self);
        if NEVER.contains(&(parent, field)) || IDLE.iter().any(is_idle) {
            return Show::Not;
        }
        let found = SIMPLIFIED.iter().find(|it| it.1 == field && it.0 == parent);
        found.map_or(Show::As, |it| it.2)
    }

    fn write(&self, value: &Value<'_>, out: &mut String) {
        match value {
            Value::Plain(text) => out.push_str(text),
            Value::Fields("Instant", _) | Value::Items("Timestamp", ..) => {
                let _ = write!(out, "{}", self.ticks(value));
            }
            Value::Fields(name, fields) => {
                out.push('{');
                for (field, value) in fields {
                    self.write_field(self.show(name, field), value, out);
                    out.push(' ');
                }
                out.push('}');
            }
            Value::Items("Timers", _, timers) => {
                for timer in timers[0].items() {
                    self.write_field(Show::Deadline, timer, out);
                    out.push(' ');
                }
            }
            Value::Items(name, open, items) => {
                out.push_str(name);
                out.push(*open);
                for item in items {
                    self.write(item, out);
                    out.push(' ');
                }
                out.push(')');
            }
        }
    }

    fn write_field(&self, show: Show, value: &Value<'_>, out: &mut String) {
        let ticks = || match value {
            Value::Items("Some", _, items) => items.first().map(|at| self.ticks(at)),
            Value::Fields("Instant", _) | Value::Items("Timestamp", ..) => Some(self.ticks(value)),
            _ => None,
        };
        let ticks = match show {
            Show::As => return self.write(value, out),
            Show::Not => return,
            Show::Extra => {
                let is_none = value.name() == "None";
                let extra = if is_none {
                    &self.no_extra
                } else {
                    value.first()
                };
                return self.write(extra, out);
            }
            Show::Deadline => ticks().map(|ticks| ticks.max(0)),
            Show::Window => ticks().filter(|ticks| *ticks > 0),
            Show::Presence => ticks().map(|_| 0),
            Show::Since => ticks().map(|ticks| ticks.max(-self.timeout)),
        };
        let _ = write!(out, "{ticks:?}");
    }

    fn ticks(&self, instant: &Value<'_>) -> i64 {
        let nanos = match instant {
            // The origin has the number 1.
            Value::Items(..) => self.origin - 1 + instant.first().number(),
            _ => instant.nanos(),
        };
        ticks(nanos - self.now)
    }
}

impl<'a> Value<'a> {
    /// Parses a `Debug` text.
    pub(crate) fn of(text: &'a str) -> Self {
        Parser { rest: text }.value()
    }

    pub(crate) fn name(&self) -> &'a str {
        match self {
            Value::Plain(name) | Value::Fields(name, _) | Value::Items(name, ..) => name,
        }
    }

    pub(crate) fn field(&self, name: &str) -> &Value<'a> {
        let Value::Fields(_, fields) = self else {
            panic!("no struct: {self:?}");
        };
        let found = fields.iter().find(|(field, _)| *field == name);
        &found.unwrap_or_else(|| panic!("no {name}: {self:?}")).1
    }

    /// The nanoseconds of an instant, from the origin of its clock.
    pub(crate) fn nanos(&self) -> i128 {
        let part = |name| self.field(name).number();
        part("tv_sec") * 1_000_000_000 + part("tv_nsec")
    }

    pub(crate) fn number(&self) -> i128 {
        self.name().parse().expect("a number")
    }

    pub(crate) fn first(&self) -> &Value<'a> {
        let first = self.items().first();
        first.unwrap_or_else(|| panic!("nothing in it: {self:?}"))
    }

    pub(crate) fn items(&self) -> &[Value<'a>] {
        match self {
            Value::Items(_, _, items) => items,
            _ => &[],
        }
    }
}

/// Reads what `#[derive(Debug)]` writes.
struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn value(&mut self) -> Value<'a> {
        // Most of a search's time is spent here, so this looks at bytes.
        let is_end = |byte: &u8| {
            matches!(
                byte,
                b' ' | b',' | b':' | b'{' | b'(' | b'[' | b'}' | b')' | b']'
            )
        };
        let end = self.rest.as_bytes().iter().position(is_end);
        let name = self.take(end.unwrap_or(self.rest.len()));
        if self.eat(" {") {
            return self.fields(name);
        }
        let closing = match self.rest.chars().next() {
            Some('(') => ")",
            Some('[') => "]",
            Some('{') => "}",
            _ => return Value::Plain(name),
        };
        let open = self.take(1).chars().next().expect("just seen");
        let mut items = Vec::new();
        while !self.eat(closing) {
            items.push(self.value());
            let _ = self.eat(", ") || self.eat(": ");
        }
        Value::Items(name, open, items)
    }

    fn fields(&mut self, name: &'a str) -> Value<'a> {
        let mut fields = Vec::new();
        self.eat(" ");
        while !(self.eat(" }") || self.eat("}")) {
            let end = self.rest.bytes().position(|byte| byte == b':');
            let field = self.take(end.expect("a field has a name"));
            self.eat(": ");
            fields.push((field, self.value()));
            self.eat(", ");
        }
        Value::Fields(name, fields)
    }

    fn take(&mut self, len: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    fn eat(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}

/// Fails unless the structs of these modules declare all of these fields.
///
/// A view matches fields by name, so a renamed field would silently become part of it, and enlarge the search. This reads the
/// sources, because no single `Debug` text contains every struct.
pub(crate) fn assert_declared(modules: &[&str], fields: &[(&str, &str)]) {
    let path = |module| support::root().join("src").join(module);
    let source: String = modules.iter().map(|it| source_of(&path(it))).collect();
    let missing = fields.iter().filter(|it| !declares(&source, it.0, it.1));
    let missing: Vec<_> = missing.collect();
    assert!(
        missing.is_empty(),
        "the view names {missing:?}, but the modules {modules:?} have no such field: rename or remove each entry"
    );
}

/// The text of a module: its own file, and all files in its directory.
fn source_of(module: &Path) -> String {
    let mut source = fs::read_to_string(module.with_extension("rs")).unwrap_or_default();
    for entry in fs::read_dir(module).into_iter().flatten() {
        source += &source_of(&entry.expect("a readable directory").path());
    }
    source
}

/// Whether a struct in this source, as rustfmt writes it, has this field.
fn declares(source: &str, parent: &str, field: &str) -> bool {
    let heads = [format!("struct {parent} {{"), format!("struct {parent}<")];
    let is_head = |line: &str| !line.starts_with('/') && heads.iter().any(|it| line.contains(it));
    let lines = source.lines().map(str::trim).skip_while(|it| !is_head(it));
    let body = lines
        .take_while(|it| *it != "}")
        .filter(|it| !it.starts_with('/'));
    body.filter_map(|line| line.split_once(": "))
        .any(|(name, _)| name.rsplit(' ').next() == Some(field))
}

#[test]
fn only_a_field_of_the_named_struct_counts_as_declared() {
    let source = "struct PeerList {\n list: u8,\n}\n\
        pub struct Peer<I> {\n /// old: gone\n pub(super) has_vote: I,\n id: I,\n}\n\
        struct Other {\n next: u8,\n}";
    assert!(declares(source, "Peer", "has_vote") && declares(source, "Peer", "id"));
    for field in ["list", "old", "vote", "next"] {
        assert!(!declares(source, "Peer", field), "{field}");
    }
    assert!(!declares(source, "Renamed", "id"));
}

#[test]
fn every_field_that_the_election_view_names_exists() {
    let mut fields = NEVER.to_vec();
    fields.extend(IDLE.map(|it| (it.0, it.1)));
    fields.extend(SIMPLIFIED.map(|it| (it.0, it.1)));
    assert_declared(&["election", "types/state"], &fields);
}

#[test]
fn a_model_view_ignores_counters_and_absolute_time() {
    use streamraft::{Config, Inbound, MembershipVersion, Message, MessageKind};

    let origin = Instant::now();
    let config = |seed| {
        Config::with_id(1, [1, 2, 3])
            .expect("good settings")
            .election_timeout(TICK * 3 - Duration::from_nanos(2))
            .random_timeout(Duration::from_nanos(1))
            .heartbeat_interval(TICK / 2)
            .seed(seed)
    };
    let node = Election::new(config(1), origin).expect("good settings");
    let later = Election::new(config(1), origin + TICK).expect("good settings");
    assert_ne!(node, later);
    assert_eq!(view(&node, origin, 3), view(&later, origin + TICK, 3));
    assert_ne!(view(&node, origin, 3), view(&later, origin, 3));
    // A counter does not change the view. A vote does.
    let mut dropped = node.clone();
    let stale = Message::new(0, MembershipVersion::new(0, 1), MessageKind::TimeoutNow);
    let _ = dropped.handle(origin, Inbound::FromNode(9, stale));
    assert_ne!(node, dropped);
    assert_eq!(view(&node, origin, 3), view(&dropped, origin, 3));
    let mut voted = node.clone();
    let ask = MessageKind::VoteRequest {
        position: streamraft::LogPosition::default(),
        transfer: true,
    };
    let ask = Message::new(1, MembershipVersion::new(0, 1), ask);
    let _ = voted.handle(origin, Inbound::FromNode(2, ask));
    assert_ne!(view(&node, origin, 3), view(&voted, origin, 3));
}

/// The second heartbeat tells the follower that its leader has the membership, so its response carries the request instead.
#[test]
fn a_model_view_shows_whether_a_follower_is_about_to_pass_on_its_request() {
    use streamraft::{Command, Config, Inbound, MembershipVersion, Message, MessageKind};

    let now = Instant::now();
    let config = Config::with_id(1, [1, 2, 3]).expect("good settings");
    let mut node = Election::new(config, now).expect("good settings");
    let heartbeat = MessageKind::Heartbeat {
        round: 0,
        succession: None,
        lease_ms: 500,
    };
    let heartbeat = Message::new(1, MembershipVersion::new(0, 1), heartbeat);
    let after = |node: &mut Election<u8>, input| {
        node.handle(now, input).expect("a valid input");
        while node.poll_output().is_some() {}
        view(node, now, 3)
    };
    after(&mut node, Inbound::FromNode(2, heartbeat.clone()));
    let before = after(&mut node, Command::SetNodes(vec![1, 2]).into());
    assert!(has_open_request(node.state().hard_state()));
    assert_ne!(before, after(&mut node, Inbound::FromNode(2, heartbeat)));
}

//! A sender and an assembler, with a hostile network between them. `tests/log/replicated/bulk.rs` runs whole nodes.

use bytes::Bytes;

use super::parts::Malformed;
use super::window::{MAX_PART, MIN_PART};
use super::*;
use crate::encoding::mix;
use crate::raft::entry::Batch;
use crate::raft::message::{AppendEntries, Forward, InstallSnapshot, Whole};
use crate::raft::store::{Snapshot, SnapshotPart};
use crate::types::message::LogPosition;

type Sent = RaftMessage<u64>;

const LEASE: Duration = Duration::from_millis(500);
const HEARTBEAT: Duration = Duration::from_millis(100);
const ROOM: u64 = 8 << 20;

fn header() -> LogHeader {
    LogHeader::new(7, 3)
}

/// A message of each kind in turn. Those of one kind and length differ only in their data.
fn message(number: u64, len: usize) -> Sent {
    let pattern: Vec<_> = (0..251).map(|at| mix(number << 8 | at) as u8).collect();
    let data = Bytes::from(pattern.repeat(len / 251 + 1)).slice(..len);
    let position = LogPosition::new(6, 4);
    match number % 3 {
        0 => {
            let batch = Batch::of_proposals(5, 7, [data]);
            RaftMessage::AppendEntries(AppendEntries::new(header(), position, 2, batch))
        }
        1 => RaftMessage::InstallSnapshot(InstallSnapshot {
            header: header(),
            attempt: 2,
            part: SnapshotPart::new(Snapshot::new(position, 1 << 30, 9), 300, data),
        }),
        _ => RaftMessage::Forward(Forward::new(header(), vec![data, "x".into()], Some(8))),
    }
}

struct Pair {
    now: Instant,
    sender: Sender<u64>,
    counters: Counters,
    assembler: Assembler,
    arrived: Vec<Sent>,
}

impl Pair {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            now,
            sender: Sender::new(now, MAX_PART),
            counters: Flow::<u64>::new(0).counters,
            assembler: Assembler::default(),
            arrived: Vec::new(),
        }
    }

    fn outputs(&mut self) -> Vec<Sent> {
        std::iter::from_fn(|| (self.sender).poll_output(self.now, header(), &mut self.counters))
            .collect()
    }

    /// Returns the number of the receipt, if the message gets one.
    fn deliver(&mut self, message: Sent) -> Option<u64> {
        assert!(message.size() as u64 <= MAX_PART + 64);
        match message {
            RaftMessage::Mark(mark) => Some(mark.number),
            RaftMessage::Part(part) => {
                let number = part.number;
                let whole = self.assembler.add(self.now, *part, ROOM);
                self.arrived.extend(whole.unwrap());
                Some(number)
            }
            whole => {
                self.arrived.push(whole);
                None
            }
        }
    }

    fn confirm(&mut self, number: u64) {
        (self.sender).on_receipt(self.now, number, LEASE, &mut self.counters);
    }

    /// Delivers what `passes`, until the sender is silent.
    fn exchange(&mut self, passes: impl Fn(&Sent) -> bool) {
        while let outputs = self.outputs()
            && !outputs.is_empty()
        {
            for output in outputs.into_iter().filter(&passes) {
                if let Some(number) = self.deliver(output) {
                    self.confirm(number);
                }
            }
        }
    }

    fn beat(&mut self) {
        self.now += HEARTBEAT;
        self.sender.on_heartbeat(self.now, || LEASE);
    }
}

#[test]
fn messages_of_any_length_arrive_unchanged_and_in_order() {
    let edges = [MIN_PART, 16 << 10, MAX_PART, 64 << 10].map(|it| it as usize);
    let lens = edges
        .into_iter()
        .flat_map(|it| [it - 69, it - 5, it, it + 1]);
    let lens = lens.chain([0, 1 << 20, 1, 300_000]);
    let all: Vec<_> = (lens.flat_map(|len| [0, 1, 2].map(|kind| message(kind, len)))).collect();
    let mut pair = Pair::new();
    for batch in all.chunks(7) {
        batch
            .iter()
            .for_each(|it| pair.sender.push(it.clone(), ROOM));
        pair.exchange(|_| true);
    }
    assert!(pair.arrived == all);
}

/// The sender also restarts, and then sends other data under the same headers.
#[test]
fn lost_repeated_and_reordered_parts_never_corrupt_a_message() {
    for seed in 0..20 {
        let mut draws = (seed << 32..).map(mix);
        let mut draw = |below: usize| draws.next().unwrap() as usize % below;
        let (mut pair, mut travelling, mut receipts) = (Pair::new(), Vec::new(), Vec::new());
        let all: Vec<_> = (0..12).map(|number| message(number, 200_000)).collect();
        let (before, after) = all.split_at(6);
        for (messages, steps) in [(before, draw(150)), (after, 3_000)] {
            pair.sender = Sender::new(pair.now, MAX_PART);
            pair.counters = Flow::<u64>::new(mix(seed + steps as u64)).counters;
            (messages.iter()).for_each(|it| pair.sender.push(it.clone(), ROOM));
            for _ in 0..steps {
                for output in pair.outputs() {
                    let copies = [0, 1, 1, 1, 1, 1, 1, 1, 1, 2][draw(10)];
                    travelling.extend(std::iter::repeat_n(output, copies));
                }
                if !travelling.is_empty() {
                    let next = travelling.remove(draw(travelling.len().min(3)));
                    receipts.extend(pair.deliver(next).filter(|_| draw(10) > 0));
                } else if receipts.is_empty() {
                    pair.beat();
                }
                if !receipts.is_empty() && draw(2) == 0 {
                    pair.confirm(receipts.remove(draw(receipts.len().min(3))));
                }
            }
        }
        assert!(pair.arrived.iter().all(|it| all.contains(it)), "{seed}");
        assert!(after.iter().all(|it| pair.arrived.contains(it)), "{seed}");
    }
}

#[test]
fn only_a_peer_that_says_it_is_bare_gets_whole_messages() {
    let (mut pair, long) = (Pair::new(), message(0, 1 << 20));
    pair.sender.push(long.clone(), ROOM);
    for _ in 0..100 {
        assert!(!pair.outputs().contains(&long));
        pair.beat();
    }
    assert!(pair.sender.is_unanswered());
    pair.sender.set_bare(true);
    assert!(pair.outputs() == [long.clone()]);
    assert!(pair.sender.try_pass(1 << 20));

    pair.sender.set_bare(false);
    pair.sender.push(long.clone(), ROOM);
    pair.exchange(|_| true);
    assert!(pair.arrived == [long]);
}

/// Sends a window of parts, and confirms all but the first `skipped` after 100 ms. Returns the numbers of those.
fn overtake(pair: &mut Pair, skipped: usize) -> Vec<u64> {
    pair.sender.push(message(0, 1 << 20), ROOM);
    let outputs = pair.outputs().into_iter().skip(1);
    let mut numbers = Vec::from_iter(outputs.filter_map(|it| pair.deliver(it)));
    pair.now += HEARTBEAT;
    (numbers.split_off(skipped).into_iter()).for_each(|it| pair.confirm(it));
    numbers
}

/// Confirms what is sent now after this time. Returns the offsets of the parts that leave next.
fn next_round(pair: &mut Pair, rtt: Duration, late: &[u64]) -> Vec<u64> {
    let numbers = Vec::from_iter(pair.outputs().into_iter().filter_map(|it| pair.deliver(it)));
    pair.now += rtt;
    numbers.iter().chain(late).for_each(|it| pair.confirm(*it));
    let offset = |it| match it {
        RaftMessage::Part(part) => Some(part.offset),
        _ => None,
    };
    pair.outputs().into_iter().filter_map(offset).collect()
}

#[test]
fn a_part_that_is_late_by_less_than_an_eighth_of_a_round_trip_costs_nothing() {
    let (mut pair, mut control) = (Pair::new(), Pair::new());
    overtake(&mut control, 0);
    let late = overtake(&mut pair, 2);
    pair.now += HEARTBEAT / 9;
    late.into_iter().for_each(|it| pair.confirm(it));
    let expected = next_round(&mut control, HEARTBEAT, &[]);
    assert_eq!(next_round(&mut pair, HEARTBEAT, &[]), expected);
}

#[test]
fn the_losses_of_one_round_trip_halve_the_window_once_and_late_receipts_undo_that() {
    let window = |skipped, arrived| {
        let mut pair = Pair::new();
        let late = overtake(&mut pair, skipped);
        let offsets = next_round(&mut pair, HEARTBEAT, &late[..arrived]);
        (pair.sender.window_bytes(), offsets.contains(&0))
    };
    let [one, three, two_late, all_late] =
        [(1, 0), (3, 0), (3, 2), (3, 3)].map(|(skipped, arrived)| window(skipped, arrived));
    assert!(one.1 && three.1 && three.0 * 2 > one.0, "{one:?} {three:?}");
    assert_eq!(two_late, (three.0, false));
    assert!(all_late.0 >= 2 * three.0 && !all_late.1, "{all_late:?}");
}

#[test]
fn a_burst_of_late_heartbeats_does_not_end_the_flow_control() {
    let mut pair = Pair::new();
    pair.sender.push(message(0, 1 << 20), ROOM);
    pair.outputs();
    pair.now += HEARTBEAT * 50;
    (0..50).for_each(|_| pair.sender.on_heartbeat(pair.now, || LEASE));
    assert!(pair.outputs().iter().all(|it| it.size() == 64));
}

#[test]
fn a_path_that_drops_all_parts_carries_short_messages_again() {
    let mut pair = Pair::new();
    pair.sender.push(message(0, 1 << 20), ROOM);
    for _ in 0..20 {
        pair.sender.push(message(0, 10), ROOM);
        pair.exchange(|it| it.size() < 1_500);
        pair.beat();
    }
    assert!(pair.arrived.len() >= 10);
}

#[test]
fn a_long_message_arrives_although_marks_overtake_all_its_parts() {
    let (mut pair, long) = (Pair::new(), message(0, 300_000));
    pair.sender.push(long.clone(), ROOM);
    for _ in 0..40 {
        let mut outputs = pair.outputs();
        pair.beat();
        outputs.extend(pair.outputs());
        outputs.sort_by_key(|it| matches!(it, RaftMessage::Part(_)));
        for output in outputs {
            let number = pair.deliver(output).unwrap();
            pair.confirm(number);
        }
    }
    assert!(pair.arrived == [long]);
}

#[test]
fn a_queue_is_bounded() {
    let mut pair = Pair::new();
    (0..100).for_each(|_| pair.sender.push(message(0, 1_000), 10_000));
    pair.exchange(|_| true);
    assert_eq!(pair.arrived.len(), 10);
}

fn part(id: u64, len: u64, offset: u64, size: u64) -> Part {
    let data = Bytes::from(vec![0xff; size as usize]);
    let part = Part::new(header(), id, Whole::Proposals { read: None }, data);
    Part {
        len,
        offset,
        ..part
    }
}

#[test]
fn invalid_parts_are_malformed() {
    let step = MIN_PART;
    for (why, first, second) in [
        ("too long", None, part(1, ROOM + 1, 0, step)),
        ("past the end", None, part(1, step, 1, step)),
        ("overflow", None, part(1, step, u64::MAX, step)),
        ("tiny", None, part(1, step, 0, 1)),
        ("no records", None, part(1, step, 0, step)),
        ("empty", None, part(1, 0, 0, 0)),
        (
            "overlap",
            Some(part(1, 2 * step, 0, step)),
            part(1, 2 * step, 1, step),
        ),
    ] {
        let mut assembler = Assembler::default();
        let mut add = |part| assembler.add::<u64>(Instant::now(), part, ROOM);
        assert!(first.is_none_or(|it| add(it) == Ok(None)));
        assert_eq!(add(second), Err(Malformed), "{why}");
        assert_eq!(assembler.bytes(), 0, "{why}");
    }
}

#[test]
fn incomplete_messages_take_bounded_memory_for_a_bounded_time() {
    let now = Instant::now();
    for (max_bytes, kept) in [(ROOM, 16), (5 * MIN_PART, 5)] {
        let mut assembler = Assembler::default();
        for id in 0..100 {
            let added = assembler.add::<u64>(now, part(id, max_bytes, 0, MIN_PART), max_bytes);
            assert_eq!(added, Ok(None));
        }
        assembler.expire(now + LEASE, || LEASE);
        assert_eq!(assembler.bytes(), kept * MIN_PART);
        assembler.expire(now + LEASE * 2, || LEASE);
        assert_eq!(assembler.bytes(), 0);
    }
}

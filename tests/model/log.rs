//! Model check of the replicated log: [`streamraft::raft::Replication`] as shipped, with its clock and a disk that may flush
//! late. In a crash, the disk keeps any prefix of what was not flushed (`log/disk.rs`, `log/node.rs`).
//!
//! These rules must hold in every state (`log/judge.rs`):
//!
//! - Each term has one leader, and logs match.
//! - A leader has everything that was committed before its term, and drops nothing from its own log.
//! - What is committed at an index is the same everywhere and forever, in entries and snapshots alike. A quorum has it on disk.
//! - A node acknowledges nothing, and gives no vote, that is not on its disk.
//! - A learner gets its vote only after it has caught up, on the disk that gets the vote.
//! - A voter that may not lead has no lease and accepts no request. As a stand-in, it counts as a leader in all other rules.
//! - Among more than three voters, such a voter stands in only if another voter needs its log, or the voters must change.
//! - Such a voter does not forget that its log is needed before it retries a lost ballot.
//! - A stand-in removes no voter while a learner is pending.
//! - Where founding needs a permission, an empty log is elected only with one, and only by all voters.
//! - A list that keeps fewer than half of the voters changes nothing.
//! - Reads see everything that was committed before them.
//!
//! Each run must also see the events that it is for.
//!
//! # Simplifications that lose nothing
//!
//! The simplifications of the election model (`main.rs`) apply here too. Further ones:
//!
//! - **An election, a heartbeat or a command** is one step. Any subset of the other nodes hears all its election messages at once,
//!   and the rest never does. The election model covers late election messages. For the log, an election only decides who leads
//!   which term, and voters in a new term ignore all messages of older ones. A vote that was given before its candidate won is
//!   equivalent to one given at that moment: in between, only a newer term changes either log. A vote that elected nobody is
//!   equivalent to lost messages of the old term.
//! - **Votes are on the disk at once**, with everything that was handed over before them. A node sends nothing until they are.
//! - **Elections that nobody wins** change no log.
//!
//! # What is bounded
//!
//! Each configuration limits the proposals, leaders, heartbeats, crashes and so on, and lists the slow disks. A flush takes any
//! time on a slow disk, and no time on the others. All clocks tick at the same rate. Some small runs fix who campaigns and in which
//! order. Most large runs leave it open.

mod bounds;
mod disk;
mod judge;
mod letters;
mod node;
mod view;
mod world;

use streamraft::Command;

use crate::run::{check, detect, is_large};
use bounds::Bounds;
use judge::{Fault, Sight};

/// Two nodes, both with slow disks.
fn two() -> Bounds {
    Bounds {
        slow: vec![1, 2],
        max_term: 3,
        crashes: 1,
        sights: vec![
            Sight::Commit,
            Sight::OlderCommit,
            Sight::Refusal,
            Sight::Torn,
        ],
        ..Bounds::two("log-two")
    }
}

/// More entries arrive than the running flush and the next one can hold.
fn busy() -> Bounds {
    Bounds {
        slow: vec![2],
        narrow: true,
        proposals: 3,
        campaigns: vec![(2, vec![1])],
        crashes: 1,
        ..Bounds::two("log-busy")
    }
}

/// Three nodes, from the first election on.
fn cold() -> Bounds {
    Bounds {
        cold: true,
        proposals: 0,
        sights: vec![Sight::Commit, Sight::Truncated, Sight::TwoTerms],
        ..Bounds::three("log-cold")
    }
}

/// Three nodes, all with slow disks.
fn three() -> Bounds {
    Bounds {
        slow: vec![1, 2, 3],
        sights: vec![
            Sight::Commit,
            Sight::OlderCommit,
            Sight::Truncated,
            Sight::Refusal,
            Sight::TwoTerms,
        ],
        ..Bounds::three("log-three")
    }
}

/// Another leader is elected while no other node, or only some, have heard of two entries.
fn conflict() -> Bounds {
    Bounds {
        name: "log-conflict",
        slow: Vec::new(),
        proposals: 2,
        campaigns: vec![(2, vec![3])],
        sights: vec![Sight::Commit, Sight::OlderCommit, Sight::TwoTerms],
        ..three()
    }
}

/// One node crashes, and keeps any part of what it has not flushed.
fn crash() -> Bounds {
    Bounds {
        name: "log-crash",
        slow: vec![2],
        crashes: 1,
        sights: vec![
            Sight::OlderCommit,
            Sight::Truncated,
            Sight::Torn,
            Sight::Mended,
        ],
        ..three()
    }
}

/// Figure 8 of the paper: three more leaders follow the first. The second of them brings back what the first of them has not heard of.
fn older() -> Bounds {
    Bounds {
        name: "log-older",
        max_term: 4,
        campaigns: vec![(2, vec![3]), (1, vec![3]), (2, vec![3])],
        crashes: 1,
        slow: vec![3],
        sights: vec![Sight::OlderCommit, Sight::TwoTerms, Sight::Mended],
        ..three()
    }
}

/// A follower with a slow disk needs entries that only a snapshot still holds.
fn snapshot() -> Bounds {
    Bounds {
        name: "log-snapshot",
        slow: vec![3],
        max_term: 1,
        beats: 1,
        snapshots: 1,
        sights: vec![Sight::Compacted, Sight::Part, Sight::Installed],
        ..three()
    }
}

/// Reads at leaders with and without a lease, and at old leaders that do not know yet that they have lost leadership.
fn reads() -> Bounds {
    Bounds {
        name: "log-reads",
        slow: Vec::new(),
        reads: 1,
        ticks: 1,
        campaigns: vec![(2, vec![3])],
        sights: vec![
            Sight::Commit,
            Sight::TwoTerms,
            Sight::ReadWaits,
            Sight::Answered,
            Sight::Confirmed,
        ],
        ..three()
    }
}

fn transfer() -> Bounds {
    Bounds {
        name: "log-transfer",
        slow: Vec::new(),
        orders: vec![Command::Transfer(2)],
        sights: vec![
            Sight::Transferred,
            Sight::OlderCommit,
            Sight::Truncated,
            Sight::TwoTerms,
        ],
        ..three()
    }
}

/// A voter that may not lead is elected, passes on its log and hands over.
fn stand_in() -> Bounds {
    Bounds {
        tie_breakers: vec![3],
        max_term: 3,
        campaigns: vec![(3, vec![2])],
        beats: 2,
        hearers: vec![vec![2]; 2],
        sights: vec![Sight::OlderCommit, Sight::StandInCommit, Sight::TakenOver],
        ..Bounds::three("log-stand-in")
    }
}

/// One of four voters may not lead. Its turns come whether or not another voter lags behind it.
fn stand_in_of_four() -> Bounds {
    Bounds {
        voters: vec![1, 2, 3, 4],
        tie_breakers: vec![3],
        campaigns: vec![(3, vec![2, 4])],
        sights: vec![Sight::StandInCommit, Sight::TieBreakerWaits],
        ..Bounds::three("log-stand-in-four")
    }
}

/// Node 2 is one term ahead without having won, so the tie-breaker loses its first ballot.
fn stand_in_after_lost_ballot() -> Bounds {
    Bounds {
        name: "log-stand-in-retry",
        rival: Some(2),
        max_term: 3,
        sights: vec![Sight::StandInRetries, Sight::StandInCommit],
        ..stand_in_of_four()
    }
}

/// The only voter that may lead falls silent while its replacement has not started.
fn stand_in_during_change() -> Bounds {
    Bounds {
        joiners: vec![4],
        tie_breakers: vec![2, 3],
        proposals: 0,
        orders: vec![Command::SetNodes(vec![2, 3, 4])],
        campaigns: vec![(3, vec![2])],
        beats: 3,
        hearers: vec![vec![2, 3], vec![2], vec![2], vec![2]],
        sights: vec![Sight::StandInCommit],
        ..Bounds::three("log-stand-in-change")
    }
}

/// A voter leaves.
fn shrink() -> Bounds {
    Bounds {
        name: "log-shrink",
        slow: Vec::new(),
        proposals: 0,
        beats: 2,
        orders: vec![Command::SetNodes(vec![1, 2])],
        campaigns: vec![(2, vec![3])],
        sights: vec![Sight::Commit, Sight::TwoTerms, Sight::Changed],
        ..three()
    }
}

/// A node joins, and catches up before it votes.
fn grow() -> Bounds {
    Bounds {
        name: "log-grow",
        voters: vec![1, 2],
        joiners: vec![3],
        orders: vec![Command::SetNodes(vec![1, 2, 3])],
        sights: vec![Sight::Commit, Sight::Refusal, Sight::Changed],
        ..shrink()
    }
}

/// A node replaces the leader, which hands over without waiting for that node.
fn replace() -> Bounds {
    Bounds {
        name: "log-replace",
        orders: vec![Command::SetNodes(vec![2, 3])],
        campaigns: vec![(2, vec![1])],
        sights: vec![Sight::Transferred, Sight::Changed],
        ..grow()
    }
}

/// A voter gets a new disk while a node joins. The demotion does not wait for that node, and the old disk can return before it.
fn new_disk() -> Bounds {
    Bounds {
        joiners: vec![4],
        proposals: 0,
        max_term: 1,
        beats: 2,
        hearers: vec![vec![2, 4], vec![2, 4], vec![2, 3, 4]],
        swaps: vec![2, 2],
        orders: vec![Command::SetNodes(vec![1, 2, 3, 4])],
        sights: vec![Sight::Demoted, Sight::Promoted],
        ..Bounds::three("log-new-disk")
    }
}

/// A voter acknowledges an entry and loses its disk. The acknowledgement can arrive after the new disk has answered.
fn late_ack() -> Bounds {
    Bounds {
        max_term: 1,
        beats: 3,
        hearers: vec![vec![2, 3]; 3],
        swaps: vec![2],
        sights: vec![Sight::Commit, Sight::Promoted],
        ..Bounds::three("log-late-ack")
    }
}

/// The leader's disk is full for a while.
fn full() -> Bounds {
    Bounds {
        name: "log-full",
        slow: vec![1],
        failures: 1,
        sights: vec![Sight::OlderCommit, Sight::Truncated, Sight::GaveUp],
        ..three()
    }
}

/// The bounds to search: the small ones, or with `STREAMRAFT_MODEL=large` what `large` makes of them.
fn sized(small: Bounds, large: impl FnOnce(Bounds) -> Bounds) -> Bounds {
    if is_large() { large(small) } else { small }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_cluster_of_two_loses_no_committed_entry_in_a_crash() {
    check(sized(two(), |two| Bounds {
        proposals: 2,
        crashes: 2,
        ..two
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn logs_agree_from_the_first_election_on() {
    check(sized(cold(), |cold| Bounds {
        proposals: 1,
        ..cold
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn an_empty_log_is_elected_only_with_a_permission_and_by_all_voters() {
    check(Bounds {
        name: "log-permission",
        permitted: Some(vec![1, 2]),
        sights: vec![Sight::TwoTerms, Sight::OlderCommit],
        ..cold()
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_truncated_list_evicts_nobody() {
    check(Bounds {
        truncates_lists: true,
        proposals: 0,
        crashes: 1,
        beats: 1,
        sights: vec![Sight::ListIgnored],
        ..Bounds::three("log-truncated-list")
    });
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn logs_agree_while_entries_wait_for_a_busy_disk() {
    check(busy());
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn logs_of_three_nodes_agree() {
    check(sized(three(), |three| Bounds {
        max_term: 3,
        ..three
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn only_conflicting_entries_are_truncated() {
    check(sized(conflict(), |conflict| Bounds {
        campaigns: Vec::new(),
        ..conflict
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_crash_loses_no_committed_entry() {
    check(sized(crash(), |crash| Bounds {
        slow: vec![1, 2, 3],
        ..crash
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_restarted_node_replays_only_committed_entries() {
    let replay = Bounds {
        name: "log-replay",
        replays: true,
        campaigns: vec![(2, vec![3])],
        sights: vec![Sight::Replayed, Sight::Torn, Sight::TwoTerms],
        ..crash()
    };
    check(sized(replay, |replay| Bounds {
        campaigns: Vec::new(),
        ..replay
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn an_older_terms_entry_is_never_committed_by_counting_replicas() {
    check(older());
    if is_large() {
        // With any order of campaigns, a search can cover a proposal or a fourth term, but not both.
        for (name, proposals, max_term) in
            [("log-older-proposal", 1, 3), ("log-older-four-terms", 0, 4)]
        {
            check(Bounds {
                name,
                proposals,
                max_term,
                campaigns: Vec::new(),
                crashes: 0,
                slow: Vec::new(),
                sights: vec![Sight::OlderCommit, Sight::TwoTerms],
                ..older()
            });
        }
    }
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_snapshot_is_equivalent_to_the_entries_it_covers() {
    check(sized(snapshot(), |snapshot| Bounds {
        max_term: 2,
        crashes: 1,
        campaigns: vec![(2, vec![1])],
        ..snapshot
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn reads_see_all_that_was_committed_before_them() {
    check(sized(reads(), |reads| Bounds {
        reads: 2,
        campaigns: Vec::new(),
        ..reads
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_leader_that_hands_over_loses_nothing() {
    check(sized(transfer(), |transfer| Bounds {
        beats: 1,
        ..transfer
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_stand_in_serves_nobody_and_loses_nothing() {
    check(sized(stand_in(), |stand_in| Bounds {
        hearers: Vec::new(),
        crashes: 1,
        ..stand_in
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn one_of_four_voters_stands_in_only_if_it_is_needed() {
    check(stand_in_of_four());
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_stand_in_is_still_needed_after_a_lost_ballot() {
    check(stand_in_after_lost_ballot());
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_stand_in_keeps_the_voters_while_a_learner_is_pending() {
    check(stand_in_during_change());
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn no_committed_entry_is_lost_when_a_voter_leaves() {
    check(sized(shrink(), |shrink| Bounds {
        proposals: 1,
        ..shrink
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_new_voter_has_all_committed_entries() {
    check(sized(grow(), |grow| Bounds {
        beats: 3,
        campaigns: Vec::new(),
        ..grow
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn no_committed_entry_is_lost_when_the_leader_is_replaced() {
    check(replace());
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn no_lagging_learner_is_promoted_when_a_voter_loses_its_disk() {
    check(sized(new_disk(), |new_disk| Bounds {
        hearers: Vec::new(),
        ..new_disk
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_new_disk_gets_no_vote_for_what_the_old_one_has_acknowledged() {
    check(late_ack());
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn a_full_disk_costs_leadership_and_nothing_else() {
    check(sized(full(), |full| Bounds {
        slow: vec![1, 2],
        failures: 2,
        ..full
    }));
}

#[test]
#[ignore = "takes long: `tests/evidence` runs it"]
fn the_model_detects_a_disk_that_loses_flushed_entries() {
    let forgetful = Bounds {
        forgetful: true,
        ..crash()
    };
    detect(forgetful, |fault| *fault == Fault::NotOnQuorum);
}

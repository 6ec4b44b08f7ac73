//! The rules of the Raft paper (extended version) and of Ongaro's thesis, each quoted by the test that proves it.
//!
//! The rules here rely on sentences of the paper's sections 5.1 and 5.2, and of the thesis' sections 3.10, 4.2.3, 6.4.1 and
//! 9.6. Each of them has a number, and at least one test has that number in its comment. Sentences about the log, clients and
//! features that were not built are left out. Sections 5.4.1 and 6.2 have one rule each that applies here.
//!
//! `grep -rF '(5.2-8)' tests/election` finds the tests of a sentence.
//!
//! | number | the sentence, or its beginning |
//! |---|---|
//! | 5.1-1 | Each server stores a current term number, which increases monotonically over time. |
//! | 5.1-2 | if one server's current term is smaller than the other's, then it updates its current term |
//! | 5.1-3 | If a candidate or leader discovers that its term is out of date, it immediately reverts to follower state. |
//! | 5.1-4 | If a server receives a request with a stale term number, it rejects the request. |
//! | 5.1-5 | Raft ensures that there is at most one leader in a given term. |
//! | 5.1-6 | In some situations an election will result in a split vote. |
//! | 5.1-7 | Servers retry RPCs if they do not receive a response in a timely manner |
//! | 5.1-8 | Followers are passive: they issue no requests on their own |
//! | 5.2-1 | When servers start up, they begin as followers. |
//! | 5.2-2 | A server remains in follower state as long as it receives valid RPCs from a leader or candidate. |
//! | 5.2-3 | Leaders send periodic heartbeats |
//! | 5.2-4 | If a follower receives no communication over a period of time called the election timeout |
//! | 5.2-5 | To begin an election, a follower increments its current term and transitions to candidate state. |
//! | 5.2-6 | It then votes for itself and issues `RequestVote` RPCs in parallel to each of the other servers |
//! | 5.2-7 | A candidate wins an election if it receives votes from a majority of the servers |
//! | 5.2-8 | Each server will vote for at most one candidate in a given term |
//! | 5.2-9 | Once a candidate wins an election, it becomes leader. |
//! | 5.2-10 | It then sends heartbeat messages to all of the other servers to establish its authority |
//! | 5.2-11 | If the leader's term is at least as large as the candidate's current term |
//! | 5.2-12 | If the term in the RPC is smaller than the candidate's current term |
//! | 5.2-13 | When this happens, each candidate will time out and start a new election |
//! | 5.2-14 | election timeouts are chosen randomly from a fixed interval |
//! | 5.2-15 | Each candidate restarts its randomized election timeout at the start of an election |
//! | 5.4.1-1 | the voter denies its vote if its own log is more up-to-date than that of the candidate |
//! | 5.4.1-2 | If the logs have last entries with different terms, then the log with the later term is more up-to-date. |
//! | 3.10-1 | The prior leader stops accepting new client requests. |
//! | 3.10-2 | The prior leader fully updates the target server's log to match its own |
//! | 3.10-3 | The prior leader sends a `TimeoutNow` request to the target server. |
//! | 3.10-4 | This request has the same effect as the target server's election timer firing |
//! | 3.10-5 | Its next message to the prior leader will include its new term number |
//! | 3.10-6 | If leadership transfer does not complete after about an election timeout, the prior leader aborts the transfer |
//! | 3.10-7 | at worst this mistake will result in an extra election |
//! | 3.10-8 | In some cases, one or more servers may be more suitable to lead the cluster than others. |
//! | 4.2.3-1 | if a server receives a `RequestVote` request within the minimum election timeout of hearing from a current leader |
//! | 4.2.3-2 | It can either drop the request, reply with a vote denial, or delay the request |
//! | 4.2.3-3 | each server waits at least a minimum election timeout before starting an election |
//! | 4.2.3-4 | while a leader is able to get heartbeats to its cluster, it will not be deposed by larger term numbers |
//! | 4.2.3-5 | Those `RequestVote` requests can include a special flag |
//! | 6.2-1 | a leader in Raft steps down if an election timeout elapses without a successful round of heartbeats |
//! | 6.4.1-1 | it could extend its lease accordingly |
//! | 6.4.1-2 | start + election timeout / clock drift bound |
//! | 6.4.1-3 | The lease approach assumes a bound on clock drift across servers |
//! | 6.4.1-4 | a leader would need to expire its lease before transferring leadership |
//! | 9.6-1 | a candidate only increments its term if it first learns from a majority of the cluster |
//! | 9.6-2 | if the candidate's log is sufficiently up-to-date |
//! | 9.6-3 | the voters have not received heartbeats from a valid leader for at least a baseline election timeout |
//! | 9.6-4 | solves the issue of a partitioned server disrupting the cluster when it rejoins |

use std::collections::BTreeSet;

use crate::{files, read};

/// Numbers such as `9.6-4` that stand in parentheses.
fn numbers_in(comment: &str) -> Vec<String> {
    let in_parentheses = comment.split('(').skip(1);
    let numbers = in_parentheses.filter_map(|rest| rest.split(')').next());
    let is_number = |text: &&str| {
        let (section, rank) = text.split_once('-').unwrap_or_default();
        let is_section = section.split('.').all(|part| part.parse::<u8>().is_ok());
        is_section && rank.parse::<u8>().is_ok()
    };
    numbers.filter(is_number).map(str::to_owned).collect()
}

#[test]
fn every_quoted_sentence_has_a_test_with_its_number() {
    let rows = include_str!("paper.rs").lines();
    let numbers = rows.filter_map(|row| row.strip_prefix("//! | ")?.split(' ').next());
    let listed: BTreeSet<String> = numbers.skip(1).map(str::to_owned).collect();

    let mut tested = BTreeSet::new();
    for source in files("tests/election", ".rs") {
        let text = read(source);
        for (at, _) in text.match_indices("#[test]") {
            let above = text[..at].lines().rev();
            let comment = above.map_while(|line| line.strip_prefix("///"));
            tested.extend(comment.flat_map(numbers_in));
        }
    }
    assert_eq!(listed, tested);
}

//! Runs every check with random bytes, and with inputs that a fuzzer has found worth keeping.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use proptest::collection::vec;
use proptest::prelude::*;
use support::seeds::for_any;

use crate::properties::{client, codec, election, log, store};

/// Random bytes. Some inputs have mostly small bytes, which give short lists and low numbers.
fn bytes(most: usize) -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![0..8_u8, any::<u8>()];
    prop_oneof![vec(any::<u8>(), 0..most), vec(byte, 0..most)]
}

#[test]
fn codecs_survive_any_bytes_split_at_any_point() {
    for_any(256, bytes(300), |data| codec::check(&data));
}

#[test]
fn no_order_of_inputs_breaks_a_rule_of_one_election() {
    for_any(256, bytes(1_500), |data| election::check(&data));
}

#[test]
fn a_damaged_vote_file_is_never_read_as_a_vote() {
    for_any(256, bytes(300), |data| store::check(&data));
}

#[test]
fn log_messages_decoded_from_any_bytes_round_trip() {
    for_any(256, bytes(300), |data| log::wire::check(&data));
}

#[test]
fn no_order_of_inputs_breaks_a_rule_of_a_node_with_a_log() {
    for_any(256, bytes(1_500), |data| log::check(&data));
}

#[test]
fn messages_of_clients_and_operators_survive_any_bytes() {
    for_any(256, bytes(300), |data| client::check(&data));
}

/// Runs a check on every saved input, and names the one that fails. Each line of the file is an input in hexadecimal.
fn replay(name: &str, check: fn(&[u8])) {
    let file = support::root().join(format!("tests/log/properties/corpus/{name}.txt"));
    let inputs = fs::read_to_string(&file).unwrap();
    assert!(!inputs.is_empty(), "{} is empty", file.display());
    for (number, input) in (1..).zip(inputs.lines()) {
        let bytes = (0..input.len()).step_by(2);
        let data: Vec<u8> = bytes
            .map(|at| u8::from_str_radix(&input[at..at + 2], 16).unwrap())
            .collect();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| check(&data))) {
            eprintln!("the input is line {number} of {}", file.display());
            resume_unwind(panic);
        }
    }
}

#[test]
fn the_codec_fuzz_corpus_passes() {
    replay("codec", codec::check);
}

#[test]
fn the_election_fuzz_corpus_passes() {
    replay("election", election::check);
}

#[test]
fn the_vote_file_fuzz_corpus_passes() {
    replay("store", store::check);
}

#[test]
fn the_log_message_fuzz_corpus_passes() {
    replay("log_wire", log::wire::check);
}

#[test]
fn the_replicated_log_fuzz_corpus_passes() {
    replay("log", log::check);
}

#[test]
fn the_client_message_fuzz_corpus_passes() {
    replay("client", client::check);
}

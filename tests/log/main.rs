//! Tests of the replicated log. `README.md` lists them.

use simulator as _;

mod agreement;
mod disk;
mod formats;
mod linear;
mod machine;
mod node;
mod overload;
mod properties;
mod protocol;
mod replicated;
mod sockets;

#[path = "../../examples/log_in_memory.rs"]
mod example;

use std::time::Duration;

use streamraft::agreement::Note;
use streamraft::raft::RaftMessage;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn the_in_memory_log_example_runs() {
    example::main().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_in_memory_log_example_returns_the_right_sums() {
    assert_eq!(example::run().await.unwrap(), [5_250, 5_250]);
}

fn note_in(message: &RaftMessage<u64>) -> Option<Note> {
    match message {
        RaftMessage::Note(envelope) => Note::decode(&envelope.data),
        _ => None,
    }
}

/// Changes the note in a message, if it has one.
fn alter_note(message: &mut RaftMessage<u64>, alter: impl FnOnce(&mut Note)) {
    if let (Some(mut note), RaftMessage::Note(envelope)) = (note_in(message), message) {
        alter(&mut note);
        envelope.data = note.encode();
    }
}

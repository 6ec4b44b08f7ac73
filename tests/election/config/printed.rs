//! A program whose `main` returns an error of this crate prints one readable sentence.

use std::error::Error as StdError;
use std::io::{self, ErrorKind};
use std::time::Duration;

use streamraft::codec::CodecError;
use streamraft::raft::{
    ClientError, CompactError, DiskLogError, LogStoreError, SessionError, StartError,
};
use streamraft::store::FileStoreError;
use streamraft::transport::{MeshBuildError, MeshError};
use streamraft::{ConfigError, Error, OverError};

/// The text that the standard library prints for `fn main() -> Result<(), Box<dyn Error>>`.
fn printed(error: &dyn StdError) -> String {
    format!("Error: {error:?}")
}

/// Output of programs that also print the chain of causes, as `anyhow` does.
fn printed_with_causes(error: &dyn StdError) -> String {
    let (mut text, mut cause) = (printed(error), error.source());
    while let Some(error) = cause {
        text += &format!("\nCaused by: {error}");
        cause = error.source();
    }
    text
}

fn full() -> io::Error {
    io::Error::new(ErrorKind::StorageFull, "no space left")
}

fn full_vote_file() -> FileStoreError {
    FileStoreError::Io {
        path: "vote".into(),
        doing: "cannot write",
        source: full(),
    }
}

#[test]
fn printed_errors_state_their_cause_exactly_once() {
    let torn = || CodecError::Truncated { have: 3, need: 9 };
    let full_log = DiskLogError::Full {
        path: "log".into(),
        source: full(),
    };
    let errors: [(Box<dyn StdError>, &str); 14] = [
        (Box::new(ConfigError::NoNodes), "nodes: the list is empty"),
        (Box::new(Error::Stopped), "the node has stopped"),
        (Box::new(full_vote_file()), "no space left"),
        (Box::new(CodecError::Io(full())), "no space left"),
        (Box::new(torn()), "3 of 9 bytes"),
        (
            Box::new(MeshError::Broken {
                peer: "b",
                source: torn(),
            }),
            "3 of 9 bytes",
        ),
        (
            Box::new(MeshBuildError::Hello { source: torn() }),
            "3 of 9 bytes",
        ),
        (
            Box::new(OverError::<_, io::Error>::Node(full_vote_file())),
            "no space left",
        ),
        (
            Box::new(StartError::from(ConfigError::NoNodes)),
            "nodes: the list is empty",
        ),
        (
            Box::new(LogStoreError::Full(Box::new(full_log))),
            "no space left",
        ),
        (
            Box::new(ClientError::NotLeader { leader: Some("b") }),
            "ask \"b\"",
        ),
        (
            Box::new(CompactError::Busy),
            "another snapshot is in progress",
        ),
        (Box::new(SessionError::Expired), "the session was closed"),
        (
            Box::new(MeshError::Silent {
                peer: "b",
                idle_timeout: Duration::from_secs(1),
            }),
            "nothing arrived for 1s",
        ),
    ];
    for (error, words) in errors {
        let text = printed_with_causes(&*error);
        assert_eq!(text, format!("Error: {error}"));
        assert_eq!(text.matches(words).count(), 1, "{words:?} in {text:?}");
    }
}

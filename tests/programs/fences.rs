//! The guide's fences on a real Postgres. This file tests the short recipe.

mod busy_leader;
mod database;
mod functions;

use std::process::Stdio;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use support::PATIENCE;
use support::pages::fencing_snippets;
use support::postgres::Server;
use support::process::Process;

fn session(server: &Server) -> Session {
    let mut command = server.command("psql");
    command
        .args([
            "--no-psqlrc",
            "--username=test",
            "--dbname=postgres",
            "--host",
        ])
        .arg(&*server.folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut process = Process::start(&mut command);
    let answers = process.lines();
    Session { process, answers }
}

/// A replica's connection with the database.
struct Session {
    process: Process,
    answers: Receiver<String>,
}

impl Session {
    /// Sends a command, and returns the answer, such as `UPDATE 1`.
    fn ask(&mut self, sql: &str) -> String {
        self.process.tell(sql);
        self.answers.recv_timeout(PATIENCE).expect("an answer")
    }
}

/// The guide's block of SQL that contains this text.
pub(crate) fn sql(text: &str) -> String {
    let mut blocks = fencing_snippets("sql").into_iter();
    blocks.find(|block| block.contains(text)).expect(text)
}

/// The statements of the short recipe: those that create the fence, and the one with which each transaction begins.
fn statements() -> (Vec<String>, String) {
    let mut statements: Vec<String> = sql("-- Once:")
        .split_inclusive(';')
        .map(|statement| statement.trim().to_owned())
        .filter(|statement| !statement.is_empty())
        .collect();
    let update = statements.pop().expect("a statement");
    statements.retain(|statement| !statement.contains("set local"));
    (statements, update)
}

#[test]
fn the_guides_fence_refuses_older_tokens_and_locks_until_commit() {
    let Some(server) = Server::start() else {
        return;
    };
    let (create, update) = statements();
    let update = |token: u64| update.replace("$1", &token.to_string());
    let (mut old, mut new) = (session(&server), session(&server));
    for statement in create {
        old.ask(&statement);
    }
    // The old leader writes. The new leader's update waits until that is committed.
    assert_eq!(old.ask("begin;"), "BEGIN");
    assert_eq!(old.ask(&update(7)), "UPDATE 1");
    new.process.tell(&update(8));
    let early = new.answers.recv_timeout(Duration::from_millis(200));
    assert_eq!(early, Err(RecvTimeoutError::Timeout));
    assert_eq!(old.ask("commit;"), "COMMIT");
    let answer = new.answers.recv_timeout(PATIENCE);
    assert_eq!(answer.as_deref(), Ok("UPDATE 1"));
    // From now on, the old leader is refused.
    assert_eq!(old.ask(&update(7)), "UPDATE 0");
    assert_eq!(new.ask(&update(8)), "UPDATE 1");
}

//! The demonstration with three processes. One is killed and one is paused while it leads. Then their file is checked.

use std::env;
use std::path::Path;
use std::time::Duration;

use example_support::folder::Folder;

use super::Failure;
use super::audit::audit;
use super::crew::{Crew, Heard, file_in};
use super::local::on_this_machine;
use super::report::Report;

const OPTIONS: &[&str] = &[
    "--election-timeout",
    "500ms",
    "--heartbeat-interval",
    "50ms",
    // Entries take a while to reach the file, so that one is still in transit when its writer is paused.
    "--tick",
    "20ms",
    "--transit",
    "30ms",
];

pub(crate) fn run() -> Result<(), Failure> {
    let folder = Folder::inside(env::temp_dir(), "singleton")?;
    let ids = ["a", "b", "c"];
    let program = env::current_exe()?;
    let starter = on_this_machine(&program, &folder, &ids, OPTIONS)?;
    let mut crew = Crew::start(&ids, starter)?;

    let (first, token) = crew.leader(0)?;
    println!("{first} leads with token {token} and writes");
    crew.listen_for(Duration::from_millis(500));

    println!("{first} is killed");
    crew.kill(&first)?;
    let (second, token) = crew.leader(token)?;
    println!("{second} leads with token {token} and writes");
    crew.spawn(&first)?;
    crew.listen_for(Duration::from_millis(500));

    if cfg!(unix) {
        stop_and_wake(&mut crew, &folder, &second, token)?;
        crew.listen_for(Duration::from_millis(500));
    }
    for id in ids {
        crew.kill(id)?;
    }
    summary(&crew, &folder)
}

/// Pauses the leader until another node leads, resumes it, and shows that its late write is refused.
fn stop_and_wake(crew: &mut Crew, folder: &Path, leader: &str, token: u64) -> Result<(), Failure> {
    println!("{leader} is paused, and does not notice that time passes");
    crew.pause(leader, folder)?;
    let (next, newer) = crew.leader(token)?;
    println!("{next} leads with token {newer} and writes");
    let before = crew.heard().len();
    println!("{leader} resumes where it was paused");
    crew.signal(leader, "CONT")?;
    crew.until("the end of the old leadership", |crew| {
        let since = crew.heard().iter().skip(before);
        let reports = since.filter(|heard| heard.id == leader);
        let mut reports = reports.filter_map(Heard::report);
        reports
            .any(|report| report == Report::Lost { token })
            .then_some(())
    })?;
    for heard in crew.heard().iter().skip(before) {
        match heard.report().filter(|_| heard.id == leader) {
            Some(Report::Refused { token, newest }) => println!(
                "the late entry of {leader} is refused: its token is {token}, but the newest is {newest}"
            ),
            Some(Report::Lost { .. }) => {
                println!("{leader} has lost leadership, and stops writing");
            }
            _ => {}
        }
    }
    Ok(())
}

fn summary(crew: &Crew, folder: &Path) -> Result<(), Failure> {
    let audit = audit(&file_in(folder), crew.written())?;
    println!("\nThe file: {audit}");
    for (token, writer) in &audit.writers {
        let entries = audit.entries.iter().filter(|entry| entry.token == *token);
        println!("  token {token}: {} entries by {writer}", entries.count());
    }
    Ok(())
}

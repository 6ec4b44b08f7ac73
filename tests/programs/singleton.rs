//! The example `singleton`: real processes are killed and stopped while the leader writes to a file. The file shows
//! whether two ever wrote with the same token. A file with two writers must also fail the check.

#[path = "../../examples/singleton/audit.rs"]
pub(crate) mod audit;
#[path = "../../examples/singleton/crew.rs"]
pub(crate) mod crew;
#[path = "../../examples/singleton/entry.rs"]
mod entry;
#[path = "../../examples/singleton/ledger.rs"]
pub(crate) mod ledger;
#[path = "../../examples/singleton/local.rs"]
mod local;
#[path = "../../examples/singleton/report.rs"]
pub(crate) mod report;

use std::fs;
use std::time::{Duration, Instant};

use audit::{Audit, Violation, audit};
use crew::{Crew, Heard, file_in};
use ledger::{Outcome, append};
use local::on_this_machine;
use report::Report;
use support::folder::Folder;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const OPTIONS: &[&str] = &[
    "--election-timeout",
    "500ms",
    "--heartbeat-interval",
    "50ms",
    // An entry is nearly always in transit, so a stopped writer usually has one.
    "--tick",
    "10ms",
    "--transit",
    "20ms",
];

const ALL: [&str; 3] = ["a", "b", "c"];

/// A cluster under faults. Also counts what happened to the entries of paused leaders.
struct Trial {
    crew: Crew,
    folder: Folder,
    leader: String,
    token: u64,
    refused: usize,
    unattempted: usize,
}

impl Trial {
    fn new() -> Result<Self, Failure> {
        let folder = Folder::new();
        let program = support::program::of_example("singleton");
        let starter = on_this_machine(&program, &folder, &ALL, OPTIONS)?;
        let mut crew = Crew::start(&ALL, starter)?;
        let (leader, token) = crew.leader(0)?;
        Ok(Self {
            crew,
            folder,
            leader,
            token,
            refused: 0,
            unattempted: 0,
        })
    }

    /// Waits for a writer with a newer token, or for another write of the current one.
    fn progress(&mut self, by_another: bool) -> Result<(), Failure> {
        let after = if by_another {
            self.token
        } else {
            self.token - 1
        };
        let before = self.crew.heard().len();
        let entries = |crew: &Crew| {
            let since = crew.heard().iter().skip(before);
            let entries = since.filter_map(|heard| {
                let (token, _) = heard.report()?.written()?;
                (token > after).then(|| (heard.id.clone(), token))
            });
            entries.collect::<Vec<_>>()
        };
        let (leader, token) = self.crew.until("progress", |crew| {
            let entries = entries(crew);
            let last = entries.last()?.clone();
            let own = entries.iter().filter(|entry| **entry == last);
            (own.count() >= 5).then_some(last)
        })?;
        (self.leader, self.token) = (leader, token);
        Ok(())
    }

    fn kill_leader(&mut self) -> Result<(), Failure> {
        let leader = self.leader.clone();
        self.crew.kill(&leader)?;
        self.progress(true)?;
        self.crew.spawn(&leader)
    }

    fn kill_follower(&mut self) -> Result<(), Failure> {
        let follower = self.follower();
        self.crew.kill(follower)?;
        self.progress(false)?;
        self.crew.spawn(follower)
    }

    fn kill_all(&mut self) -> Result<(), Failure> {
        for id in ALL {
            self.crew.kill(id)?;
        }
        for id in ALL {
            self.crew.spawn(id)?;
        }
        self.progress(true)
    }

    /// Pauses the leader until another one writes. Then records whether the old leader still tried to write with its
    /// old token.
    fn stop_leader(&mut self) -> Result<(), Failure> {
        let (leader, token) = (self.leader.clone(), self.token);
        self.crew.pause(&leader, &self.folder)?;
        self.progress(true)?;
        let before = self.crew.heard().len();
        self.crew.signal(&leader, "CONT")?;
        let since = |crew: &Crew| {
            let reports = crew.heard().iter().skip(before);
            let own = reports.filter(|heard| heard.id == leader);
            own.filter_map(Heard::report).collect::<Vec<_>>()
        };
        self.crew.until("the end of the old leadership", |crew| {
            since(crew).contains(&Report::Lost { token }).then_some(())
        })?;
        let reports = since(&self.crew);
        let was_refused = reports.iter().any(|report| {
            matches!(report, Report::Refused { token: old, newest } if *old == token && *newest > token)
        });
        if was_refused {
            self.refused += 1;
        } else {
            self.unattempted += 1;
        }
        Ok(())
    }

    fn follower(&self) -> &'static str {
        let mut others = ALL.into_iter().filter(|id| *id != self.leader);
        others.next().expect("three members")
    }

    /// Ends all members. Checks the file, and that it contains every entry that was reported as written.
    fn check(&mut self) -> Result<Audit, Failure> {
        for id in ALL {
            self.crew.kill(id)?;
        }
        let file = file_in(&self.folder);
        let checked = audit(&file, self.crew.written());
        Ok(checked.map_err(|violation| format!("{violation}\n{}", self.crew.log()))?)
    }
}

#[test]
fn leaders_that_are_killed_and_stopped_never_share_a_token() -> Result<(), Failure> {
    let mut trial = Trial::new()?;
    let started = Instant::now();
    let faults = [
        Trial::kill_leader,
        Trial::stop_leader,
        Trial::kill_follower,
        Trial::stop_leader,
        Trial::kill_all,
    ];
    let mut count = 0;
    // Continues until the file has refused an entry. Without that, its check of tokens is not tested.
    while count < faults.len() || trial.refused == 0 {
        let before = trial.token;
        faults[count % faults.len()](&mut trial)
            .unwrap_or_else(|error| panic!("fault {count}: {error}"));
        assert!(trial.token >= before);
        // Lets the members work between two faults.
        trial.crew.listen_for(Duration::from_millis(50));
        count += 1;
        assert!(count < 100, "no entry was on its way");
    }
    let (refused, unattempted) = (trial.refused, trial.unattempted);
    let audit = trial.check()?;
    println!(
        "{count} faults in {:.1?}: {audit}. Entries of stopped leaders: {refused} refused, {unattempted} not attempted",
        started.elapsed()
    );
    // All faults but one end a leadership.
    assert!(audit.writers.len() >= faults.len(), "{:?}", audit.writers);
    Ok(())
}

/// Two nodes were each started alone, so each leads its own cluster. The later cluster has the higher token, so the
/// file can refuse the other one.
#[test]
fn a_later_cluster_has_a_higher_token() -> Result<(), Failure> {
    let folder = Folder::new();
    let program = support::program::of_example("singleton");
    let alone = |id| {
        let starter = on_this_machine(&program, &folder, &[id], OPTIONS)?;
        Crew::start(&[id], starter)
    };
    let first = alone("a")?.leader(0)?.1;
    let second = alone("b")?.leader(0)?.1;
    assert!(first < second, "{first}, {second}");
    Ok(())
}

#[test]
fn every_kind_of_violation_is_found() -> Result<(), Failure> {
    let good = "entry=1 token=1 writer=a what=begin\nentry=2 token=3 writer=b what=begin\n";
    let found = |more: &str| {
        let folder = Folder::new();
        let file = file_in(&folder);
        fs::write(&file, format!("{good}{more}"))?;
        Ok::<_, Failure>(audit(&file, [("a", 1, 1)]).map(|audit| audit.entries.len()))
    };
    assert!(matches!(found("")?, Ok(2)));
    assert!(matches!(
        found("entry=3 token=3 writer=b what=tick\n")?,
        Ok(3)
    ));
    assert!(matches!(found("entry=3 token=3 wri")?, Ok(2)));
    assert!(matches!(
        found("entry=3 token=3 writer=a what=tick\n")?,
        Err(Violation::TwoWriters { token: 3, .. })
    ));
    assert!(matches!(
        found("entry=3 token=2 writer=a what=tick\n")?,
        Err(Violation::TokenWentBack { from: 3, .. })
    ));
    for number in [2, 4] {
        assert!(matches!(
            found(&format!("entry={number} token=3 writer=b what=tick\n"))?,
            Err(Violation::Gap { expected: 3, .. })
        ));
    }
    assert!(matches!(found("token=3\n")?, Err(Violation::Unreadable(_))));

    let folder = Folder::new();
    let file = file_in(&folder);
    fs::write(&file, good)?;
    assert!(audit(&file, [("a", 1, 1), ("b", 3, 2)]).is_ok());
    for (writer, token, number) in [("a", 3, 2), ("b", 2, 2), ("b", 3, 3), ("b", 3, 0)] {
        let lost = audit(&file, [("a", 1, 1), (writer, token, number)]);
        assert!(matches!(lost, Err(Violation::Lost { .. })), "{lost:?}");
    }
    Ok(())
}

#[test]
fn a_file_refuses_entries_with_an_older_token() -> Result<(), Failure> {
    let folder = Folder::new();
    let file = file_in(&folder);
    let accepted = |number| Outcome::Accepted { number };
    assert_eq!(append(&file, 2, "a", "tick")?, accepted(1));
    assert_eq!(append(&file, 2, "a", "tick")?, accepted(2));
    assert_eq!(append(&file, 4, "b", "tick")?, accepted(3));
    let before = fs::read(&file)?;
    for old in [2, 3] {
        let refused = Outcome::Refused { newest: 4 };
        assert_eq!(append(&file, old, "a", "tick")?, refused);
    }
    assert_eq!(fs::read(&file)?, before);

    // An incomplete line counts as missing, and the next entry replaces it.
    fs::write(
        &file,
        [
            &before[..],
            b"entry=4 token=9 writer=somebody-with-a-long-name what=ti",
        ]
        .concat(),
    )?;
    assert_eq!(append(&file, 4, "b", "tick")?, accepted(4));
    assert!(fs::read(&file)?.ends_with(b"token=4 writer=b what=tick\n"));
    assert_eq!(audit(&file, [])?.entries.len(), 4);
    // A file with other content is not overwritten.
    fs::write(&file, "a shopping list\n")?;
    assert!(append(&file, 9, "b", "tick").is_err());
    assert_eq!(fs::read(&file)?, b"a shopping list\n");
    Ok(())
}

#[test]
fn concurrent_writers_lose_no_entry() -> Result<(), Failure> {
    let folder = Folder::new();
    let file = file_in(&folder);
    std::thread::scope(|scope| {
        let writers = [(); 8].map(|()| {
            scope.spawn(|| (0..100).try_for_each(|_| append(&file, 1, "a", "tick").map(drop)))
        });
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().expect("no panic"))
    })?;
    assert_eq!(audit(&file, [])?.entries.len(), 800);
    Ok(())
}

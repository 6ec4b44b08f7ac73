//! A program written against commit aa73668, with what that commit has added (schedules, jobs that complete, child processes, secrets
//! and rules), and with the names that it had for replicas and their protocol.
//!
//! It is never edited. If it no longer compiles, or no longer ends well, a later release breaks its users.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::{SinkExt, TryStreamExt};
use streamraft::MemberError::Setting;
use streamraft::anywhere::{
    Action, Election, Entry, Input, Message, Order, Outcome, Output, Record, Report, Schedule,
    Seat, Settings, Shares, Standing,
};
use streamraft::raft::{DiskLog, LeaderFinder, LogLimits, Raft, Session};
use streamraft::store::{Durable, FileStore};
use streamraft::transport::Mesh;
use streamraft::{
    Command, Config, ManualLeadership, Member, MemberConfig, MemberError, MemberHandle, Over,
    Register, Replica, Term, TinyRaft, Versioned, Witnessed,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

/// The limit of every wait. Nothing takes that long, even on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);

async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(PATIENCE, work).await.expect("an end")
}

/// A directory that is removed with the test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let name = format!("streamraft-aa73668-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn alone(&self) -> MemberConfig {
        MemberConfig::new("orders", ["a=127.0.0.1:0"], &self.0).id("a")
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A register in memory, whose version is the number of writes.
#[derive(Clone, Default)]
struct Slot(Arc<Mutex<Option<Versioned>>>);

impl Register for Slot {
    type Error = Infallible;

    async fn read(&self) -> Result<Option<Versioned>, Infallible> {
        Ok(self.0.lock().unwrap().clone())
    }

    async fn swap(
        &self,
        before: Option<String>,
        value: Vec<u8>,
    ) -> Result<Option<String>, Infallible> {
        let mut stored = self.0.lock().unwrap();
        if stored.as_ref().map(|stored| &stored.version) != before.as_ref() {
            return Ok(None);
        }
        let writes = before.map_or(0, |version| version.parse::<u64>().unwrap());
        let version = (writes + 1).to_string();
        *stored = Some(Versioned { version, value });
        Ok(stored.as_ref().map(|stored| stored.version.clone()))
    }
}

impl Slot {
    fn replica(&self) -> Replica {
        let config = MemberConfig::new("orders", [""; 0], "").address("127.0.0.1");
        Replica::with_register(&config.promise(Duration::from_secs(1)), self.clone()).unwrap()
    }
}

/// An error type of the program, which wraps that of the crate.
#[derive(Debug)]
struct Failure(MemberError);

impl From<MemberError> for Failure {
    fn from(error: MemberError) -> Self {
        Self(error)
    }
}

/// A trait of the program. Its implementations would overlap if two of these names became one type.
trait Named {
    const NAME: &str;
}

impl Named for Member {
    const NAME: &str = "member";
}

impl Named for Replica {
    const NAME: &str = "replica";
}

#[test]
fn an_error_names_the_variable() {
    let start = |name: &str, value: &str| -> Result<Replica, Failure> {
        let get = |wanted: &str| match wanted {
            "ORDERS_REGISTER" => Some("file:orders".to_owned()),
            _ => (wanted == name).then(|| value.to_owned()),
        };
        Ok(Replica::new(MemberConfig::from_variables("ORDERS", get)?)?)
    };
    let Err(Failure(Setting { name, problem })) = start("ORDERS_PROMISE", "soon") else {
        panic!("a promise needs a duration");
    };
    assert!(name == "ORDERS_PROMISE" && !problem.is_empty());
    assert!(!matches!(
        Setting { name, problem },
        MemberError::Config(_) | MemberError::Store(_) | MemberError::Transport(_)
    ));
    let _: fn(&str) -> Result<Member, MemberError> = Member::from_env;
    assert_ne!(Member::NAME, Replica::NAME);
}

#[tokio::test]
async fn a_member_with_a_secret_runs_a_spawned_job() {
    let folder = Folder::new("member");
    let config = folder.alone().peers_secret("0123456789abcdef".repeat(4));
    let tune = |config: Config| config.max_lease_duration(Duration::from_secs(4));
    let member = Member::tuned(config, tune).unwrap();
    let _: &Over<Durable<TinyRaft, FileStore>, Witnessed<Mesh>> = member.get_ref();
    let handle: MemberHandle = member.handle();
    let ended = tokio::spawn(handle.ended());
    let (tell, mut told) = watch::channel(String::new());
    let job = member.leadership().try_each_boxed(move |mut term: Term| {
        let tell = tell.clone();
        async move {
            term.set_round_timeout(PATIENCE);
            tell.send_replace(term.token().to_text());
            term.shutdown_signal().await;
            Ok(())
        }
    });
    let stop = async { told.wait_for(|token| !token.is_empty()).await.is_ok() };
    soon(member.run(tokio::spawn(job), stop)).await.unwrap();
    soon(ended).await.unwrap();
    assert!(!handle.is_alive() && !told.borrow().is_empty());
}

#[tokio::test]
async fn a_member_is_a_stream_and_a_sink() {
    let folder = Folder::new("stream");
    let mut member = Member::new(folder.alone()).unwrap();
    let mut state = soon(member.try_next()).await.unwrap().unwrap();
    while state.lease().is_none() {
        state = soon(member.try_next()).await.unwrap().unwrap();
    }
    member.send(Command::SetPriority(3)).await.unwrap();
    member.close().await.unwrap();
    while soon(member.try_next()).await.unwrap().is_some() {}
    assert!(!member.handle().leadership().is_leader());
}

fn each_minute(after: SystemTime) -> Option<SystemTime> {
    let minutes = after.duration_since(UNIX_EPOCH).ok()?.as_secs() / 60;
    Some(UNIX_EPOCH + Duration::from_secs(60 * (minutes + 1)))
}

#[tokio::test(start_paused = true)]
async fn the_next_replica_continues_a_schedule() {
    let (slot, start) = (Slot::default(), tokio::time::Instant::now());
    let mut runs = Vec::new();
    for _ in 0..2 {
        let mut replica = slot.replica();
        let schedule: Schedule = replica.schedule("report", each_minute).unwrap();
        let schedule = schedule.clock(move || UNIX_EPOCH + 1_000 * MINUTE + start.elapsed());
        let (tell, mut told) = mpsc::unbounded_channel();
        let job = schedule.run_each_missed(60 * MINUTE);
        let job = job.run(async |time, _: Term| Ok(tell.send(time)?));
        let stop = async { runs.push(told.recv().await.unwrap()) };
        soon(replica.run(job, stop)).await.unwrap();
        runs.extend(std::iter::from_fn(|| told.try_recv().ok()));
        sleep(3 * MINUTE).await;
    }
    assert!(runs.len() >= 2 && runs.windows(2).all(|two| two[0] + MINUTE == two[1]));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_completes_gives_its_status() {
    let work = async |_: Term| Ok(Some(7));
    let never = std::future::pending::<()>();
    let status = soon(Slot::default().replica().run_once(work, never)).await;
    assert_eq!(status.unwrap(), Some(7));
}

#[tokio::test(start_paused = true)]
async fn jobs_are_tested_with_a_manual_leadership() {
    let (shares, owners): (Shares, _) = ManualLeadership::shares(2);
    let token = owners[1].grant();
    assert_eq!(shares.owned(), [1]);
    let job = shares.try_each_boxed(move |share, mut term| async move {
        assert_eq!((share, term.token()), (1, token));
        term.ending().await;
        Ok(())
    });
    assert!(timeout(MINUTE, job).await.is_err());
    assert!(owners[1].hand_over(MINUTE).await);

    let (manual, start, mut runs) = (ManualLeadership::new(), tokio::time::Instant::now(), 0);
    let schedule = manual.schedule(each_minute).at_most_once();
    let schedule = schedule.clock(move || UNIX_EPOCH + start.elapsed());
    let job = schedule.skip_missed(MINUTE).run(async |_, _| {
        runs += 1;
        Err("no connection".into())
    });
    manual.grant();
    let _ = timeout(Duration::from_secs(200), job).await;
    manual.revoke();
    assert_eq!(runs, 3);
}

/// A test has no `main` of its own, so this one only sees the refusal.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_program_needs_its_guard() {
    use streamraft::Program;

    let _: fn() = Program::init;
    let manual = ManualLeadership::new();
    manual.grant();
    let (tell, mut told) = mpsc::unbounded_channel();
    let job = manual.leadership().each(async |mut term| {
        let program = Program::new("echo").args(["hello"]).grace(MINUTE);
        let program = program.configure(|command| command.env("LANG", "C"));
        let status: std::io::Result<Option<std::process::ExitStatus>> =
            program.run(&mut term).await;
        tell.send(status).unwrap();
        term.ending().await;
    });
    tokio::select! {
        () = job => panic!("the job has ended"),
        status = soon(told.recv()) => assert!(status.unwrap().is_err()),
    }
}

/// Elections, their messages and their register, all driven by hand.
struct Table {
    replicas: BTreeMap<Seat, Election<Seat>>,
    written: Vec<Arc<Entry<Seat>>>,
    sent: Vec<Message<Seat>>,
    now: Instant,
}

fn seat(name: &str) -> Seat {
    Seat {
        id: name.parse().unwrap(),
        address: format!("{name}:7000").into(),
    }
}

impl Table {
    fn new() -> Self {
        let settings = Settings {
            promise: Duration::from_millis(500),
            lifetime: Duration::from_secs(5),
            drain_timeout: Duration::from_secs(1),
            shares: 6,
            hold: Duration::from_secs(2),
            calm: Duration::from_secs(20),
            clock_drift: 10,
            members: 3,
            date: 1_000,
            can_lead: true,
        };
        let now = Instant::now();
        let replica = |me: Seat| (me.clone(), Election::new(me, settings, now));
        Self {
            replicas: ["a", "b", "c"].map(seat).map(replica).into(),
            written: Vec::new(),
            sent: Vec::new(),
            now,
        }
    }

    fn leader(&self) -> Option<Seat> {
        let mut all = self.replicas.iter();
        all.find_map(|(seat, it)| it.lease().map(|_| seat.clone()))
    }

    fn record(&self) -> &Record<Seat> {
        &self.written.last().unwrap().record
    }

    fn tell(&mut self, to: &Seat, input: Input<Seat>) {
        if let Some(replica) = self.replicas.get_mut(to) {
            replica.set_next_word(1_000 + self.written.len() as u128);
            replica.handle(self.now, input);
        }
    }

    fn until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..100_000 {
            if is_done(self) {
                return;
            }
            let mut all = self.replicas.iter_mut();
            match all.find_map(|(seat, it)| Some((seat.clone(), it.poll_output()?))) {
                Some((from, Output::Send(to, message))) => {
                    self.sent.push(message.clone());
                    self.tell(&to, Input::Message(from, message));
                }
                Some((seat, Output::Operate(number, action))) => {
                    let outcome = self.operate(action);
                    self.tell(&seat, Input::Done(number, outcome));
                }
                Some(_) => {}
                None => {
                    let timeouts = self.replicas.values().filter_map(Election::poll_timeout);
                    self.now = self.now.max(timeouts.min().unwrap());
                    for replica in self.replicas.values_mut() {
                        replica.handle_timeout(self.now);
                    }
                }
            }
        }
        panic!("it never happens: {:?}", self.written.last());
    }

    fn operate(&mut self, action: Action<Seat>) -> Outcome<Seat> {
        let newest = self.written.last().and_then(|entry| entry.version.clone());
        match action {
            Action::Read => Outcome::Read(self.written.last().cloned()),
            Action::Swap(before, record) if before == newest => {
                let new: Arc<str> = self.written.len().to_string().into();
                let version = Some(new.clone());
                self.written.push(Arc::new(Entry { version, record }));
                Outcome::Swapped(new)
            }
            Action::Swap(..) => Outcome::Conflict,
            _ => Outcome::Unknown,
        }
    }
}

#[test]
fn elections_by_hand_keep_words_and_marks_and_count_on_no_guest() {
    let mut table = Table::new();
    table.until(|it| it.leader().is_some() && it.record().members.len() == 2);
    let first = table.leader().unwrap();
    let words: Vec<u128> = table.replicas[&first].words().to_vec();
    assert!(!words.is_empty());
    assert!(table.replicas[&first].promise() >= Duration::from_millis(500));

    let standing = Standing {
        is_leaving: false,
        is_fit: true,
        priority: 9,
        age: 0,
    };
    for message in [Message::Hello, Message::Answer { round: 1, standing }] {
        table.tell(&first, Input::Guest(seat("guest"), message));
    }
    table.tell(&first, Input::RaiseMark("report".into(), 7));
    table.until(|it| it.replicas[&first].mark("report") == Some((7, true)));

    table.tell(&first, Input::Resign);
    table.tell(&first, Input::WorkDone);
    table.until(|it| it.leader().is_some_and(|leader| leader != first));
    let second = table.leader().unwrap();
    table.tell(&second, Input::RaiseMark("report".into(), 0));
    let replica = table.replicas.get_mut(&second).unwrap();
    replica.set_date(table.now, 2_000);
    assert_eq!(replica.mark("report"), Some((7, false)));
    assert!(replica.words().contains(&words[0]));
    let names_second = |it: &Message<Seat>| matches!(it, Message::Heir(heir) if **heir == second);
    table.until(|it| it.sent.iter().any(names_second));
    let mut members = table.written.iter().flat_map(|it| &it.record.members);
    assert!(members.all(|member| *member != seat("guest")));
}

#[test]
fn elections_by_hand_divide_shares_by_orders_and_reports() {
    let mut table = Table::new();
    table.until(|it| it.replicas.values().any(|it| it.shares().count() > 0));
    let owned = |table: &Table| -> Vec<u32> {
        let all = table.replicas.values().flat_map(Election::shares);
        all.map(|(share, _, _, _): (u32, u64, Instant, bool)| share)
            .collect()
    };
    table.until(|it| owned(it).len() == 6);
    assert_eq!(BTreeSet::from_iter(owned(&table)), (0..6).collect());
    let (mut orders, mut reports) = (Vec::<Order>::new(), Vec::<Report>::new());
    for message in table.sent {
        match message {
            Message::Order(order) => orders.push(*order),
            Message::Report(report) => reports.push(*report),
            _ => {}
        }
    }
    assert!(!orders.is_empty() && !reports.is_empty());
}

#[tokio::test]
async fn a_state_machine_switches_to_new_rules() {
    let folder = Folder::new("rules");
    let (election, mesh, data) = folder.alone().parts().unwrap();
    let log = DiskLog::open(data, election.node_id(), "orders").unwrap();
    let mut raft = Raft::new(election, LogLimits::default(), log).unwrap();
    let (_, applying) = raft.state_machine_with_rules((), 1, |(), rules, _| rules.to_string());
    tokio::spawn(applying);
    let client = raft.client();
    client.compare_states(true);
    let mut leader = LeaderFinder::new([seat("a").id]).unwrap();
    let exchange = async |_, request| std::io::Result::Ok(client.serve(request, |_| "").await);
    let story = async {
        let mut session: Session = leader.session(exchange).await.unwrap();
        let request = session.request("");
        assert_eq!(leader.run(&request, exchange).await.unwrap(), "0");
        client.allow_rules(1);
        while client.bulk().run(&session.request("")).await.unwrap() != "1" {
            sleep(Duration::from_millis(20)).await;
        }
    };
    soon(raft.connect(mesh).unwrap().run(story)).await.unwrap();
}

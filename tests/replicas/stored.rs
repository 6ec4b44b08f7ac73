//! Replicas continue with the votes and registers of earlier releases. `tests/data/README.md` describes the archives.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::TryStreamExt;
use serde_json::Value;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::store::FileStore;
use streamraft::{NodeId, Register, Replica, ReplicaConfig, Schedule, Versioned, register};
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use support::sample::{sample, unpack};
use support::{PATIENCE, releases};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::service::{DATE, Service, secs};

const MINUTE: Duration = Duration::from_secs(60);

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// Runs a replica until it has a lease, and returns its token.
async fn lead(mut replica: Replica) -> u64 {
    let leads = async {
        while replica.state().lease().is_none() {
            replica.try_next().await.unwrap().unwrap();
        }
    };
    timeout(PATIENCE, leads).await.expect("a lease");
    replica.state().term()
}

/// The term of node a, how many terms node b is ahead of it, and the vote of node b.
type Votes = (u64, u64, &'static str);

/// The votes in each archive: those of the example `node`, and those of the cluster with a witness.
fn stored_votes(commit: &str) -> (Votes, Votes) {
    match commit {
        "591148c" => ((920_576_150_777, 1, "b"), (920_576_153_372, 0, "a")),
        "aa73668" => ((920_703_177_636, 1, "b"), (920_703_180_200, 0, "a")),
        "0d6ee5b" => ((920_774_108_700, 0, "a"), (920_774_111_265, 0, "a")),
        "c45527e" => ((920_846_082_672, 0, "a"), (920_846_085_236, 1, "b")),
        "0c803b8" => ((920_881_674_318, 0, "a"), (920_881_676_883, 0, "a")),
        "6d02ae6" => ((920_900_602_874, 1, "b"), (920_900_605_459, 1, "b")),
        "565b25b" => ((920_948_548_594, 1, "b"), (920_948_551_201, 1, "b")),
        "d1a7f9e" => ((920_971_619_155, 0, "a"), (920_971_621_722, 0, "a")),
        "d15a140" => ((920_982_214_698, 1, "b"), (920_982_217_297, 1, "b")),
        "facc339" => ((921_015_726_479, 1, "b"), (921_015_729_055, 0, "a")),
        "2e8c6a3" => ((921_054_105_576, 0, "a"), (921_054_108_140, 0, "a")),
        "f783442" => ((921_102_260_086, 0, "a"), (921_102_262_664, 1, "b")),
        "93650de" => ((921_125_157_445, 1, "b"), (921_125_160_020, 1, "b")),
        "4495dd1" => ((921_149_681_364, 0, "a"), (921_149_683_942, 1, "b")),
        "02ef48e" => ((921_199_866_691, 1, "b"), (921_199_869_256, 0, "a")),
        "46c01af" => ((921_345_503_194, 1, "b"), (921_345_505_779, 1, "b")),
        _ => panic!("add the votes in the archive of {commit} to this table"),
    }
}

#[test]
fn stored_votes_open_whole() {
    for commit in releases::since("591148c") {
        votes_open_whole(&commit);
    }
}

fn votes_open_whole(commit: &str) {
    let (plain, witnessed) = stored_votes(commit);
    // In one archive, node c had begun a campaign when it was stopped.
    let (c_ahead, c_vote) = match commit {
        "f783442" => (1, "c"),
        _ => (0, "a"),
    };
    let folder = Folder::new();
    unpack(commit, &folder);
    for (place, cluster, third, name, term, voted_for) in [
        ("node", "", "c", "a", plain.0, "a"),
        ("node", "", "c", "b", plain.0 + plain.1, plain.2),
        ("node", "", "c", "c", plain.0 + c_ahead, c_vote),
        ("witness", "demo", "witness", "a", witnessed.0, "a"),
        (
            "witness",
            "demo",
            "witness",
            "b",
            witnessed.0 + witnessed.1,
            witnessed.2,
        ),
    ] {
        let path = folder.join(format!("{place}/{name}.vote"));
        let (_, saved) = FileStore::open(path, id(name), cluster).unwrap();
        let state = saved.unwrap();
        assert_eq!(state.term(), term);
        assert_eq!(state.voted_for(), Some(&id(voted_for)));
        let membership = state.membership();
        assert_eq!(membership.voters, ["a", "b", third].map(id));
        assert_eq!(membership.target, membership.voters);
        assert!(membership.cluster_id != 0 && membership.disks.contains(&state.disk()));
    }
}

/// The other replica is away, and a witness that has lost its value cannot vote.
#[tokio::test]
async fn a_replica_leads_with_the_vote_of_a_stored_witness() {
    for commit in releases::all() {
        let folder = Folder::new();
        let [a, b] = [(); 2].map(|()| ReservedPort::new().unwrap());
        unpack(&commit, &folder);
        let peers = format!("a={},b={}", a.address(), b.address());
        let config = ReplicaConfig::new("demo", [peers], folder.join("witness")).id("a");
        let address = format!("file:{}", folder.join("witness/register").display());
        let register = register::open(&address, "demo").unwrap();
        let replica = Replica::with_witness(config, register, |election| election).unwrap();
        let stored = replica.state().term();
        assert!(stored > 0 && lead(replica).await > stored, "{commit}");
    }
}

/// The JSON in a register file, which this reads without the code under test.
fn stored_json(path: &Path) -> Value {
    let text = std::fs::read_to_string(path).unwrap();
    let (_header, json) = text.split_once('\n').unwrap();
    serde_json::from_str(json).unwrap()
}

/// The record that this JSON must decode to.
fn expected_record(json: &Value) -> Record<ReplicaId> {
    let seat = |seat: &Value| ReplicaId {
        id: id(seat["id"].as_str().unwrap()),
        address: seat["address"].as_str().unwrap().into(),
    };
    let mut fields = json.as_object().unwrap().clone();
    // `words` holds the secrets, which `Record::decode` omits.
    fields.retain(|name, _| !["form", "service", "check", "words"].contains(&name.as_str()));
    let mut take = |name| fields.remove(name).unwrap();
    Record {
        number: take("number").as_u64().unwrap(),
        token: take("token").as_u64().unwrap(),
        leader: Some(&take("leader")).filter(|it| !it.is_null()).map(seat),
        is_free: take("free").as_bool().unwrap(),
        members: Vec::from_iter(take("members").as_array().unwrap().iter().map(seat)),
        promise: Duration::from_millis(take("promise").as_u64().unwrap()),
        lifetime: Duration::from_millis(take("lifetime").as_u64().unwrap()),
        more: BTreeMap::from_iter(fields.into_iter().map(|(name, it)| (name, it.to_string()))),
    }
}

/// The number after `name=` in the field `marks`, which has only that entry.
fn mark(marks: &str, name: &str) -> u64 {
    let (found, value) = marks.trim_matches('"').split_once('=').unwrap();
    assert_eq!(found, name);
    value.parse().unwrap()
}

async fn read_record(path: &Path, service: &str) -> Record<ReplicaId> {
    let register = register::open(&format!("file:{}", path.display()), service).unwrap();
    Record::decode(&register.read().await.unwrap().unwrap().value).unwrap()
}

fn replica(path: &Path, service: &str) -> Replica {
    let address = format!("file:{}", path.display());
    Replica::new(ReplicaConfig::with_register(service, address)).unwrap()
}

#[tokio::test]
async fn stored_records_open_whole_and_the_next_token_is_greater() {
    for commit in releases::since("591148c") {
        let folder = Folder::new();
        unpack(&commit, &folder);
        let [stopped, killed] = ["stopped", "killed"].map(|it| folder.join("anywhere").join(it));
        for (path, is_free, standbys) in [(&stopped, true, 0), (&killed, false, 2)] {
            let expected = expected_record(&stored_json(path));
            assert_eq!(
                (expected.is_free, expected.members.len()),
                (is_free, standbys)
            );
            assert_eq!(read_record(path, "orders").await, expected, "{commit}");
        }
        // With the other record, a replica would dial ports that may belong to another program.
        let stored = stored_json(&stopped);
        let token = lead(replica(&stopped, "orders")).await;
        assert!(token > stored["token"].as_u64().unwrap(), "{commit}");
        // The next leader has understood the stored secret if it passes it on. The first release with records had none.
        if commit != "591148c" {
            let (_, secret) = stored["words"].as_str().unwrap().rsplit_once(' ').unwrap();
            let next = std::fs::read_to_string(&stopped).unwrap();
            assert!(next.contains(secret), "{commit}: {next}");
        }
    }
}

fn time(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis)
}

/// A calendar with all multiples of this number of seconds.
fn every(seconds: u64) -> impl Fn(SystemTime) -> Option<SystemTime> {
    move |after| {
        let periods = after.duration_since(UNIX_EPOCH).ok()?.as_secs() / seconds;
        Some(UNIX_EPOCH + Duration::from_secs(seconds * (periods + 1)))
    }
}

/// Runs a schedule on a clock that starts at `start`. Returns the scheduled time of its first run, and when that run began.
async fn first_run(
    replica: Replica,
    schedule: Schedule,
    start: SystemTime,
) -> (SystemTime, SystemTime) {
    let began = Instant::now();
    let now = move || start + began.elapsed();
    let (tell, mut told) = mpsc::unbounded_channel();
    let job = schedule.clock(now).run_each_missed(60 * MINUTE);
    let job = job.run(async |time, _| Ok(tell.send((time, now()))?));
    let mut first = None;
    let run = replica.run(job, async { first = told.recv().await });
    timeout(PATIENCE, run).await.expect("a run").unwrap();
    first.unwrap()
}

/// If the last run were lost, the schedule would begin at the present time and skip the missed runs.
#[tokio::test]
async fn a_schedule_continues_after_its_stored_last_run() {
    for commit in releases::since("aa73668") {
        let folder = Folder::new();
        unpack(&commit, &folder);
        let stored = stored_json(&folder.join("jobs/schedule"));
        let last_run = time(mark(stored["marks"].as_str().unwrap(), "report"));
        let mut replica = replica(&folder.join("jobs/schedule"), "orders");
        let schedule = replica.schedule("report", every(60)).unwrap();
        let (first, _) = first_run(replica, schedule, last_run + 10 * MINUTE).await;
        assert_eq!(first, last_run + MINUTE, "{commit}");
    }
}

/// The new calendar lacks the overdue time, so only the register can tell that this run is still owed.
#[tokio::test]
async fn a_stored_due_time_runs_although_the_calendar_has_changed() {
    let last_run = time(1_798_387_020_000);
    let folder = Folder::new();
    unpack("0d6ee5b", &folder);
    let mut replica = replica(&folder.join("jobs/schedule"), "orders");
    let schedule = replica.schedule("report", every(3_600)).unwrap();
    let (first, _) = first_run(replica, schedule, last_run + 10 * MINUTE).await;
    assert_eq!(first, last_run + MINUTE);
}

/// If the attempts were lost, an upgrade would repeat a failing run too often, and without its backoff.
#[tokio::test]
async fn stored_attempts_keep_their_count_and_their_backoff() {
    let (due, retry_at) = (time(1_798_404_330_000), time(1_798_404_333_329));
    let run = async |max_attempts, start| {
        let folder = Folder::new();
        let path = folder.join("orders");
        std::fs::write(&path, sample("store/attempts.file")).unwrap();
        let mut replica = replica(&path, "orders");
        let schedule = replica.schedule("cron", every(10)).unwrap();
        first_run(replica, schedule.max_attempts(max_attempts), start).await
    };
    let (first, began) = run(3, due).await;
    assert!(first == due && began >= retry_at, "{first:?} at {began:?}");
    // Two attempts are stored, so this limit has been reached.
    let (first, _) = run(2, due + MINUTE).await;
    assert_eq!(first, due + Duration::from_secs(10));
}

/// The record is free, so only its field `failover` tells that the last leader crashed and may have begun the run.
#[test]
fn a_stored_failover_warns_the_next_leader_of_a_repeated_run() {
    let stored = sample("store/failover.json");
    let mut handed_over: Value = serde_json::from_slice(&stored).unwrap();
    let fields = handed_over.as_object_mut().unwrap();
    fields.retain(|name, _| name != "failover" && name != "check");
    for (value, warnings) in [(stored, 1), (handed_over.to_string().into_bytes(), 0)] {
        Service::run(async |service| {
            let version = "stored".to_owned();
            service
                .store
                .with(|it| it.value = Some(Versioned { version, value }));
            service.at(70_000).await;
            let (tell, mut told) = mpsc::unbounded_channel();
            service.start_with(|mut replica, stop| {
                let schedule = replica.schedule("report", every(60)).unwrap();
                let schedule = schedule.clock(service.clock());
                replica.run(
                    schedule.run(async move |time, _| Ok(tell.send(time)?)),
                    stop,
                )
            });
            service.at(75_000).await;
            assert_eq!(told.try_recv(), Ok(UNIX_EPOCH + secs(DATE) + MINUTE));
            service.assert_logged("may be a repeat", warnings);
        });
    }
}

/// A replica that starts after a job was completed runs the job again, and must not report the stored status as its own.
#[tokio::test]
async fn a_stored_completion_is_replaced_by_the_next_one() {
    for commit in releases::since("aa73668") {
        completion_is_replaced(&commit).await;
    }
}

async fn completion_is_replaced(commit: &str) {
    let folder = Folder::new();
    unpack(commit, &folder);
    let path = folder.join("jobs/once");
    // The time of the completion as a token, and the status in the lowest byte.
    let completion = async || {
        let record = read_record(&path, "backup").await;
        let value = mark(&record.more["marks"], "(completed)");
        (value >> 8, value & 0xff)
    };
    let stored_at = mark(stored_json(&path)["marks"].as_str().unwrap(), "(completed)") >> 8;
    assert_eq!(completion().await, (stored_at, 7));
    let run =
        replica(&path, "backup").run_once(async |_| Ok(Some(3)), std::future::pending::<()>());
    assert_eq!(
        timeout(PATIENCE, run).await.expect("an end").unwrap(),
        Some(3)
    );
    let (completed_at, status) = completion().await;
    assert!(completed_at > stored_at && status == 3);
}

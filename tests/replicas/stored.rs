//! Replicas continue with the votes and registers of earlier releases. `tests/data/README.md` describes the archives.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::TryStreamExt;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::store::FileStore;
use streamraft::{Member, NodeId, Register, Replica, ReplicaConfig, Schedule, register};
use support::PATIENCE;
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use support::sample::{sample, unpack};
use tokio::sync::mpsc;
use tokio::time::timeout;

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

#[test]
fn stored_votes_open_whole() {
    votes_open_whole(
        "591148c",
        920_576_150_777,
        (1, "b"),
        920_576_153_372,
        (0, "a"),
    );
    votes_open_whole(
        "aa73668",
        920_703_177_636,
        (1, "b"),
        920_703_180_200,
        (0, "a"),
    );
    votes_open_whole(
        "0d6ee5b",
        920_774_108_700,
        (0, "a"),
        920_774_111_265,
        (0, "a"),
    );
    votes_open_whole(
        "c45527e",
        920_846_082_672,
        (0, "a"),
        920_846_085_236,
        (1, "b"),
    );
}

/// `of_b` is how many terms node b is ahead of the other nodes, and its vote. `of_witnessed_b` is the same in the cluster with a witness.
fn votes_open_whole(
    commit: &str,
    of_nodes: u64,
    of_b: (u64, &str),
    with_witness: u64,
    of_witnessed_b: (u64, &str),
) {
    let folder = Folder::new();
    unpack(commit, &folder);
    for (place, cluster, third, name, term, voted_for) in [
        ("node", "", "c", "a", of_nodes, "a"),
        ("node", "", "c", "b", of_nodes + of_b.0, of_b.1),
        ("node", "", "c", "c", of_nodes, "a"),
        ("witness", "demo", "witness", "a", with_witness, "a"),
        (
            "witness",
            "demo",
            "witness",
            "b",
            with_witness + of_witnessed_b.0,
            of_witnessed_b.1,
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
    for commit in ["3335a9c", "591148c", "aa73668", "0d6ee5b", "c45527e"] {
        let folder = Folder::new();
        let [a, b] = [(); 2].map(|()| ReservedPort::new().unwrap());
        unpack(commit, &folder);
        let peers = format!("a={},b={}", a.address(), b.address());
        let config = ReplicaConfig::new("demo", [peers], folder.join("witness")).id("a");
        let address = format!("file:{}/witness/register", folder.display());
        let register = register::open(&address, "demo").unwrap();
        let member = Member::with_witness(config, register, |election| election);
        let replica = Replica::from(member.unwrap());
        let stored = replica.state().term();
        assert!(stored > 0 && lead(replica).await > stored, "{commit}");
    }
}

fn seat(name: &str, address: &str) -> ReplicaId {
    ReplicaId {
        id: id(name),
        address: address.into(),
    }
}

/// The record after a clean stop. `more` holds the text fields that the first release with records did not know.
fn free_record(number: u64, token: u64, more: &[(&str, &str)]) -> Record<ReplicaId> {
    let field = |(name, text): &(&str, &str)| ((*name).to_owned(), format!("\"{text}\""));
    Record {
        number,
        token,
        leader: None,
        is_free: true,
        members: Vec::new(),
        promise: Duration::from_millis(500),
        lifetime: Duration::from_secs(2),
        more: more.iter().map(field).collect::<BTreeMap<_, _>>(),
    }
}

async fn read_record(path: &Path, service: &str) -> Record<ReplicaId> {
    let register = register::open(&format!("file:{}", path.display()), service).unwrap();
    Record::decode(&register.read().await.unwrap().unwrap().value).unwrap()
}

fn replica(path: &Path, service: &str) -> Replica {
    let address = format!("file:{}", path.display());
    Replica::new(ReplicaConfig::with_register(service, address)).unwrap()
}

/// Returns what the next leader writes in place of `stopped`.
async fn records_open_whole(
    commit: &str,
    stopped: Record<ReplicaId>,
    killed: Record<ReplicaId>,
) -> String {
    let folder = Folder::new();
    unpack(commit, &folder);
    let path = |name| folder.join("anywhere").join(name);
    assert_eq!(read_record(&path("stopped"), "orders").await, stopped);
    assert_eq!(read_record(&path("killed"), "orders").await, killed);
    // With the other record, a replica would dial ports that may belong to another program.
    assert!(lead(replica(&path("stopped"), "orders")).await > stopped.token);
    std::fs::read_to_string(path("stopped")).unwrap()
}

#[tokio::test]
async fn the_records_of_591148c_open_whole_and_the_next_token_is_greater() {
    let killed = Record {
        leader: Some(seat("vm.c8e5d361", "127.0.0.1:38511")),
        is_free: false,
        members: vec![
            seat("vm.093687b8", "127.0.0.1:38257"),
            seat("vm.13a0fc1a", "127.0.0.1:35473"),
        ],
        ..free_record(12, 920_576_163_701, &[])
    };
    records_open_whole("591148c", free_record(7, 920_576_158_535, &[]), killed).await;
}

#[tokio::test]
async fn the_records_of_aa73668_open_whole_and_the_next_token_is_greater() {
    let stopped = free_record(14, 920_703_185_329, &[("salt", "caf29d2d2ca4e6cf")]);
    let more = [
        ("place", "e3860652a90d7cd7 faa9a6aabe06dc05"),
        ("salt", "3281a02634e9fc9d"),
    ];
    let killed = Record {
        leader: Some(seat("vm.5HDkuUhijOlEwk3c", "127.0.0.1:40695")),
        is_free: false,
        members: vec![
            seat("vm.VsLN5sq8UlOFMjXT", "127.0.0.1:36969"),
            seat("vm.fYyyKOHYiutps5sx", "127.0.0.1:45091"),
        ],
        ..free_record(12, 920_703_190_009, &more)
    };
    let next = records_open_whole("aa73668", stopped, killed).await;
    // `Record::decode` omits the secrets. The next leader has understood the stored one if it passes it on.
    assert!(next.contains("d87d6f6004b130edfd533a5e8ebdd1b3"), "{next}");
}

fn admitting(mut record: Record<ReplicaId>) -> Record<ReplicaId> {
    let token = record.token.to_string();
    record.more.insert("admits".into(), token);
    record
}

#[tokio::test]
async fn the_records_of_0d6ee5b_open_whole_and_the_next_token_is_greater() {
    let stopped = free_record(14, 920_774_116_396, &[("salt", "0d7d6f308cc30bd0")]);
    let more = [
        ("place", "f277688da4663e73 d0485761e062ac5d"),
        ("salt", "10c56d16097983a2"),
    ];
    let killed = Record {
        leader: Some(seat("vm.VFDexXPZpJ4AfYGX", "127.0.0.1:42287")),
        is_free: false,
        members: vec![
            seat("vm.AYQdIp6R4zOHe1JZ", "127.0.0.1:36525"),
            seat("vm.GTEwd8featbsCYlM", "127.0.0.1:46681"),
        ],
        ..free_record(12, 920_774_121_081, &more)
    };
    let next = records_open_whole("0d6ee5b", admitting(stopped), admitting(killed)).await;
    assert!(next.contains("4a7fb606308056fe74c3c1eec3afcdfc"), "{next}");
}

#[tokio::test]
async fn the_records_of_c45527e_open_whole_and_the_next_token_is_greater() {
    let stopped = free_record(14, 920_846_090_372, &[("salt", "1c34faa5deb1ed65")]);
    let more = [
        ("place", "baa6ba768e9178ad 0f9b9db9f9425e1d"),
        ("salt", "a594f506aad85149"),
    ];
    let killed = Record {
        leader: Some(seat("vm.Q2zGCNKbps05YoR7", "127.0.0.1:40425")),
        is_free: false,
        members: vec![
            seat("vm.FKndfzVNJLl44HG2", "127.0.0.1:42587"),
            seat("vm.hO63GchktgPOslgh", "127.0.0.1:46707"),
        ],
        ..free_record(12, 920_846_095_060, &more)
    };
    let next = records_open_whole("c45527e", admitting(stopped), admitting(killed)).await;
    assert!(next.contains("8096769c888ce43bfe585c1fb17530ac"), "{next}");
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
    for (commit, last_run) in [
        ("aa73668", time(1_798_248_480_000)),
        ("0d6ee5b", time(1_798_387_020_000)),
        ("c45527e", time(1_798_527_600_000)),
    ] {
        let folder = Folder::new();
        unpack(commit, &folder);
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

/// A replica that starts after a job was completed runs the job again, and must not report the stored status as its own.
#[tokio::test]
async fn a_stored_completion_is_replaced_by_the_next_one() {
    completion_is_replaced("aa73668", 920_703_223_883).await;
    completion_is_replaced("0d6ee5b", 920_774_156_235).await;
    completion_is_replaced("c45527e", 920_846_133_323).await;
}

async fn completion_is_replaced(commit: &str, stored_at: u64) {
    let folder = Folder::new();
    unpack(commit, &folder);
    let path = folder.join("jobs/once");
    // The time of the completion as a token, and the status in the lowest byte.
    let completion = async || {
        let record = read_record(&path, "backup").await;
        let field = record.more["marks"].trim_matches('"');
        let value: u64 = field.strip_prefix("(completed)=").unwrap().parse().unwrap();
        (value >> 8, value & 0xff)
    };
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

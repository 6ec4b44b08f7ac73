//! Replicas continue with the votes and registers of earlier releases. `tests/data/README.md` describes the archives.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::TryStreamExt;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::store::FileStore;
use streamraft::{Member, NodeId, Register, Replica, ReplicaConfig, register};
use support::PATIENCE;
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use support::sample::unpack;
use tokio::sync::mpsc;
use tokio::time::timeout;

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
    votes_open_whole("591148c", 920_576_150_777, 920_576_153_372);
    votes_open_whole("aa73668", 920_703_177_636, 920_703_180_200);
}

fn votes_open_whole(commit: &str, of_nodes: u64, with_witness: u64) {
    let folder = Folder::new();
    unpack(commit, &folder);
    for (place, cluster, third, name, term, voted_for) in [
        ("node", "", "c", "a", of_nodes, "a"),
        ("node", "", "c", "b", of_nodes + 1, "b"),
        ("node", "", "c", "c", of_nodes, "a"),
        ("witness", "demo", "witness", "a", with_witness, "a"),
        ("witness", "demo", "witness", "b", with_witness, "a"),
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
    for commit in ["3335a9c", "591148c", "aa73668"] {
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

/// If the last run were lost, the schedule would begin at the present time and skip the missed runs.
#[tokio::test]
async fn a_schedule_continues_after_its_stored_last_run() {
    const MINUTE: Duration = Duration::from_secs(60);
    let last_run = UNIX_EPOCH + Duration::from_secs(1_798_248_480);
    let folder = Folder::new();
    unpack("aa73668", &folder);
    let mut replica = replica(&folder.join("jobs/schedule"), "orders");
    let each_minute = |after: SystemTime| {
        let minutes = after.duration_since(UNIX_EPOCH).ok()?.as_secs() / 60;
        Some(UNIX_EPOCH + Duration::from_secs(60 * (minutes + 1)))
    };
    let schedule = replica.schedule("report", each_minute).unwrap();
    let schedule = schedule.clock(move || last_run + 10 * MINUTE);
    let (tell, mut told) = mpsc::unbounded_channel();
    let job = schedule.run_each_missed(60 * MINUTE);
    let job = job.run(async |time, _| Ok(tell.send(time)?));
    let mut first = None;
    let run = replica.run(job, async { first = told.recv().await });
    timeout(PATIENCE, run).await.expect("a run").unwrap();
    assert_eq!(first, Some(last_run + MINUTE));
}

/// A replica that starts after a job was completed runs the job again, and must not report the stored status as its own.
#[tokio::test]
async fn a_stored_completion_is_replaced_by_the_next_one() {
    let folder = Folder::new();
    unpack("aa73668", &folder);
    let path = folder.join("jobs/once");
    // The time of the completion as a token, and the status in the lowest byte.
    let completion = async || {
        let record = read_record(&path, "backup").await;
        let field = record.more["marks"].trim_matches('"');
        let value: u64 = field.strip_prefix("(completed)=").unwrap().parse().unwrap();
        (value >> 8, value & 0xff)
    };
    let (stored_at, status) = completion().await;
    assert_eq!((stored_at, status), (920_703_223_883, 7));
    let run =
        replica(&path, "backup").run_once(async |_| Ok(Some(3)), std::future::pending::<()>());
    assert_eq!(
        timeout(PATIENCE, run).await.expect("an end").unwrap(),
        Some(3)
    );
    let (completed_at, status) = completion().await;
    assert!(completed_at > stored_at && status == 3);
}

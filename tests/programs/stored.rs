//! Replicas continue with the votes and registers of earlier releases. `tests/data/README.md` describes the archives.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::store::FileStore;
use streamraft::{Member, NodeId, Register, Replica, ReplicaConfig, register};
use support::PATIENCE;
use support::folder::Folder;
use support::reserved_port::ReservedPort;
use support::sample::unpack;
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
fn the_votes_of_591148c_open_whole() {
    let folder = Folder::new();
    unpack("591148c", &folder);
    for (place, cluster, third, name, term, voted_for) in [
        ("node", "", "c", "a", 920_576_150_777, "a"),
        ("node", "", "c", "b", 920_576_150_778, "b"),
        ("node", "", "c", "c", 920_576_150_777, "a"),
        ("witness", "demo", "witness", "a", 920_576_153_372, "a"),
        ("witness", "demo", "witness", "b", 920_576_153_372, "a"),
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
    for commit in ["3335a9c", "591148c"] {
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

#[tokio::test]
async fn the_records_of_591148c_open_whole_and_the_next_token_is_greater() {
    let seat = |name, address: &str| ReplicaId {
        id: id(name),
        address: address.into(),
    };
    let stopped = Record {
        number: 7,
        token: 920_576_158_535,
        leader: None,
        is_free: true,
        members: Vec::new(),
        promise: Duration::from_millis(500),
        lifetime: Duration::from_secs(2),
        more: BTreeMap::new(),
    };
    let killed = Record {
        number: 12,
        token: 920_576_163_701,
        leader: Some(seat("vm.c8e5d361", "127.0.0.1:38511")),
        is_free: false,
        members: vec![
            seat("vm.093687b8", "127.0.0.1:38257"),
            seat("vm.13a0fc1a", "127.0.0.1:35473"),
        ],
        ..stopped.clone()
    };
    let folder = Folder::new();
    unpack("591148c", &folder);
    let address = |name| format!("file:{}/anywhere/{name}", folder.display());
    for (name, record) in [("stopped", &stopped), ("killed", &killed)] {
        let register = register::open(&address(name), "orders").unwrap();
        let found = register.read().await.unwrap().unwrap();
        assert_eq!(Record::decode(&found.value).as_ref(), Some(record));
    }
    // With the other record, a replica would dial ports that may belong to another program.
    let config = ReplicaConfig::with_register("orders", address("stopped"));
    assert!(lead(Replica::new(config).unwrap()).await > stopped.token);
}

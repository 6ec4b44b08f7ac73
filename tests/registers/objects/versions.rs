//! A write and a read must return the same version, whatever version ids the store reports for them.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use streamraft::register::{Opened, check, open};
use streamraft::{Register, Replica, ReplicaConfig};
use support::http::{Request, Response, serve};
use support::{PATIENCE, until_async};

use super::S3;
use crate::servers::{Kind, Server};
use crate::{connect, rules};

/// Like a leader, `writer` never reads. Returns the last version.
async fn renew(writer: &Opened, address: &str, mut version: Option<String>) -> Option<String> {
    let reader = open(address, "orders").unwrap();
    for _ in 0..3 {
        let value = rand::random::<u64>().to_string();
        version = writer.swap(version, value.into()).await.unwrap();
        assert_eq!(version, Some(reader.read().await.unwrap().unwrap().version));
    }
    version
}

async fn versioning_can_change_under_a_writer(kind: Kind) {
    let server = Server::start(kind);
    let (writer, mut version) = rules::create(&server, "orders").await;
    for status in ["Never", "Enabled", "Suspended"] {
        if status != "Never" {
            server.set_versioning(status);
        }
        version = renew(&writer, &server.address("orders"), version).await;
        // Heartbeats carry the version to other replicas, which expect the id in it.
        let (id, _) = version.as_ref().unwrap().split_once(' ').unwrap();
        assert_eq!(!["", "null"].contains(&id), status == "Enabled", "{id}");
        let registers = connect(&server.address(status));
        let checked = check(&registers[..2], async || server.delete(status)).await;
        checked.expect(status);
        assert_command_accepts(&server.address("orders-checked"));
    }
}

fn assert_command_accepts(address: &str) {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_streamraft-command"));
    command.args(["check", "--name", "orders", "--register", address]);
    let output = command.env_clear().output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
async fn minio_is_a_register_with_any_versioning() {
    versioning_can_change_under_a_writer(Kind::Minio).await;
}

#[tokio::test]
async fn seaweedfs_is_a_register_with_any_versioning() {
    versioning_can_change_under_a_writer(Kind::Seaweed).await;
}

/// A stand-in for the stores that cannot run here. It has one object, whatever the path is.
#[derive(Default)]
struct Bucket {
    /// The version ids in the responses to a PUT and to a GET. `#` stands for the number of the write.
    ids: (&'static str, &'static str),
    value: Option<String>,
    writes: usize,
    reads: usize,
    refuses_reads: bool,
    /// A read hangs if it directly follows a successful write.
    stalls_read_backs: bool,
    /// The method of each request that has succeeded, or else `refused`.
    history: String,
}

impl Bucket {
    fn start(ids: (&'static str, &'static str)) -> (Arc<Mutex<Self>>, String) {
        let bucket = Arc::new(Mutex::new(Self {
            ids,
            ..Self::default()
        }));
        let shared = Arc::clone(&bucket);
        let url = serve(move |request| {
            let mut bucket = shared.lock().unwrap();
            let answer = bucket.answer(request);
            bucket.history += " ";
            bucket.history += answer.as_ref().map_or("refused", |_| &request.method);
            if bucket.stalls_read_backs && bucket.history.ends_with("PUT GET") {
                drop(bucket);
                std::thread::sleep(PATIENCE);
            }
            answer.unwrap_or_else(|status| Response {
                status,
                ..Response::default()
            })
        });
        (bucket, format!("s3://bucket?{S3}&endpoint={url}"))
    }

    fn answer(&mut self, request: &Request) -> Result<Response, u16> {
        let tag = self.value.as_ref().map(|_| self.writes.to_string());
        let (id, body) = match &*request.method {
            "PUT" if request.headers.get("if-match") != tag.as_ref() => return Err(412),
            "PUT" => {
                self.value = String::from_utf8(request.body.clone()).ok();
                self.writes += 1;
                (self.ids.0, String::new())
            }
            _ if self.refuses_reads => return Err(503),
            _ => {
                self.reads += 1;
                (self.ids.1, self.value.clone().ok_or(404_u16)?)
            }
        };
        let tag = self.writes.to_string();
        let mut headers = vec![("x-amz-version-id", id.replace('#', &tag)), ("etag", tag)];
        headers.retain(|(_, value)| !value.is_empty());
        Ok(Response {
            status: 200,
            headers,
            body,
        })
    }
}

const UNVERSIONED: (&str, &str) = ("", "");
const VERSIONED: (&str, &str) = ("v#", "v#");
const SUSPENDED: (&str, &str) = ("", "null");
const R2: (&str, &str) = ("v#", "");

#[tokio::test]
async fn the_version_has_the_id_of_a_read_and_a_renewal_stays_one_request() {
    for ids in [
        UNVERSIONED,
        VERSIONED,
        SUSPENDED,
        R2,
        ("null", "null"),
        ("null", ""),
    ] {
        let (bucket, address) = Bucket::start(ids);
        let writer = open(&address, "orders").unwrap();
        let version = renew(&writer, &address, None).await;
        bucket.lock().unwrap().reads = 0;
        let version = writer.swap(version, vec![1]).await.unwrap();
        assert_eq!(version, Some(format!("{} 4", ids.1.replace('#', "4"))));
        assert_eq!(bucket.lock().unwrap().reads, 0, "{ids:?}");

        let delete = async || bucket.lock().unwrap().value = None;
        delete().await;
        check(&connect(&address)[..2], delete).await.unwrap();
        assert_command_accepts(&address);
    }
}

#[tokio::test]
async fn a_takeover_is_one_request_even_if_versioning_was_enabled_since_the_last_read() {
    for (old, new) in [(R2, R2), (SUSPENDED, SUSPENDED), (UNVERSIONED, VERSIONED)] {
        let (bucket, address) = Bucket::start(old);
        let [leader, standby] = [(); 2].map(|()| open(&address, "orders").unwrap());
        let version = renew(&leader, &address, None).await;
        standby.read().await.unwrap();
        bucket.lock().unwrap().ids = new;
        let version = renew(&leader, &address, version).await;

        bucket.lock().unwrap().reads = 0;
        let version = standby.swap(version, vec![1]).await.unwrap();
        assert_eq!(bucket.lock().unwrap().reads, 0, "{new:?}");
        assert_eq!(version, Some(leader.read().await.unwrap().unwrap().version));
        renew(&standby, &address, version).await;
    }
}

#[tokio::test]
async fn a_write_succeeds_although_reads_fail_and_the_next_one_has_the_right_id() {
    let (bucket, address) = Bucket::start(UNVERSIONED);
    let (writer, mut version) = (open(&address, "orders").unwrap(), None);
    for ids in [UNVERSIONED, VERSIONED, SUSPENDED, VERSIONED, ("", "v#")] {
        bucket.lock().unwrap().ids = ids;
        bucket.lock().unwrap().refuses_reads = true;
        version = writer.swap(version, vec![1]).await.unwrap();
        bucket.lock().unwrap().refuses_reads = false;
        version = renew(&writer, &address, version).await;
    }
}

/// The election repeats a write that takes too long. That causes a conflict, after which the leader depends on a read.
#[tokio::test]
async fn a_read_back_that_hangs_ends_before_the_election_repeats_the_write() {
    support::clock::ignore_stalls();
    let check = async |promise| {
        let (bucket, address) = Bucket::start(SUSPENDED);
        bucket.lock().unwrap().value = Some(String::new());
        let config = ReplicaConfig::with_register("orders", address)
            .listen("127.0.0.1:0")
            .lifetime(Duration::from_secs(10))
            .promise(Duration::from_millis(promise));
        let replica = Replica::new(config).unwrap();
        let leadership = replica.leadership();
        bucket.lock().unwrap().stalls_read_backs = true;
        tokio::spawn(replica.run(pending::<()>(), pending::<()>()));
        until_async(PATIENCE, async || {
            let history = &bucket.lock().unwrap().history;
            let has_renewed = history.contains("PUT GET PUT") && leadership.is_leader();
            (has_renewed.then_some(())).ok_or_else(|| format!("{promise} ms:{history}"))
        })
        .await;
    };
    tokio::join!(check(500), check(100));
}

//! Whole replicas as processes on real servers: never do two work at once.

use std::fs::{self, File};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use streamraft::register::open;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Register, Replica};
use support::folder::Folder;
use support::program::own_test;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::kubernetes::PATIENCE;
use crate::servers::{Guarded, Kind, Server};

/// A replica without any proof waits for so long.
const LIFETIME: Duration = Duration::from_secs(30);

pub(crate) const WORKS: &str = "the job runs";

/// The program of the README.
#[tokio::test]
#[ignore = "the other tests start it as a process"]
async fn replica() {
    let Ok(replica) = Replica::from_env("ORDERS") else {
        return;
    };
    tracing_subscriber::fmt().init();
    let job = replica.leadership().each(async |mut term| {
        println!("{WORKS}");
        term.ending().await;
    });
    replica.run(job, Replica::stop_signal()).await.unwrap();
}

pub(crate) struct Running {
    pub(crate) process: Guarded,
    folder: Folder,
}

impl Running {
    /// All replicas have the same name, which must prove nothing.
    pub(crate) fn start(address: &str) -> Self {
        Self::with_variables(address, &[])
    }

    pub(crate) fn with_variables(address: &str, variables: &[(&str, String)]) -> Self {
        Self::program(own_test(module_path!(), "replica"), address, variables)
    }

    pub(crate) fn program(
        mut command: Command,
        address: &str,
        variables: &[(&str, String)],
    ) -> Self {
        let folder = Folder::new();
        command.env_clear();
        command.envs([("ORDERS_REGISTER", address), ("POD_NAME", "orders-0")]);
        command.envs(variables.iter().cloned());
        command.stdout(File::create(folder.join("log")).unwrap());
        let process = Guarded::start(&mut command);
        Self { process, folder }
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap()
    }

    pub(crate) async fn says(&self, text: &str) {
        self.until(async || self.log().contains(text)).await;
    }

    pub(crate) async fn until(&self, holds: impl AsyncFn() -> bool) {
        let began = Instant::now();
        while !holds().await {
            assert!(began.elapsed() < PATIENCE, "{}", self.log());
            sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) fn has_not_worked(&self) {
        assert!(!self.log().contains(WORKS), "{}", self.log());
    }
}

/// Writes the empty value, so that the first replica leads at once.
pub(crate) async fn prepare(address: &str) {
    let register = open(address, "orders").unwrap();
    let before = register.read().await.unwrap().map(|it| it.version);
    register.swap(before, Vec::new()).await.unwrap().unwrap();
}

/// The server also passes the probe of each replica here.
pub(crate) async fn only_the_end_of_its_process_frees_the_place_of_a_leader(address: &str) {
    prepare(address).await;
    let first = Running::start(address);
    first.says(WORKS).await;
    first.process.signal("STOP");
    let second = Running::start(address);
    second.says("is silent").await;
    second.has_not_worked();

    drop((second, first));
    let began = Instant::now();
    Running::start(address).says(WORKS).await;
    assert!(began.elapsed() < LIFETIME || !cfg!(target_os = "linux"));
}

pub(crate) async fn the_log_names_a_server_that_hangs(server: &Server) {
    server.freeze();
    let replica = Running::start(&server.address("hanging"));
    let line = format!("s: the register: {} does not answer", server.socket());
    replica.says(&line).await;
    server.thaw();
    replica.says("the register answers again").await;
}

pub(crate) async fn nobody_leads_without_conditions(server: &Server) {
    let address = server.address("unconditional");
    prepare(&address).await;
    for replica in [(); 2].map(|()| Running::start(&address)) {
        replica
            .says("s: the register: it ignores the condition")
            .await;
        replica.has_not_worked();
    }
}

#[tokio::test]
async fn replicas_on_minio_survive_a_deletion_and_send_few_requests() {
    let server = Server::start(Kind::Minio);
    tokio::join!(
        a_deletion_brings_no_version_back(&server),
        a_leader_without_a_lease_restores_no_deleted_record(&server),
        a_renewal_is_one_request(&server)
    );
}

/// One replica sees only the first record and the one after the deletion. If they were equal, it would lead at once.
async fn a_deletion_brings_no_version_back(server: &Server) {
    let address = server.address("deleted");
    let sleeper = Running::start(&address);
    sleeper.says("the register was empty").await;
    sleeper.process.signal("STOP");
    let leader = Running::start(&address);
    leader.says(WORKS).await;
    // Otherwise it may repair the register too early for this test.
    leader.process.signal("STOP");
    server.delete("deleted");
    Running::start(&address).says("was empty").await;
    sleeper.process.signal("CONT");
    sleep(Duration::from_secs(2)).await;
    sleeper.has_not_worked();
}

/// `MinIO` would accept the write, although another replica may have led since.
async fn a_leader_without_a_lease_restores_no_deleted_record(server: &Server) {
    let address = server.address("outdated");
    prepare(&address).await;
    let leader = Running::start(&address);
    leader.says(WORKS).await;
    leader.process.signal("STOP");
    sleep(LIFETIME).await;
    server.delete("outdated");
    leader.process.signal("CONT");
    leader.says("the register was empty").await;
}

/// `MinIO` needs a read before each write, except that of a leader with a lease.
async fn a_renewal_is_one_request(server: &Server) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (near, far) = (listener.local_addr().unwrap(), server.socket());
    let reads = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&reads);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(far).await.unwrap();
            tokio::spawn(count_reads(client, server, Arc::clone(&counted)));
        }
    });
    let address = server.address("renewed");
    prepare(&address).await;
    let leader = Running::start(&address.replace(&far.to_string(), &near.to_string()));
    leader.says(WORKS).await;
    let register = open(&address, "orders").unwrap();
    let number = async || {
        sleep(Duration::from_millis(500)).await;
        let found = register.read().await.unwrap().unwrap();
        Record::<ReplicaId>::decode(&found.value).unwrap().number
    };
    // On a busy machine, a write can time out, and then needs a read.
    let renews_without_read = async || {
        reads.store(0, Ordering::Relaxed);
        let before = number().await;
        leader.until(async || number().await > before).await;
        reads.load(Ordering::Relaxed) == 0
    };
    leader.until(renews_without_read).await;
}

async fn count_reads(mut client: TcpStream, mut server: TcpStream, reads: Arc<AtomicU64>) {
    let ((mut requests, mut to_client), (mut answers, mut to_server)) =
        (client.split(), server.split());
    let forward = async {
        let mut bytes = [0; 8_192];
        while let Ok(length @ 1..) = requests.read(&mut bytes).await {
            reads.fetch_add(bytes.starts_with(b"GET ").into(), Ordering::Relaxed);
            let _ = to_server.write_all(&bytes[..length]).await;
        }
    };
    tokio::select! {
        () = forward => {}
        _ = tokio::io::copy(&mut answers, &mut to_client) => {}
    }
}

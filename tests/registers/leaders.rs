//! Whole replicas as processes on real servers: never do two work at once.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use streamraft::register::open;
use streamraft::register_election::{Record, ReplicaId};
use streamraft::{Register, Replica};
use support::harness::{Child, Harness};
use support::process::Process;
use support::program::own_test;
use support::{PATIENCE, until_async};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::servers::{Kind, Server, guard};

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

/// A job that prints its token with times at which it certainly had the lease.
pub(crate) async fn tick(replica: Replica) {
    let job = replica.leadership().each(async |mut term| {
        loop {
            // Taken before the lease is checked, so that a pause of this process cannot move the time out of the term.
            let at = UNIX_EPOCH.elapsed().unwrap().as_micros();
            if !term.tick(Duration::from_millis(20)).await {
                return;
            }
            println!("{WORKS} {at} {}", term.token().get());
        }
    });
    replica.run(job, Replica::stop_signal()).await.unwrap();
}

#[tokio::test]
#[ignore = "the other tests start it as a process"]
async fn ticking_replica() {
    tracing_subscriber::fmt().init();
    if let Ok(replica) = Replica::from_env("ORDERS") {
        tick(replica).await;
    }
}

/// Asserts that no job of these replicas has worked after a job with a greater token had begun, and that no token was shared.
pub(crate) fn assert_one_leader_at_a_time<'a>(replicas: impl Iterator<Item = &'a Running>) {
    let ticks = replicas.enumerate().flat_map(|(index, replica)| {
        let ticks = replica.ticks().into_iter();
        ticks.map(move |(at, token)| (at, token, index))
    });
    let mut ticks = Vec::from_iter(ticks);
    ticks.sort_unstable();
    for (earlier, later) in ticks.iter().zip(&ticks[1..]) {
        let is_same = (earlier.1, earlier.2) == (later.1, later.2);
        assert!(is_same || earlier.1 < later.1, "{earlier:?}, {later:?}");
    }
}

pub(crate) struct Running {
    _guard: Process,
    pub(crate) process: Child,
    _harness: Harness,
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
        command.env_clear();
        command.envs([("ORDERS_REGISTER", address), ("POD_NAME", "orders-0")]);
        command.envs(variables.iter().cloned());
        let _harness = Harness::default();
        let process = _harness.start(&mut command);
        let _guard = guard(&process);
        Self {
            _guard,
            process,
            _harness,
        }
    }

    pub(crate) fn ticking(address: &str) -> Self {
        Self::program(own_test(module_path!(), "ticking_replica"), address, &[])
    }

    /// The times and tokens that [`tick`] has printed.
    pub(crate) fn ticks(&self) -> Vec<(SystemTime, u64)> {
        let log = self.log();
        let ticks = log.lines().filter_map(|line| {
            let (_, tick) = line.split_once(WORKS)?;
            let (at, token) = tick.trim().split_once(' ')?;
            let at = UNIX_EPOCH + Duration::from_micros(at.parse().ok()?);
            Some((at, token.parse().ok()?))
        });
        ticks.collect()
    }

    pub(crate) fn log(&self) -> String {
        self.process.output()
    }

    pub(crate) async fn says(&self, text: &str) {
        let said = async || {
            self.log()
                .contains(text)
                .then_some(())
                .ok_or_else(|| format!("no {text:?}"))
        };
        until_async(PATIENCE, said).await;
    }

    pub(crate) fn has_not_worked(&self) {
        assert!(!self.log().contains(WORKS));
    }
}

/// Waits until the register names one of these replicas as the leader, with this many standbys. Returns the leader's index.
pub(crate) async fn settled_leader<R: Register>(
    register: &R,
    replicas: &[Running],
    standbys: usize,
) -> usize {
    until_async(PATIENCE, async || {
        let record = Record::<ReplicaId>::decode(&register.read().await.ok()??.value);
        let record = record.filter(|it| it.members.len() == standbys)?;
        let leads = |it: &Running| it.ticks().last().is_some_and(|it| it.1 >= record.token);
        replicas.iter().position(leads)
    })
    .await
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
    second.says("is not responding").await;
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
    replica.says("the register is available again").await;
}

pub(crate) async fn nobody_leads_without_conditions(server: &Server) {
    let address = server.address("unconditional");
    prepare(&address).await;
    for replica in [(); 2].map(|()| Running::start(&address)) {
        replica
            .says("s: the register: the store ignores the condition")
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
    sleeper.says("the register had no value").await;
    sleeper.process.signal("STOP");
    let leader = Running::start(&address);
    leader.says(WORKS).await;
    // Otherwise it may repair the register too early for this test.
    leader.process.signal("STOP");
    server.delete("deleted");
    Running::start(&address).says("had no value").await;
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
    leader.says("the register had no value").await;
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
        until_async(PATIENCE, async || number().await > before).await;
        reads.load(Ordering::Relaxed) == 0
    };
    until_async(PATIENCE, renews_without_read).await;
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

//! Passwords, idle connections and `pgbouncer`.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use std::{fs, io};

use example_support::reserved_port::ReservedPort;
use streamraft::register::{Opened, check, open};
use streamraft::{Register, Replica, ReplicaConfig};
use support::postgres::{Server, pgbouncer};
use support::{PATIENCE, until_async};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::time;
use tokio_postgres::{Client, NoTls};

use super::{address, admin, assert_cure, count, create, run, session};
use crate::connect;

/// The processor time that this thread spends in a future, in ticks. Other programs do not add to it.
#[cfg(target_os = "linux")]
async fn work<T>(future: impl Future<Output = T>) -> (T, u64) {
    let used = || -> u64 {
        let times = fs::read_to_string("/proc/thread-self/stat").unwrap();
        let fields = times.rsplit(") ").next().unwrap().split(' ');
        fields
            .skip(11)
            .take(2)
            .map(|it| it.parse::<u64>().unwrap())
            .sum()
    };
    let before = used();
    (future.await, used() - before)
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_password_is_hashed_outside_the_task_of_the_caller() {
    let server = Server::require("-c password_encryption=scram-sha-256");
    let admin = admin(&server).await;
    let rules = "local all all scram-sha-256";
    fs::write(server.folder.join("data/pg_hba.conf"), rules).unwrap();
    let sql = "alter user test password 'secret'; alter user test set idle_session_timeout = 500; select pg_reload_conf()";
    run(&admin, sql).await;
    let without = address(&server, "test");
    let is_asked = async || tokio_postgres::connect(&without, NoTls).await.is_err();
    until_async(PATIENCE, is_asked).await;

    let address = address(&server, "test:secret");
    let (_, hashing) = work(session(&address)).await;
    let register = open(&address, "orders").unwrap();
    let version = create(&register).await;
    let sessions = "pg_stat_activity where application_name = 'streamraft'";
    until_async(PATIENCE, async || count(&admin, sessions).await == 0).await;
    let (swapped, used) = work(register.swap(Some(version), vec![1])).await;
    swapped.unwrap().expect("nobody else writes");
    assert!(used <= hashing / 2 + 2, "{used} of {hashing} ticks");
}

/// A NAT in front of a server. Connections are numbered from 0.
#[derive(Default)]
struct Nat {
    connections: AtomicUsize,
    requests: AtomicUsize,
    /// Connections below this number lose their requests.
    forgotten: AtomicUsize,
    /// Connections below this number are closed at their next request.
    reset: AtomicUsize,
    /// Connections below this number lose their answers, and are closed once the server has committed.
    cut: AtomicUsize,
    /// Each round trip takes this many milliseconds more.
    delay: AtomicU64,
}

impl Nat {
    async fn start(server: &Server) -> (Arc<Self>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!(
            "postgres://test@{}/postgres",
            listener.local_addr().unwrap()
        );
        let (nat, socket) = (Arc::<Self>::default(), server.folder.join(".s.PGSQL.5432"));
        let shared = nat.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = UnixStream::connect(&socket).await.unwrap();
                tokio::spawn(shared.clone().carry(client, server));
            }
        });
        (nat, address)
    }

    async fn carry(
        self: Arc<Self>,
        mut client: TcpStream,
        mut server: UnixStream,
    ) -> io::Result<()> {
        let number = self.connections.fetch_add(1, SeqCst);
        let is = |fault: &AtomicUsize| number < fault.load(SeqCst);
        let (mut up, mut down) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        let mut is_answered = true;
        let mut lost = Vec::new();
        loop {
            tokio::select! {
                size = client.read(&mut up) => match size? {
                    size if size == 0 || is(&self.reset) => return Ok(()),
                    _ if is(&self.forgotten) => {}
                    size => {
                        if is_answered {
                            self.requests.fetch_add(1, SeqCst);
                            time::sleep(Duration::from_millis(self.delay.load(SeqCst))).await;
                        }
                        is_answered = false;
                        server.write_all(&up[..size]).await?;
                    }
                },
                size = server.read(&mut down) => match size? {
                    0 => return Ok(()),
                    size if is(&self.cut) => {
                        // Closing earlier could abort the transaction, and the retry would then succeed.
                        lost.extend_from_slice(&down[..size]);
                        if String::from_utf8_lossy(&lost).contains("COMMIT\0") {
                            return Ok(());
                        }
                    }
                    size => {
                        is_answered = true;
                        client.write_all(&down[..size]).await?;
                    }
                },
            }
        }
    }
}

#[tokio::test]
async fn an_operation_is_one_round_trip_and_survives_a_forgotten_connection() {
    let server = Server::require("");
    let (nat, address) = Nat::start(&server).await;
    let register = open(&address, "orders").unwrap();
    let mut version = Some(create(&register).await);
    nat.requests.store(0, SeqCst);
    register.read().await.unwrap();
    version = register.swap(version, vec![1]).await.unwrap();
    assert_eq!(register.swap(None, vec![2]).await.unwrap(), None);
    assert_eq!(nat.requests.load(SeqCst), 3);

    for (fault, idle) in [(&nat.forgotten, 60), (&nat.reset, 60), (&nat.reset, 0)] {
        fault.store(nat.connections.load(SeqCst), SeqCst);
        time::pause();
        time::advance(Duration::from_secs(idle)).await;
        time::resume();
        version = register.swap(version, vec![3]).await.unwrap();
        assert!(version.is_some());
    }

    nat.cut.store(nat.connections.load(SeqCst), SeqCst);
    let swapped = register.swap(version, vec![4]).await;
    swapped.expect_err("a write that was carried out is no conflict");
    assert_eq!(register.read().await.unwrap().unwrap().value, [4]);
}

/// The first timeout comes after 1 s. A new connection would take 6 s, which is more than this lifetime leaves.
#[tokio::test]
async fn a_server_that_suddenly_becomes_slow_costs_no_lease() {
    let server = Server::require("");
    let (nat, address) = Nat::start(&server).await;
    let config = ReplicaConfig::named("orders").address("127.0.0.1");
    let config = config.lifetime(Duration::from_secs(10));
    let replica = Replica::with_register(&config, open(&address, "orders").unwrap()).unwrap();
    let leadership = replica.leadership();
    tokio::spawn(replica.run(pending::<()>(), pending::<()>()));
    until_async(PATIENCE, async || leadership.is_leader()).await;
    let token = leadership.token().unwrap();

    nat.delay.store(1_500, SeqCst);
    let (admin, mut versions) = (admin(&server).await, BTreeSet::new());
    // The leader sends the second renewal only after it has the answer to the first.
    until_async(PATIENCE, async || {
        let row = admin.query_one("select version from streamraft_registers", &[]);
        versions.insert(row.await.unwrap().get::<_, String>(0));
        assert_eq!(leadership.token(), Some(token));
        versions.len() > 2
    })
    .await;
}

/// A register with an open connection, whose role can open no further one.
async fn with_last_connection(admin: &Client, address: &str) -> Opened {
    let role = "create user app; create schema authorization app";
    run(admin, role).await;
    let register = open(&address.replace("test@", "app@"), "orders").unwrap();
    register.read().await.unwrap();
    run(admin, "alter user app connection limit 0").await;
    register
}

async fn stay_idle() {
    time::pause();
    time::advance(Duration::from_secs(60)).await;
    time::resume();
}

#[tokio::test]
async fn a_slow_and_full_server_costs_no_connection() {
    let server = Server::require("");
    let ((nat, address), admin) = (Nat::start(&server).await, admin(&server).await);
    let register = with_last_connection(&admin, &address).await;
    nat.delay.store(400, SeqCst);
    stay_idle().await;
    register.read().await.expect("the idle connection works");
}

#[tokio::test]
async fn on_a_full_server_a_retry_waits_for_the_connection_of_a_cancelled_operation() {
    let server = Server::require("");
    let ((nat, address), admin) = (Nat::start(&server).await, admin(&server).await);
    let register = with_last_connection(&admin, &address).await;
    run(&admin, "begin; lock app.streamraft_registers").await;
    let mut first = Box::pin(register.read());
    let is_blocked = async || count(&admin, "pg_locks where not granted").await > 0;
    tokio::select! {
        _ = &mut first => {}
        () = until_async(PATIENCE, is_blocked) => {}
    }
    let retry = async { register.read().await.expect("the connection is kept") };
    tokio::join!(retry, async {
        until_async(PATIENCE, async || nat.connections.load(SeqCst) > 2).await;
        drop(first);
        // The abandoned transaction fails, which must not affect the retry.
        let cancel = "select pg_cancel_backend(pid) from pg_locks where not granted; commit";
        run(&admin, cancel).await;
    });
}

#[tokio::test]
async fn overload_costs_no_connection_unless_a_new_one_works() {
    let server = Server::require("");
    let ((nat, address), admin) = (Nat::start(&server).await, admin(&server).await);
    let register = with_last_connection(&admin, &address).await;
    create(&register).await;
    let write = async || {
        let sql = "select version from app.streamraft_registers";
        let version = admin.query_one(sql, &[]).await.unwrap().get(0);
        register.swap(Some(version), vec![1]).await
    };
    let fail_with = async |code: &str| {
        let sql = format!(
            "create or replace function fail() returns trigger language plpgsql as $$ begin
               if current_setting('work_mem') <> '9MB' then raise 'planted' using errcode = '{code}'; end if; return new; end $$;
             create or replace trigger fail before update on app.streamraft_registers for each row execute function fail()"
        );
        run(&admin, &sql).await;
        for _ in 0..2 {
            let error = write().await.unwrap_err().to_string();
            assert!(error.contains("planted"), "{error}");
        }
    };
    fail_with("lock_not_available").await;
    fail_with("serialization_failure").await;
    assert_eq!(nat.connections.load(SeqCst), 1);
    fail_with("disk_full").await;
    // Only a new connection gets the settings of the role.
    let fix = "alter user app connection limit -1; alter user app set work_mem = '9MB'";
    run(&admin, fix).await;
    write().await.unwrap().expect("nobody else writes");
}

#[tokio::test]
async fn a_missing_synchronous_standby_costs_no_connection() {
    let server = Server::require("");
    let (address, admin) = (address(&server, "test"), admin(&server).await);
    let register = with_last_connection(&admin, &address).await;
    let version = create(&register).await;
    run(&admin, "alter system set synchronous_standby_names = '*'").await;
    run(&admin, "select pg_reload_conf()").await;
    // A commit that waits for the standby holds this lock.
    run(
        &admin,
        "begin; select from app.streamraft_registers for update",
    )
    .await;
    until_async(PATIENCE, async || {
        let error = register
            .swap(Some(version.clone()), vec![1])
            .await
            .unwrap_err();
        error.to_string().contains("bring the standby back")
    })
    .await;
    register.read().await.expect("the connection is kept");
}

#[tokio::test]
async fn a_dropped_operation_stops_connecting() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("postgres://test@{}/postgres", silent.local_addr().unwrap());
    let register = open(&address, "orders").unwrap();
    let (mut stream, _) = tokio::select! {
        accepted = silent.accept() => accepted.unwrap(),
        read = register.read() => panic!("{read:?}"),
    };
    let mut sent = Vec::new();
    let end = time::timeout(Duration::from_secs(120), stream.read_to_end(&mut sent));
    assert!(end.await.is_ok());
}

#[tokio::test]
async fn a_row_behind_pgbouncer_is_a_register_and_its_errors_have_cures() {
    let (server, port) = (Server::require(""), ReservedPort::new().unwrap());
    let pool = "pool_mode = transaction\ndefault_pool_size = 2\nmax_client_conn = 20";
    let _pgbouncer = pgbouncer(&server, &port, pool).await;
    let at = |user, rest| format!("postgres://{user}@{}/{rest}", port.address());
    let pooled = at("test:secret", "postgres");
    let neighbor = session(&pooled).await;
    run(&neighbor, "create schema shop").await;
    let registers = connect(&format!("{pooled}?pgbouncer=true&schema=shop"));
    registers[0].read().await.unwrap();
    let delete = async || run(&neighbor, "delete from shop.streamraft_registers").await;
    delete().await;
    check(&registers[..3], delete).await.unwrap();
    // No setting stays in the pool's connections.
    run(&neighbor, "create table own (); table public.own").await;

    for (address, cure) in [
        (at("test:secret", "absent"), "[databases]"),
        (at("test:wrong", "postgres"), "auth_file"),
        (at("nobody:secret", "postgres"), "auth_file"),
        (
            format!("{pooled}?options=-cwork_mem%3D64"),
            "remove `options`",
        ),
    ] {
        assert_cure(&address, cure).await;
    }
    let mut clients = Vec::new();
    let error = loop {
        let register = open(&pooled, "orders").unwrap();
        match register.read().await {
            Ok(_) => clients.push(register),
            Err(error) => break error.to_string(),
        }
    };
    assert!(error.contains("raise max_client_conn"), "{error}");
}

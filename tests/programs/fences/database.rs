//! Databases for the guide's functions: at each isolation level, and with and without `pgbouncer`.

use std::fs;
use std::sync::LazyLock;

use futures::future::join_all;
use support::PATIENCE;
use support::postgres::{Server, has_pgbouncer, has_postgres, pgbouncer};
use support::reserved_port::ReservedPort;
use tokio::time::timeout;
use tokio_postgres::{Client, Error, NoTls};

use super::sql;

/// The number of server connections that `pgbouncer` has for one role and database.
pub(super) const POOL_SIZE: usize = 12;

/// The role `app` owns the databases. `rival` may not terminate its sessions, and `signaller` may.
const ROLES: &str = "
    create role app login;
    create role rival login;
    create role signaller login in role pg_signal_backend";

/// The order of the ids is the order of the writes.
const WRITES: &str = "
    create table writes (id bigserial, token bigint);
    grant all on writes, writes_id_seq to public;
    alter default privileges grant select, insert, update on tables to public";

pub(super) struct Database<'a> {
    pub(super) server: &'a Server,
    pub(super) name: String,
    pub(super) is_pooled: bool,
    host: String,
}

/// Runs a test in six databases at once. They have the table `writes`, but no fence yet.
pub(super) async fn in_each_database(test: impl AsyncFn(&Database<'_>)) {
    if !has_postgres() {
        return;
    }
    let server = Server::require("-c max_connections=200");
    let (folder, port) = (server.folder.display(), ReservedPort::new().unwrap());
    let direct = format!("host={folder}");
    let admin = Session::open(&format!("{direct} user=test dbname=postgres")).await;
    admin.run(ROLES).await.unwrap();
    let mut hosts = vec![(direct, false)];
    let mut _pooler = None;
    if has_pgbouncer() {
        let roles = ["app", "rival", "signaller"].map(|role| format!("\"{role}\" \"\"\n"));
        fs::write(server.folder.join("roles"), roles.concat()).unwrap();
        let settings = format!(
            "pool_mode = transaction\ndefault_pool_size = {POOL_SIZE}\n\
             auth_type = trust\nauth_file = {folder}/roles\n[databases]\n* = host={folder}"
        );
        _pooler = Some(pgbouncer(&server, &port, &settings).await);
        let host = format!("host=127.0.0.1 port={}", port.address().port());
        hosts.push((host, true));
    }
    let mut databases = Vec::new();
    for (host, is_pooled) in hosts {
        for level in ["read committed", "repeatable read", "serializable"] {
            let route = if is_pooled { "pooled" } else { "direct" };
            let name = format!("{route}_{}", level.replace(' ', "_"));
            let create = format!("create database {name} owner app");
            let set =
                format!("alter database {name} set default_transaction_isolation = '{level}'");
            admin.run(&create).await.unwrap();
            admin.run(&set).await.unwrap();
            let database = Database {
                server: &server,
                name,
                is_pooled,
                host: host.clone(),
            };
            let owner = database.session("app").await;
            owner.run(WRITES).await.unwrap();
            assert_eq!(owner.value("show transaction_isolation").await, level);
            databases.push(database);
        }
    }
    let tests = join_all(databases.iter().map(|database| test(database)));
    timeout(3 * PATIENCE, tests)
        .await
        .expect("no session hangs");
}

impl Database<'_> {
    pub(super) async fn session(&self, role: &str) -> Session {
        Session::open(&format!("{} user={role} dbname={}", self.host, self.name)).await
    }

    /// Installs the guide's functions, and returns a session of their owner.
    pub(super) async fn install(&self) -> Session {
        let session = self.session("app").await;
        session.run(&sql("function claim_fence")).await.unwrap();
        session
    }

    /// A silent leader's transaction, which has passed the check. It has no idle timeout, so only a claim can end it.
    pub(super) async fn transaction(&self, job: &str, token: i64) -> Session {
        let session = self.session("app").await;
        session.begin_forever(job, token).await;
        session
    }
}

/// A connection. It prepares no statements, which an older `pgbouncer` would lose.
pub(super) struct Session(pub(super) Client);

impl Session {
    pub(super) async fn open(address: &str) -> Self {
        let (client, connection) = tokio_postgres::connect(address, NoTls).await.unwrap();
        tokio::spawn(connection);
        Self(client)
    }

    pub(super) async fn run(&self, sql: &str) -> Result<(), Error> {
        self.0.batch_execute(sql).await
    }

    /// The result of a query for one text.
    pub(super) async fn value(&self, query: &str) -> String {
        self.0.query_typed(query, &[]).await.unwrap()[0].get(0)
    }

    pub(super) async fn claim(&self, job: &str, token: i64) -> Result<(), Error> {
        self.run(&call("claim_fence", job, token)).await
    }

    pub(super) async fn check(&self, job: &str, token: i64) -> Result<(), Error> {
        self.run(&call("check_fence", job, token)).await
    }

    pub(super) async fn begin_forever(&self, job: &str, token: i64) {
        let check = call("check_fence", job, token);
        let begin = format!("begin; {check} set local idle_in_transaction_session_timeout = 0");
        self.run(&begin).await.unwrap();
    }

    /// Writes, and commits the open transaction.
    pub(super) async fn commit(&self, token: i64) -> Result<(), Error> {
        let write = format!("insert into public.writes (token) values ({token}); commit");
        self.run(&write).await
    }
}

/// The guide's call of this function.
fn call(function: &str, job: &str, token: i64) -> String {
    static CALLS: LazyLock<String> = LazyLock::new(|| sql("select claim_fence"));
    let call = CALLS.lines().find(|line| line.contains(function)).unwrap();
    let call = call.replace("$1", &token.to_string());
    call.replace("invoices", &job.replace('\'', "''"))
}

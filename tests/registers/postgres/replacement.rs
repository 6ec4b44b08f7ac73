//! When a connection whose statements fail is kept, and when it makes room for a new one.
//!
//! Closing it too early makes the job depend on a new login. Keeping it too long can block the login that would work.

use std::cell::Cell;
use std::future::pending;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use streamraft::register::{Opened, open};
use streamraft::{Leadership, Register, Replica, ReplicaConfig};
use support::postgres::Server;
use support::{PATIENCE, until_async};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::RwLock;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{advance, sleep};
use tokio_postgres::Client;

use self::Job::{GoesOn, NeedsLogin, NeedsRepair};
use self::Old::{Closed, Kept};
use super::failures::COLUMNS;
use super::{address, admin, run, session};

/// Why the statements on the old connection fail.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    MissingTable,
    RevokedRight,
    /// The address file names the next role by then.
    DroppedRole,
    LockTimeout,
    ReadOnly,
}

/// What happens to a new login. The last three work again once the old connection has freed its slot.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Login {
    Works,
    Refused,
    ServerFull,
    CutOff,
    Hangs,
}

#[derive(Clone, Copy, PartialEq)]
enum Old {
    Kept,
    Closed,
}

#[derive(Clone, Copy, PartialEq)]
enum Job {
    /// The replica leads without anyone's help.
    GoesOn,
    /// It leads again when the fault is repaired, although nothing has changed for logins.
    NeedsRepair,
    /// It leads again only when logins are allowed too.
    NeedsLogin,
}

#[rustfmt::skip]
const LOGINS: [Login; 5] =
                          [Login::Works,          Login::Refused,       Login::ServerFull,     Login::CutOff,         Login::Hangs];
#[rustfmt::skip]
const RULE: [(Fault, [(Old, Job); 5]); 5] = [
    // The new table is empty, so the replica waits for a lifetime as a follower, which logs in for each operation.
    (Fault::MissingTable, [(Kept, NeedsRepair),   (Kept, NeedsLogin),   (Closed, NeedsRepair), (Closed, NeedsRepair), (Closed, NeedsRepair)]),
    (Fault::RevokedRight, [(Kept, NeedsRepair),   (Kept, NeedsRepair),  (Closed, NeedsRepair), (Closed, NeedsRepair), (Closed, NeedsRepair)]),
    (Fault::DroppedRole,  [(Closed, GoesOn),      (Kept, NeedsLogin),   (Closed, GoesOn),      (Closed, GoesOn),      (Closed, GoesOn)]),
    (Fault::LockTimeout,  [(Kept, NeedsRepair),   (Kept, NeedsRepair),  (Kept, NeedsRepair),   (Kept, NeedsRepair),   (Kept, NeedsRepair)]),
    (Fault::ReadOnly,     [(Closed, NeedsRepair), (Closed, NeedsLogin), (Closed, NeedsRepair), (Closed, NeedsRepair), (Closed, NeedsRepair)]),
];

const SECOND: Duration = Duration::from_secs(1);

/// A replica cancels each attempt after half of this, so no single login lasts for the 8 s after which a connection makes room.
const LIFETIME: Duration = Duration::from_secs(12);

/// Covers the wait for the next renewal and those 8 s. A lease from before the fault has expired by then.
const FAULT_DURATION: Duration = Duration::from_secs(15);

/// A proxy that has only one slot while logins are cut off or hang.
struct Proxy {
    server: PathBuf,
    login: Cell<Login>,
    accepted: Cell<usize>,
    slot: RwLock<()>,
}

impl Proxy {
    async fn serve(self: Rc<Self>, listener: TcpListener) {
        while let Ok((client, _)) = listener.accept().await {
            spawn_local(Rc::clone(&self).carry(client));
        }
    }

    async fn carry(self: Rc<Self>, mut client: TcpStream) -> io::Result<(u64, u64)> {
        self.accepted.set(self.accepted.get() + 1);
        let _slot = match self.login.get() {
            Login::CutOff => Some(self.slot.try_write().map_err(io::Error::other)?.downgrade()),
            Login::Hangs => Some(self.slot.write().await.downgrade()),
            _ => self.slot.try_read().ok(),
        };
        copy_bidirectional(&mut client, &mut UnixStream::connect(&self.server).await?).await
    }
}

/// A database behind its own proxy, with an administrator's table and the roles `NAME_old` and `NAME_new`.
struct Database {
    name: String,
    admin: Client,
    proxy: Rc<Proxy>,
    address: String,
    address_file: PathBuf,
}

impl Database {
    async fn create(server: &Server, name: &str) -> Self {
        run(&admin(server).await, &format!("create database {name}")).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap();
        let this = Self {
            name: name.to_owned(),
            admin: session(&format!("{}?dbname={name}", address(server, "test"))).await,
            proxy: Rc::new(Proxy {
                server: server.folder.join(".s.PGSQL.5432"),
                login: Cell::new(Login::Works),
                accepted: Cell::new(0),
                slot: RwLock::new(()),
            }),
            address: format!("postgres://{name}_old@{host}/{name}"),
            address_file: server.folder.join(name),
        };
        spawn_local(Rc::clone(&this.proxy).serve(listener));
        fs::write(&this.address_file, &this.address).unwrap();
        let setup = "set default_transaction_read_only = off;
            create user NAME_old; create user NAME_new; revoke create on schema public from public";
        this.run(setup).await;
        this.repair(Fault::MissingTable).await;
        let row = "insert into streamraft_registers values ('orders', 'new', '')";
        this.run(row).await;
        this
    }

    async fn run(&self, sql: &str) {
        run(&self.admin, &sql.replace("NAME", &self.name)).await;
    }

    async fn start_leader(&self) -> Leadership {
        let config = ReplicaConfig::named("orders").address("127.0.0.1");
        let config = config.listen("127.0.0.1:0").lifetime(LIFETIME);
        let register = Opened::from_file(&self.address_file, "orders").unwrap();
        let replica = Replica::with_register(&config, register).unwrap();
        let leadership = replica.leadership();
        spawn_local(replica.run(pending::<()>(), pending::<()>()));
        until_async(PATIENCE, async || leadership.is_leader()).await;
        leadership
    }

    async fn set_login(&self, login: Login) {
        self.proxy.login.set(login);
        let sql = match login {
            Login::Refused => "revoke connect on database NAME from public",
            // The administrator has the other connection.
            Login::ServerFull => "alter database NAME connection limit 2",
            _ => "grant connect on database NAME to public",
        };
        self.run(sql).await;
    }

    async fn cause(&self, fault: Fault) {
        let sql = match fault {
            Fault::MissingTable => "drop table streamraft_registers",
            Fault::RevokedRight => "revoke all on streamraft_registers from NAME_old",
            Fault::DroppedRole => {
                fs::write(&self.address_file, self.address.replace("_old@", "_new@")).unwrap();
                "drop owned by NAME_old; drop role NAME_old"
            }
            Fault::LockTimeout => "begin; lock streamraft_registers",
            Fault::ReadOnly => {
                let sql = "alter system set default_transaction_read_only = on";
                self.run(sql).await;
                "select pg_reload_conf()"
            }
        };
        self.run(sql).await;
    }

    async fn repair(&self, fault: Fault) {
        let grant = "grant all on streamraft_registers to NAME_old, NAME_new";
        let sql = match fault {
            Fault::MissingTable => &format!("create table streamraft_registers {COLUMNS}; {grant}"),
            Fault::RevokedRight => grant,
            Fault::DroppedRole => return,
            Fault::LockTimeout => "commit",
            Fault::ReadOnly => "alter database NAME set default_transaction_read_only = off",
        };
        self.run(sql).await;
    }

    /// The server's processes for the connections of the register.
    async fn backends(&self) -> Vec<i32> {
        let sql = "select pid from pg_stat_activity where datname = current_database() and application_name = 'streamraft'";
        // During the fault `LockTimeout`, this session is in a transaction, which would keep its first view of the table.
        self.run("select pg_stat_clear_snapshot()").await;
        let rows = self.admin.query(sql, &[]).await.unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    }

    async fn check(self, leadership: Leadership, fault: Fault, (old, job): (Old, Job)) {
        let (name, before) = (&self.name, self.backends().await);
        let has_old_connection =
            async || self.backends().await.iter().any(|it| before.contains(it));
        self.cause(fault).await;
        sleep(FAULT_DURATION).await;
        match old {
            Kept => assert!(has_old_connection().await, "{name} is closed"),
            Closed => until_async(PATIENCE, async || !has_old_connection().await).await,
        }
        if job != GoesOn {
            until_async(PATIENCE, async || !leadership.is_leader()).await;
            self.repair(fault).await;
        }
        if job == NeedsLogin {
            sleep(FAULT_DURATION).await;
            assert!(!leadership.is_leader(), "{name} leads without a login");
            self.set_login(Login::Works).await;
        }
        until_async(PATIENCE, async || leadership.is_leader()).await;
    }
}

#[tokio::test]
async fn the_fault_and_the_next_login_decide_whether_a_connection_is_kept() {
    if !support::program::in_own_process(2_048) {
        return;
    }
    let server = Server::require("-c max_connections=300 -c fsync=off");
    support::clock::ignore_stalls();
    let test = async {
        let mut cells = Vec::new();
        for (fault, row) in RULE {
            for (login, expected) in LOGINS.into_iter().zip(row) {
                let name = format!("{fault:?}_{login:?}").to_lowercase();
                let database = Database::create(&server, &name).await;
                // Only a setting of the whole server reaches open connections, so the other rows override it.
                if fault != Fault::ReadOnly {
                    database.repair(Fault::ReadOnly).await;
                }
                let leadership = database.start_leader().await;
                database.set_login(login).await;
                cells.push((name, database.check(leadership, fault, expected)));
            }
        }
        let cells = cells.into_iter().map(|(name, it)| (name, spawn_local(it)));
        let mut failed = Vec::new();
        for (name, task) in Vec::from_iter(cells) {
            failed.extend(task.await.is_err().then_some(name));
        }
        assert!(failed.is_empty(), "{failed:?}");
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn the_wait_for_a_slot_spans_logins_and_restarts_after_a_refusal_or_a_success() {
    let server = Server::require("");
    // While a blocking task runs, only `advance` moves a paused clock.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    tokio::time::pause();
    let test = async {
        let database = Database::create(&server, "shop").await;
        let address = format!("{}?sslmode=disable", database.address);
        let register = Rc::new(open(&address, "orders").unwrap());
        let fail_for = async |seconds: u32, login| {
            database.cause(Fault::RevokedRight).await;
            database.set_login(login).await;
            for pause in [0, 0, seconds, 0] {
                advance(pause * SECOND).await;
                register.read().await.unwrap_err();
            }
        };
        // While logins are refused, only the old connection can read.
        let is_kept = async || {
            database.set_login(Login::Refused).await;
            database.repair(Fault::RevokedRight).await;
            register.read().await.is_ok()
        };
        register.read().await.unwrap();
        fail_for(7, Login::CutOff).await;
        assert!(is_kept().await);
        for login in [Login::CutOff, Login::Refused, Login::CutOff] {
            fail_for(7, login).await;
        }
        assert!(is_kept().await);

        // One login hangs for 10 s, but the server answers others meanwhile.
        fail_for(0, Login::Refused).await;
        database.set_login(Login::Hangs).await;
        let (accepted, reader) = (database.proxy.accepted.get(), Rc::clone(&register));
        let hanging = spawn_local(async move { reader.read().await });
        while database.proxy.accepted.get() == accepted && !hanging.is_finished() {
            database.run("select").await;
        }
        fail_for(5, Login::Refused).await;
        advance(5 * SECOND).await;
        assert!(is_kept().await);
        hanging.abort();

        fail_for(8, Login::CutOff).await;
        assert!(!is_kept().await);
    };
    LocalSet::new().run_until(test).await;
}

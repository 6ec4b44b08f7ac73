//! A register in a row of `MySQL` or `MariaDB`. Copy this file, and create the table once:
//!
//! ```sql
//! create table streamraft_registers (name varbinary(255) primary key, version varbinary(32) not null, value mediumblob not null) engine = InnoDB;
//! ```
//!
//! The server must never lose a commit. Connect to the primary, and keep `innodb_flush_log_at_trx_commit = 1`. A failover to an
//! asynchronous replica can lose one, and so can semi-synchronous replication after its timeout. A failover must also stop the old
//! primary or make it read-only.
//! `?require_ssl=true` needs the features `rustls-tls` and `ring` of `mysql_async`, which panics without them. It trusts the public CAs.
//! For a private CA, pass `SslOpts::with_root_certs` to the builder's `ssl_opts`.

use std::sync::Mutex;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error, Opts, OptsBuilder, Row};
use streamraft::register::{Register, Versioned};

const DUPLICATE_KEY: u16 = 1062;
/// The server, the user or the account has reached its limit of connections.
const TOO_MANY_CONNECTIONS: [u16; 3] = [1040, 1203, 1226];
/// A lock timeout, a deadlock, an interrupted statement, and the statement timeouts of `MariaDB` and `MySQL`.
const CONTENTION: [u16; 5] = [1205, 1213, 1317, 1969, 3024];
/// The server lacks disk space, memory or room for a prepared statement.
const SHORTAGE: [u16; 6] = [1021, 1037, 1038, 1041, 1114, 1461];
const READ_ONLY: &str = "the server is read-only: use the address of the primary";

pub(crate) struct MySql {
    options: Opts,
    name: String,
    /// The connection of the last successful write. It lets the leader renew its lease while the server has no free connection.
    spare: Mutex<Option<Conn>>,
}

impl MySql {
    /// The row `name` in the database at `url`, such as `mysql://orders:password@db/orders`.
    pub(crate) fn new(url: &str, name: &str) -> Result<Self, Error> {
        let options = OptsBuilder::from_opts(Opts::from_url(url)?)
            // By default, the client switches to a local socket with the server's socket path, even if another server listens there.
            .prefer_socket(false)
            // Without autocommit, a write would be reported and then rolled back. `wait_timeout` closes a former leader's spare.
            .init(vec![
                "set autocommit = 1, innodb_lock_wait_timeout = 3, wait_timeout = 60",
            ]);
        let (options, name) = (options.into(), name.to_owned());
        Ok(Self {
            options,
            name,
            spare: Mutex::default(),
        })
    }

    /// Each operation prefers a new connection, because a pooled one would stay with the old primary after a failover. Also returns
    /// whether the connection is the spare.
    async fn connect(&self) -> Result<(Conn, bool), Error> {
        let (mut connection, is_spare) = match Conn::new(self.options.clone()).await {
            Ok(connection) => (connection, false),
            // Another refusal, such as "Access denied", may come from a new primary, while the spare still leads to the old one.
            Err(Error::Server(error)) if TOO_MANY_CONNECTIONS.contains(&error.code) => {
                (self.replace_spare(None).ok_or(Error::Server(error))?, true)
            }
            Err(error) => return Err(error),
        };
        // A replica or a demoted primary returns outdated values, and may accept the writes of a privileged user.
        let sql = "show global variables where variable_name in ('read_only', 'innodb_read_only') and value <> 'OFF'";
        if connection.query_first::<Row, _>(sql).await?.is_some() {
            self.replace_spare(None);
            return Err(Error::Other(READ_ONLY.into()));
        }
        Ok((connection, is_spare))
    }

    fn replace_spare(&self, new: Option<Conn>) -> Option<Conn> {
        std::mem::replace(&mut *self.spare.lock().ok()?, new)
    }
}

/// Whether the spare is worth keeping after this result. One that fails for another reason than load, such as outdated privileges,
/// would occupy the slot that a new connection needs.
fn is_usable<T>(result: &Result<T, Error>) -> bool {
    let Err(Error::Server(error)) = result else {
        return result.is_ok();
    };
    error.code == DUPLICATE_KEY
        || CONTENTION.contains(&error.code)
        || SHORTAGE.contains(&error.code)
}

impl Register for MySql {
    type Error = Error;

    async fn read(&self) -> Result<Option<Versioned>, Error> {
        // A locking read never shows an uncommitted write, whatever the isolation level is.
        let sql =
            "select version, value from streamraft_registers where name = ? lock in share mode";
        let (mut connection, is_spare) = self.connect().await?;
        let row = connection.exec_first(sql, (&self.name,)).await;
        if is_spare && is_usable(&row) {
            self.replace_spare(Some(connection));
        }
        Ok(row?.map(|(version, value)| Versioned { version, value }))
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> Result<Option<String>, Error> {
        // A counter would start again after the row is deleted, and a version must never repeat.
        let version = format!("{:032x}", rand::random::<u128>());
        let (mut connection, is_spare) = self.connect().await?;
        let written = if let Some(before) = before {
            let sql = "update streamraft_registers set version = ?, value = ? where name = ? and version = ?";
            let row = (&version, value, &self.name, before);
            connection.exec_drop(sql, row).await
        } else {
            let sql = "insert into streamraft_registers (version, value, name) values (?, ?, ?)";
            let row = (&version, value, &self.name);
            connection.exec_drop(sql, row).await
        };
        let is_swapped = written.is_ok() && connection.affected_rows() == 1;
        if is_swapped || is_spare && is_usable(&written) {
            self.replace_spare(Some(connection));
        }
        match written {
            Ok(()) => Ok(is_swapped.then_some(version)),
            Err(Error::Server(error)) if error.code == DUPLICATE_KEY => Ok(None),
            // No other error is a conflict, because the write may have been carried out.
            Err(error) => Err(error),
        }
    }
}

//! A register in a row of `MySQL` or `MariaDB`. Copy this file, and create the table once:
//!
//! ```sql
//! create table streamraft_registers (name varbinary(255) primary key, version varbinary(32) not null, value mediumblob not null) engine = InnoDB;
//! ```
//!
//! The server must never lose a commit. Connect to the primary, and keep `innodb_flush_log_at_trx_commit = 1`. A failover to an
//! asynchronous replica can lose one, and so can semi-synchronous replication after its timeout.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Error, Opts, OptsBuilder, Pool, PoolConstraints, PoolOpts};
use streamraft::register::{Register, Versioned};

const DUPLICATE_KEY: u16 = 1062;

pub(crate) struct MySql {
    pool: Pool,
    name: String,
}

impl MySql {
    /// The row `name` in the database at `url`, such as `mysql://orders:password@db/orders`.
    pub(crate) fn new(url: &str, name: &str) -> Result<Self, Error> {
        // The pool is separate from the application's, so that slow queries there cannot cost the leader its lease. Only the leader
        // writes often enough to keep a connection.
        let pool = PoolOpts::new()
            .with_constraints(PoolConstraints::new(0, 4).unwrap_or_default())
            .with_inactive_connection_ttl(Duration::from_secs(15))
            .with_reset_connection(false);
        let options = OptsBuilder::from_opts(Opts::from_url(url)?)
            .pool_opts(pool)
            // Without autocommit, a write would be reported and then rolled back.
            .init(vec!["set autocommit = 1, innodb_lock_wait_timeout = 3"]);
        Ok(Self {
            pool: Pool::new(options),
            name: name.to_owned(),
        })
    }
}

impl Register for MySql {
    type Error = Error;

    async fn read(&self) -> Result<Option<Versioned>, Error> {
        // A locking read never shows an uncommitted write, whatever the isolation level is.
        let sql =
            "select version, value from streamraft_registers where name = ? lock in share mode";
        let mut connection = self.pool.get_conn().await?;
        let row = connection.exec_first(sql, (&self.name,)).await?;
        Ok(row.map(|(version, value)| Versioned { version, value }))
    }

    async fn swap(&self, before: Option<String>, value: Vec<u8>) -> Result<Option<String>, Error> {
        // A counter would start again after the row is deleted, and a version must never repeat.
        let version = format!("{:032x}", rand::random::<u128>());
        let mut connection = self.pool.get_conn().await?;
        let written = if let Some(before) = before {
            let sql = "update streamraft_registers set version = ?, value = ? where name = ? and version = ?";
            let row = (&version, value, &self.name, before);
            connection.exec_drop(sql, row).await
        } else {
            let sql = "insert into streamraft_registers (version, value, name) values (?, ?, ?)";
            let row = (&version, value, &self.name);
            connection.exec_drop(sql, row).await
        };
        match written {
            Ok(()) => Ok((connection.affected_rows() == 1).then_some(version)),
            Err(Error::Server(error)) if error.code == DUPLICATE_KEY => Ok(None),
            // No other error is a conflict, because the write may have been carried out.
            Err(error) => Err(error),
        }
    }
}

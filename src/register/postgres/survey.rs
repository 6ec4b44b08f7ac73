//! Asks the primary about risks that no write reveals, for `streamraft check`: second rows, asynchronous standbys and a lack of connections.

use tokio::time::timeout;

use super::failure::{Failure, one_line};
use super::{LIMIT, Postgres, script};
use crate::register::{Finding, RegisterError};

/// Each role may run this. Without `pg_read_all_stats`, a role sees the name of a standby, but not its `sync_state`.
const SURVEY: &str = "select current_setting('synchronous_standby_names') <> '', \
    (select string_agg(to_json(application_name)::text, ', ') from pg_stat_replication where coalesce( \
      sync_state in ('async', 'potential'), \
      not regexp_split_to_array(lower(current_setting('synchronous_standby_names')), '[\\s,()\"]+') \
        && array['*', lower(application_name)])), \
    setting, total, total - used + 1 as free \
  from ( \
    select 'max_connections' as setting, \
      current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
        - coalesce(current_setting('reserved_connections', true)::int, 0) as total, \
      (select sum(numbackends) from pg_stat_database) as used \
    union all select 'the connection limit of the role', rolconnlimit, \
      (select count(*) from pg_stat_activity where usename = session_user) \
      from pg_roles where rolname = session_user and rolconnlimit >= 0 and not rolsuper \
    union all select 'the connection limit of the database', datconnlimit, \
      (select count(*) from pg_stat_activity where datname = current_database()) \
      from pg_database where datname = current_database() and datconnlimit >= 0 \
  ) limits order by free limit 1; \
  rollback";

/// Fewer free connections than this, or than a tenth of all, cause a warning. One job takes up to four.
const MIN_FREE: i64 = 10;

impl Postgres {
    pub(in crate::register) async fn survey(&self) -> Result<Vec<Finding>, RegisterError> {
        let mut loan = match self.pool.borrow_prompt().await {
            Some(loan) => loan,
            None => self.connect().await?,
        };
        let session = loan
            .session()
            .map_err(|failure| self.explain(&self.hosts(), failure))?;
        let settings = self.settings();
        let mut arguments = vec![("streamraft.name", &*self.name)];
        arguments.extend((settings.search_path.as_deref()).map(|it| ("search_path", it)));
        let asked = async {
            let rows = script(include_str!("rows.sql"));
            let rows = session.connection.transact(&arguments, &rows).await?;
            Ok((rows, session.connection.transact(&arguments, SURVEY).await?))
        };
        let answers = timeout(LIMIT, asked).await;
        let answers = answers.unwrap_or(Err(Failure::Silent(LIMIT)));
        let (rows, row) = answers.map_err(|failure| self.explain(&session.server, failure))?;
        loan.close();
        let [repeated, hidden] = [0_usize, 1]
            .map(|index| one_line(rows.try_get(index).ok().flatten().unwrap_or_default()));
        let rows = judge_rows(&repeated, &hidden);
        let text = |index: usize| row.try_get(index).ok().flatten().unwrap_or_default();
        let number = |index| text(index).parse().unwrap_or(0);
        // With one host, replicas never move to a standby by themselves, and an asynchronous one may only serve reads.
        let has_several_hosts = settings.hosts.len() > 1;
        let standbys = has_several_hosts.then(|| judge_standbys(text(0) == "t", text(1)));
        let connections = judge_connections(text(2), number(3), number(4));
        Ok(standbys.into_iter().chain([connections, rows]).collect())
    }
}

fn judge_rows(repeated: &str, hidden: &str) -> Finding {
    let verdict = match (repeated, hidden) {
        ("", "") => Ok("no service has more than one".to_owned()),
        ("", tables) => Err(format!(
            "this user cannot tell whether a service has a second row in {tables}, which would give it two leaders: run this check \
             once as a user that can read all these tables"
        )),
        (services, _) => Err(format!(
            "these services have a row in several tables, and can have two leaders: {services}. Run this check with --name to see \
             the fix for each"
        )),
    };
    ("rows", verdict)
}

fn judge_standbys(waits_for_standby: bool, asynchronous: &str) -> Finding {
    let risk = "can lose writes, which can result in two leaders";
    let verdict = match (waits_for_standby, asynchronous) {
        (true, "") => Ok("commits wait for a synchronous standby".to_owned()),
        (true, names) => Err(format!(
            "the address names several hosts, and these standbys are asynchronous: {names}. A failover to one of them {risk}: \
             make sure that only a synchronous standby is promoted, and remove the other hosts from the address"
        )),
        (false, _) => Err(format!(
            "the address names several hosts, but synchronous_standby_names is empty, so each standby is asynchronous. A failover \
             {risk}: make the standby synchronous, or remove it from the address"
        )),
    };
    ("standbys", verdict)
}

fn judge_connections(setting: &str, total: i64, free: i64) -> Finding {
    let count = format!("{} of {total} are free", free.max(0));
    let verdict = match free < MIN_FREE.max(total / 10) {
        false => Ok(count),
        true => Err(format!(
            "only {count}, and each job keeps one on each of up to four machines: raise {setting}, or connect through pgbouncer \
             with pool_mode = transaction"
        )),
    };
    ("connections", verdict)
}

create table if not exists fence (job text primary key, token bigint not null);

-- The key of the advisory lock that all transactions of one job and token share.
create or replace function fence_label(my_job text, my_token bigint) returns bigint
language sql as $$
  select hashtextextended(concat_ws(' ', current_database(), 'fence'::regclass::oid, my_job), my_token)
$$;

-- Holds the job's row until the transaction ends, so that no successor can claim it meanwhile.
-- Both functions avoid a table scan, which would make serializable transactions of different jobs conflict.
create or replace function check_fence(my_job text, my_token bigint) returns void
language plpgsql set enable_seqscan = off as $$
begin
  -- Queue behind a waiting claim, which the row lock alone would overtake.
  perform pg_advisory_xact_lock_shared(fence_label(my_job, my_token));
  perform from fence where job = my_job and token = my_token for share;
  if not found then
    raise 'token % does not hold the fence of job %: a newer leader has claimed it, or claim_fence was not called', my_token, my_job;
  end if;
  if current_setting('idle_in_transaction_session_timeout') = '0' then
    set local idle_in_transaction_session_timeout = '10s';
  end if;
end $$;

-- Raises the job's token, and terminates the sessions that hold its row under an older token.
create or replace function claim_fence(my_job text, my_token bigint) returns void
language plpgsql set enable_seqscan = off set lock_timeout = '100ms' as $$
declare
  deadline timestamptz := clock_timestamp() + interval '15s';
begin
  while clock_timestamp() < deadline loop
    begin
      insert into fence values (my_job, my_token) on conflict do nothing;
      perform pg_advisory_xact_lock(fence_label(job, token)) from fence where job = my_job and token < my_token;
      update fence set token = my_token where job = my_job and token < my_token;
      perform check_fence(my_job, my_token);
      return;
    exception when lock_not_available then
      begin
        perform pg_terminate_backend(pid) from fence, pg_locks
        where job = my_job and token < my_token and locktype = 'advisory' and mode = 'ShareLock'
          and (classid::bigint << 32 | objid::bigint) = fence_label(job, token);
      exception when insufficient_privilege then
        raise warning 'waiting for the former leader of job %: use one role on all nodes, or grant pg_signal_backend', my_job;
        set local lock_timeout = '15s'; -- to stay in the queue
      end;
    end;
  end loop;
  raise 'the fence of job % is still locked after 15 s: look for a transaction in pg_stat_activity or pg_prepared_xacts', my_job;
end $$;

-- Every table named streamraft_registers, and what this user can do with it. It needs the variable `path`, which holds the search_path.
select *, may_read and (is_on_path or is_plain) as is_visible from (
  select c.oid, nspname, quote_ident(nspname) as space, format('%I.%I', nspname, relname) as name, name_column,
    nspname = any(path) as is_on_path, relkind in ('r', 'p') as is_table,
    has_schema_privilege(n.oid, 'usage') and has_any_column_privilege(c.oid, 'select') as may_read,
    has_any_column_privilege(c.oid, 'insert') and has_any_column_privilege(c.oid, 'update') as may_write,
    -- A policy can hide the row. Triggers and the like would run a stranger's code with the rights of this role.
    not row_security_active(c.oid) and (pg_get_userbyid(relowner) = current_user or (
      not (relhastriggers or relhasrules or relhassubclass) and relchecks = 0 and relnatts = 3 and has_plain_types
      and not exists (select from pg_index where indrelid = c.oid and not indisprimary)
      and not exists (select from pg_statistic_ext where stxrelid = c.oid))) as is_plain
  from pg_class c join pg_namespace n on n.oid = relnamespace, lateral (
    select count(*) as width, min(attnum) filter (where attname = 'name') as name_column,
      bool_and(atttypid in ('text'::regtype, 'bytea'::regtype)) as has_plain_types
    from pg_attribute where attrelid = c.oid and attname in ('name', 'version', 'value')) a
  where relname = 'streamraft_registers' and relpersistence <> 't' and width = 3
    and (relkind in ('r', 'p') or relkind in ('v', 'f') and nspname = any(path))) candidates
order by is_table desc, array_position(path, nspname), oid

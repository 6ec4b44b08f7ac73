-- For `streamraft check`: the services that have a row in several tables, and the tables that this user cannot look into.
do $$
declare
  path name[] := array(select it from unnest(current_schemas(false)) it where it !~ '^pg_');
  all_rows text; hidden text; repeated text;
begin
  select string_agg(format('select name::text, %L::text as place from %s', name, name), ' union all ') filter (where is_visible),
    string_agg(name, ', ') filter (where not is_visible)
    into all_rows, hidden from ({tables}) t where is_table;
  if all_rows is not null then
    execute 'select string_agg(line, ''; '') from (select to_json(name)::text || '' in '' || string_agg(place, '' and '' order by place) as line '
      'from (' || all_rows || ') r group by name having count(*) > 1 order by name) lines' into repeated;
  end if;
  perform set_config('streamraft.repeated', coalesce(repeated, ''), true), set_config('streamraft.hidden', coalesce(hidden, ''), true);
end $$;
select current_setting('streamraft.repeated'), current_setting('streamraft.hidden');
rollback

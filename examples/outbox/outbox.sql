-- Your application inserts a row here, in the same transaction as the change that the row announces.
create table if not exists outbox (id bigint generated always as identity primary key, payload text not null);

-- The run of the server, with the database and the sequence in it, that revisions were last given by. The row stays locked until the
-- transaction ends, also where it is as it was.
INSERT INTO kv_meta (name, value) VALUES ('revision_run',
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint
    # (SELECT oid::bigint << 31 FROM pg_database WHERE datname = current_database())
    # ('kv_revision'::regclass::oid::bigint << 16))
ON CONFLICT (name) DO UPDATE SET value = excluded.value WHERE kv_meta.value <> excluded.value

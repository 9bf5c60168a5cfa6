-- Records the incarnation of the server, database and sequence that last allocated revisions. The
-- row stays locked until the transaction ends, even if it is unchanged.
INSERT INTO kv_meta (name, value) VALUES ('revision_run',
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint
    # (SELECT oid::bigint << 31 FROM pg_database WHERE datname = current_database())
    # ('kv_revision'::regclass::oid::bigint << 16))
ON CONFLICT (name) DO UPDATE SET value = excluded.value WHERE kv_meta.value <> excluded.value

SELECT objid::int, virtualtransaction FROM pg_locks
WHERE locktype = 'advisory' AND granted AND objsubid = 2 AND classid = 'kv'::regclass AND objid <> 0
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())

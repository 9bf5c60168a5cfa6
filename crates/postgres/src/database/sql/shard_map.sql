-- Returns one row for each placement of a shard of kv, with the colocated shard of kv_requests.
SELECT entries.shardminvalue::int, entries.shardmaxvalue::int, entries.shardid, records.shardid,
    nodename, nodeport, (hasmetadata AND metadatasynced) OR groupid = 0,
    (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'kv'::regclass),
    -- Whether the transaction that wrote the placement still holds its locks.
    placement.xmin = ANY (ARRAY(SELECT transactionid FROM pg_locks WHERE locktype = 'transactionid' AND pid <> pg_backend_pid()))
FROM pg_dist_shard AS entries
JOIN pg_dist_placement AS placement USING (shardid)
JOIN pg_dist_node USING (groupid)
LEFT JOIN pg_dist_shard AS records ON records.logicalrelid = 'kv_requests'::regclass
    AND (records.shardminvalue, records.shardmaxvalue) = (entries.shardminvalue, entries.shardmaxvalue)
WHERE entries.logicalrelid = 'kv'::regclass AND noderole = 'primary' AND isactive

-- Returns one row for each placement of a shard of kv, with the colocated shard of kv_requests.
SELECT entries.shardminvalue::int, entries.shardmaxvalue::int, entries.shardid, records.shardid,
    nodename, nodeport, partition.colocationid::bigint,
    (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'kv'::regclass),
    -- Whether the idempotency records from before the switch have expired.
    extract(epoch FROM clock_timestamp() - marker.applied_on::timestamptz) > $1,
    -- Whether the shard existed when those records were last copied, which rewrites the marker.
    age(records.xmin) >= age(marker.xmin)
FROM pg_dist_shard AS entries
JOIN pg_dist_partition AS partition USING (logicalrelid)
JOIN pg_dist_placement AS placement USING (shardid)
JOIN pg_dist_node USING (groupid)
JOIN refinery_schema_history AS marker ON marker.name = $2
LEFT JOIN (
    SELECT shard.xmin, shardid, shardminvalue, shardmaxvalue, colocationid, groupid
    FROM pg_dist_shard AS shard JOIN pg_dist_partition USING (logicalrelid) JOIN pg_dist_placement USING (shardid)
    WHERE logicalrelid = 'kv_requests'::regclass
) AS records ON (records.shardminvalue, records.shardmaxvalue, records.colocationid, records.groupid)
    = (entries.shardminvalue, entries.shardmaxvalue, partition.colocationid, placement.groupid)
WHERE entries.logicalrelid = 'kv'::regclass AND noderole = 'primary' AND isactive

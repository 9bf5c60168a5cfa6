-- Returns the three reasons for which requests may have to use the coordinator (`Doubt` in map.rs).
SELECT
    to_regprocedure((SELECT relnamespace::regnamespace FROM pg_class WHERE oid = 'kv'::regclass) || '.kv_lease(bigint[])') IS NULL,
    (SELECT min(nodename || ':' || nodeport) FROM pg_dist_node WHERE noderole = 'primary' AND isactive AND groupid > 0 AND NOT hasmetadata),
    EXISTS (SELECT FROM pg_dist_node WHERE nodeisclone)

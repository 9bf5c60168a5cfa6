-- The guard of routing/mod.rs. Citus copies it to every worker, including later ones. It runs with the
-- rights of the tables' owner, because only the owner may lock a shard. Every name and operator is
-- qualified, which protects against the caller's search_path at a lower cost than setting one.
CREATE OR REPLACE FUNCTION kv_enter(shard bigint) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS $$
DECLARE
    -- Mode 5 is a share lock. An expression is cheaper than PERFORM.
    is_locked boolean := pg_catalog.lock_shard_metadata(5, ARRAY[shard]) IS NOT NULL;
BEGIN
    -- This query takes a new snapshot, so it sees a move that the lock has waited for.
    PERFORM FROM pg_catalog.pg_dist_placement WHERE shardid OPERATOR(pg_catalog.=) shard
        AND groupid OPERATOR(pg_catalog.=) (SELECT groupid FROM pg_catalog.pg_dist_local_group);
    IF NOT (FOUND AND is_locked) THEN
        RAISE 'the shard % is not on this worker', shard USING ERRCODE = 'KV001';
    END IF;
    RETURN true;
END $$;

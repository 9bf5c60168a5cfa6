-- The guard of routing/mod.rs. Citus copies it to every worker, including later ones. It runs with the
-- rights of the tables' owner, because only the owner may lock a shard.
CREATE FUNCTION kv_enter(shard bigint) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Mode 5 is a share lock.
    PERFORM lock_shard_metadata(5, ARRAY[shard]);
    -- This query takes a new snapshot, so it sees a move that the lock has waited for.
    PERFORM FROM pg_dist_placement WHERE shardid = shard AND groupid = (SELECT groupid FROM pg_dist_local_group);
    IF NOT FOUND THEN
        RAISE 'the shard % is not on this worker', shard USING ERRCODE = 'KV001';
    END IF;
    RETURN true;
END $$;
GRANT EXECUTE ON FUNCTION kv_enter TO PUBLIC;

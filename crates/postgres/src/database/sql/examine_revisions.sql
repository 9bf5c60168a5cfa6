-- Returns how far the revision sequence is behind the entries. A sample is enough, because a
-- sequence that was not copied with the entries is behind nearly all of them.
SELECT greatest(max(revision) - (SELECT last_value FROM kv_revision), 0)::bigint
FROM (SELECT revision FROM kv LIMIT 10000) AS some

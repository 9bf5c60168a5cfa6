-- The form of page_values_at.sql for a distributed table. Citus cannot choose shards from a join,
-- whereas a cached plan on a plain table could evaluate the whole filter for each key.
SELECT kv.key, kv.value, kv.media_type
FROM unnest($1::text[], $2::bigint[]) AS seen (key, revision) JOIN kv ON kv.key = seen.key AND kv.revision = seen.revision
WHERE kv.key = ANY($1)

SELECT kv.key, kv.value, kv.media_type
FROM unnest($1::text[], $2::bigint[]) AS seen (key, revision) JOIN kv ON kv.key = seen.key AND kv.revision = seen.revision

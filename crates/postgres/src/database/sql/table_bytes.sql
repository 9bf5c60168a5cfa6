SELECT sum(pg_total_relation_size(name))::bigint
FROM unnest(ARRAY['kv', 'kv_requests', 'kv_changes', 'kv_commits']::regclass[]) AS name

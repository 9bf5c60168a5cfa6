-- How far the sequence is behind the entries. Where they were copied without it, it is behind nearly all: so a part of them tells.
SELECT greatest(max(revision) - (SELECT last_value FROM kv_revision), 0)::bigint
FROM (SELECT revision FROM kv LIMIT 10000) AS some

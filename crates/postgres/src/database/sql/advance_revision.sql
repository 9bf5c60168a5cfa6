-- Never move the sequence backward, because a writer may have allocated revisions since it was
-- read.
SELECT setval('kv_revision', greatest($1::bigint, last_value)) FROM kv_revision WHERE last_value < $1::bigint OR NOT is_called

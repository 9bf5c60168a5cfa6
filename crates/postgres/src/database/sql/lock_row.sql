-- Unlike FOR UPDATE, this waits for Citus's lock on the shard before it chooses a worker. The transaction
-- would otherwise keep its connection to a worker that is replaced meanwhile, and write there.
UPDATE kv SET prior = prior WHERE key = $1

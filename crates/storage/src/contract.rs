//! The contract that every backend must satisfy. The conformance suite cites these clauses by
//! number and lists them in `clauses.rs`.
//!
//! **Atomicity and order**
//! - C1. A batch is atomic, both for concurrent readers and across a crash.
//! - C2. Batches have the same outcomes as if [`kvstore_types::evaluate`] had evaluated them one at
//!   a time. If one batch was acknowledged before another was submitted, it comes first in that
//!   order.
//! - C3. Scans in both directions order keys by their bytes.
//!
//! **Reading**
//! - C4. A linearizable read sees every write that was acknowledged before the read started. No
//!   read sees part of a batch.
//! - C5. A page is read from one snapshot. It contains at most `limit` entries, and ends early if
//!   it reaches its size limit or its scan limit. It contains at least one entry unless it reaches
//!   the end of the range or the scan limit. `next` is set if and only if the range may contain
//!   more entries.
//! - C6. Following `next` from page to page never skips or repeats a key that exists during the
//!   whole scan.
//! - C7. A scan applies its start, end, prefix and filter together. Start and end are inclusive,
//!   and a filter matches literally. A filtered page ends at the scan limit even if it is still
//!   empty, and its `next` is the position reached.
//! - C8. A header-only read returns the same header as a full read, and no value.
//! - C9. A multi-key read returns results from one snapshot, in the order of the requested keys.
//! - C37. `read_values_and_headers` and `read_retained` return the same entries as `read_many`. They
//!   omit only values over 4 KiB that are not needed.
//!
//! **Conditions**
//! - C10. Conditions are checked at the point where writes are serialized. If several writers race
//!   with the same condition, at most one succeeds.
//! - C11. A failed condition fails its whole batch and no other batch. The outcome lists each
//!   failed item with its current entry.
//!
//! **Versions and revisions**
//! - C12. The version starts at 1, increases by one with each update, and starts at 1 again after a
//!   delete.
//! - C13. All items of a batch share one revision. Revisions are never reused, and they increase
//!   strictly for each key, even if the key is deleted and recreated. A store that replaces another
//!   one does not reuse that store's revisions either, because the first write to a new or restored
//!   store gets a revision that is derived from the time. Until then, a new store is at revision 0.
//!   A single node also derives the revision of its first write after each start from the time,
//!   because its data directory may be an older copy.
//! - C14. Revisions and timestamps continue to increase after the store is reopened.
//! - C15. A batch in which every item is either a check or a delete of a missing key is
//!   `Unchanged`, unless it has an idempotency key.
//!
//! **Store clock**
//! - C16. `updated_at` increases with every update, regardless of the system clock. `created_at`
//!   does not change until the key is deleted.
//! - C17. Once the store clock reaches `expires_at`, every read and write treats the key as
//!   missing. A put without a TTL clears an existing expiry, and `Mutation::Update` preserves it.
//!   The store clock moves back only if the system clock jumped far ahead, while the store was
//!   running or stopped, and is corrected within an hour.
//! - C18. Reclaiming an expired entry has no effect that a caller can observe, and never removes a
//!   later entry with the same key.
//!
//! **Idempotency**
//! - C19. A retry with the same idempotency key and the same mutations returns the original outcome
//!   and changes nothing.
//! - C20. Different mutations with the same idempotency key result in `IdempotencyMismatch`. An
//!   applied batch is recorded even if it changed nothing.
//! - C21. Idempotency records survive reopening the store, take effect even between two batches of
//!   the same commit group, and expire after 24 hours on the store clock. The limit on their total
//!   size removes only records that are at least ten minutes old, and rejects no write.
//!
//! **Durability and outcomes**
//! - C22. A write is reported as applied only once it is durable, which means that it survives a
//!   crash of the process or the machine.
//! - C23. An error indicates whether the write may have been applied. If `is_not_applied` returns
//!   `true`, it certainly was not. After `Unknown`, either is possible. The store never retries a
//!   write.
//! - C24. Values of every size, from empty to the maximum, are returned byte for byte. Keys are
//!   preserved up to their maximum length.
//! - C25. After `shutdown`, writes are rejected as not applied. All acknowledged writes are present
//!   when the store is reopened.
//!
//! **Checkpoints**
//! - C26. A checkpoint contains every write that was acknowledged before it was requested, and
//!   never contains part of a batch. Later writes do not modify it. A store that cannot create
//!   checkpoints has no `Maintenance`, or returns `NotSupported`.
//!
//! **Restoring**
//! - C27. A restore batch has the outcome that [`kvstore_types::evaluate_restore`] determines. Its
//!   entries are restored exactly and atomically, and only if the store's last revision is the
//!   expected one. Later revisions and timestamps exceed the highest restored values. A retry
//!   changes nothing and returns the same outcome, as long as at least one of its entries is still
//!   stored.
//!
//! **Media types and checks**
//! - C28. Every read returns the value's media type, including a header-only read.
//! - C29. The condition of a check item is true at the instant when its batch is applied. A check
//!   does not change the key's value, version or revision.
//!
//! **Change feed**
//! - C30. A reader of the change feed sees every write and removal after its cursor exactly once,
//!   in commit order and in complete batches. It never sees a change that is not yet visible to
//!   reads or that a crash could undo. A cursor stays valid across restarts and advances even if no
//!   change matches. A cursor is rejected if its changes are no longer retained or if it belongs to
//!   a different history. A store without a change feed returns `NotSupported`. Some stores order
//!   revisions only per key. For such a store, commit order means that all nodes report the same
//!   order, that this order follows the history of each key, and that write A comes before write B
//!   if A was acknowledged before B began. The write of a [message](crate::is_message_key) may be
//!   visible only in the change feed.
//! - C36. `latest_revision` is at least the revision of every write that its node has read, and is
//!   below the revision of every write that begins later, on any node and for any key.
//!
//! **Patches**
//! - C31. A patch is applied to the value that is current when its batch is applied, so no update
//!   is lost. If the patch cannot be applied to that value, or requires a value and the key is
//!   missing, it fails its whole batch and no other batch. The outcome lists each such item.
//!
//! **Access**
//! - C32. Reads, writes and conditions treat the access document (the entry that holds the tokens,
//!   stored under the empty key) like any other entry, but range scans never return it.
//!
//! **Sequential reads and deadlines**
//! - C33. `read_each` visits the values of the requested keys in order, as individual reads would
//!   return them. It may stop early, but it visits at least one key. It stops as soon as `visit`
//!   returns `false`. `start_read` returns the same entry as `read`.
//! - C34. A TTL has millisecond precision. A write may give an absolute deadline instead of a
//!   duration. If the deadline is later than the timestamp of the write, the entry expires exactly
//!   at the deadline. Otherwise, it expires one microsecond after the write.
//!
//! **Snapshots**
//! - C35. If a store provides a snapshot, all reads of it see the same writes. Those include every
//!   write that an earlier read on the same node has seen. A snapshot does not delay writes.
//! - C40. All reads of a lasting snapshot judge expiry by the time at which it was taken, even if an
//!   entry has expired and was written again since.
//!
//! **Turns on keys**
//! - C38. A turn changes the outcome of no read or write. It delays neither reads nor the writes of
//!   its own node, and it delays other writes only for a limited time, even if its node hangs.
//!
//! **Traces of writes**
//! - C39. If a store supports `read_last_writes`, each put or delete that changes a key also changes
//!   the revision that it reports for that key. A batch that only checks the key does not.
//!
//! **Stores with shards**
//!
//! A store that sends requests to its shards (`Store::shards`) has no change feed (C30) and no
//! `common_snapshot`. It also weakens these clauses:
//! - C17 holds if a clock is set back only for entries that have been seen expired for a second.
//! - C20 detects different mutations only if both batches have the same smallest key.
//! - C27 may not notice a write that another node makes within a second of a restore.
//! - C36 does not hold, because nodes allocate revisions in blocks (`revision_boundary`).
//!
//! **Engines**
//! - E1. `apply` applies the batches of a commit group in order, as one atomic write. A read error
//!   fails one batch, and a write error fails all of them.
//! - E2. Metadata values that `set_stamp` stores are updated atomically with the timestamp, and
//!   `meta` returns them after the engine is reopened.
//! - E3. A checkpoint can be opened as an engine with the same contents.

//! The contract that every backend keeps. The conformance suite cites these clauses by number, and lists them in `clauses.rs`.
//!
//! **Atomicity and order**
//! - C1. A batch is applied as a whole or not at all, for every reader and across a crash.
//! - C2. Outcomes of batches are as if they had been evaluated one at a time by [`kvstore_types::evaluate`], in an order in which
//!   a batch acknowledged before another was submitted comes first.
//! - C3. Keys are ordered by their bytes, in scans of both directions.
//!
//! **Reading**
//! - C4. A linearizable read sees every write acknowledged before it began, and no read sees part of a batch.
//! - C5. A page is one snapshot. It holds at most `limit` entries; it ends early at its byte and scan budgets; it holds at least
//!   one entry unless the range ends or the scan budget does. `next` is there exactly where the range may hold more.
//! - C6. Pages that follow each other by `next` neither skip nor repeat a key that exists throughout.
//! - C7. Start, end, prefix and filter restrict a scan together; start and end are inclusive. A filter compares texts as they are. A page that
//!   it leaves empty ends at the scan budget too, and its `next` is the place reached.
//! - C8. A header-only read gives the same header as a full read, and no value.
//! - C9. A read of many keys answers in the order of the keys, from one snapshot.
//!
//! **Conditions**
//! - C10. Conditions are decided where the write is ordered: of writers that race with the same condition at most one is applied.
//! - C11. One failed condition fails its whole batch and no other; the answer names each failed item with the entry as it is.
//!
//! **Versions and revisions**
//! - C12. The version is 1 at creation, one more at each update, and 1 again after a delete.
//! - C13. The revision is shared by a batch's items, never reused, and strictly increasing per key, across delete and re-creation.
//! - C14. Revisions and stamps go on increasing after a reopening.
//! - C15. A batch of deletes of absent keys, and of checks, is `Unchanged`, unless it has an idempotency key.
//!
//! **Store time**
//! - C16. `updated_at` grows at every update, whatever the clock does; `created_at` stays until the key is deleted.
//! - C17. From the moment store time reaches `expires_at`, the key is absent to every read and every write; a put without a time
//!   to live clears an earlier expiry, and an update leaves it. Store time goes back only where the clock was wrong at a start, and is set right within an hour.
//! - C18. Reclaiming an expired entry changes nothing that a caller can see, and never removes a later entry of the same key.
//!
//! **Idempotency**
//! - C19. A repeat under the same idempotency key and the same mutations gets the first answer and changes nothing.
//! - C20. Other mutations under the same key are `IdempotencyMismatch`. What was applied is remembered, also where it changed nothing.
//! - C21. Records survive a reopening, count between two members of one group, and end after 24 hours of store time.
//!
//! **Durability and outcomes**
//! - C22. An applied outcome is given only after the write is durable: it survives a crash of the process and of the machine.
//! - C23. An error says whether the write was applied: `is_not_applied` is certain; `Unknown` may be either; nothing is retried.
//! - C24. Values come back byte for byte, from empty to the largest, and keys to their full length.
//! - C25. After `shutdown` writes are refused as not applied, and what was acknowledged is there after reopening.
//!
//! **Copies**
//! - C26. A checkpoint holds every write acknowledged before it was asked for, and of each batch all or nothing; it lies still while
//!   writes go on. A store that can't make one says `NotSupported`.
//!
//! **Restoring**
//! - C27. A batch of entries is restored as [`kvstore_types::evaluate_restore`] decides: exactly as they were, all or none, and only
//!   into a store whose last revision is the one expected. Revisions and stamps go on from the greatest of them. A repeat changes
//!   nothing and gets the same answer, as long as one of its entries is stored still.
//!
//! **Media types and checks**
//! - C28. A value's media type comes back with it, in every read, and with a header alone.
//! - C29. A check holds at the moment at which its batch is applied, and changes nothing of its key, neither value, version nor revision.
//!
//! **Changes**
//! - C30. Whoever reads the changes after a place learns of every write and every removal once, in the order of their commits, batches
//!   whole, and of nothing that reads don't show or a crash can take. A place outlives restarts, and moves on where nothing matches; one
//!   whose changes are not kept any more, or of another history, is refused. A store that keeps no changes says `NotSupported`.
//!
//! **Patches**
//! - C31. A patch is made of the value that is there at the moment at which its batch is applied, so none is lost. One that does not fit that
//!   value, or finds none, fails its whole batch and no other; the answer names each such item.
//!
//! **Access**
//! - C32. The access document is an entry like others to reads, writes and conditions on its key, and no range holds it.
//!
//! **Values in turn, and deadlines**
//! - C33. `read_each` shows the values of the first keys, one at least, in their order and as single reads would, and none after `show`
//!   has declined.
//! - C34. A time to live is exact to the millisecond. A deadline is the expiry as it is, unless that is not later than the write's stamp:
//!   then the entry expires a microsecond after it.
//!
//! **Engines**
//! - E1. `apply` takes a group in order, as one atomic write; a read error fails one member, a write error all.
//! - E2. `meta` values change in one write with the stamp, and are read back after a reopening.
//! - E3. A checkpoint opens as an engine with the same contents.

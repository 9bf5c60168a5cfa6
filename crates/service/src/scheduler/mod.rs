//! Runs optimistic transactions, which Redis commands and the requests on collections use.
//!
//! A transaction is a closure on a [view](kvstore_structures::TransactionView), and the keys that it
//! declares. Commands that do not write [run without locks](crate::transactions) instead, and plain puts
//! of unlocked keys go straight to the store (`writes.rs`).
//!
//! An *async worker* is a runtime thread that must not block, and "thread" alone means a blocking
//! thread. A *read barrier* waits until a cluster node has applied every acknowledged write.
//!
//! 1. **Lock.** `Scheduler` locks the transaction's keys on this node, or lets it wait for
//!    them in arrival order (`KeyLocks`).
//! 2. **Group.** Transactions that leave the lock queue together and share keys form a queued
//!    [group]. Short ones that are ready at the same time are merged into a combined group.
//! 3. **Read.** The group reads the declared keys into a view. This may wait for the disk, so a
//!    cache miss on a declared key repeats nothing.
//! 4. **Execute.** The closures run in order, and one that fails or is interrupted is rolled back.
//!    The `SchedulingMode` of each `Transaction` says whether they need a thread. On a remote
//!    store, scripts guess their undeclared keys, and one read verifies that (`group/guessing.rs`).
//! 5. **Commit.** All writes form one batch, on the condition that the keys that were read are
//!    unchanged. Writes outside transactions, including the batches that followers forward, first
//!    wait for the locks at the write gate (`state.rs`). A conflict therefore needs a write that
//!    has passed that gate already, or one that another node commits itself.
//!
//! Steps 3 to 5 are one attempt (`group/attempt.rs`). It gives each transaction one outcome, from
//! which `transaction.rs` chooses the next step. A transaction that runs again starts from the
//! beginning of its closure.
//!
//! | Outcome | Cause | Next step |
//! |---|---|---|
//! | `Committed` | The batch is durable, or nothing had to be written. | Reply. |
//! | `Conflict` | A condition failed, so nothing was written. | Retry with the locks held, separately if the group is combined. A transaction gives up if its own keys have conflicted more often than it allows. |
//! | `NeedsThread` | On an async worker, the transaction needs a listing, or an undeclared key or a collection's page that is not in memory. Or it has a time limit, and its group used up its own before the transaction began. | Requeue for a thread, where reads may block. |
//! | `TooSlow` | A script or a command on a paged collection passed its time limit: 1 ms on an async worker, or 100 ms for a group of several transactions on a thread. | Requeue for a thread. If it was on one, requeue as a single transaction, where only the 5 s limit of `resp` can fail it. |
//! | `MissingLocks` | The transaction used an undeclared key that is locked. | Declare that key, and requeue. |
//! | `Invalidated` | A guess was wrong, another transaction's writes were dropped from the batch, or the group skipped its read barrier and has nothing to commit. | Retry. |
//! | `CannotShare` | The group reached a size limit or has a bulk delete, or a combined group needs a thread or would turn a small transaction into a bulk write. | Separate. |
//! | `CacheFull` | The batch must wait for the eviction job (`admission/cache/`). | Separate. A single transaction gives up its locks, waits, and starts again. |
//! | `Overdue` | The transaction has waited or retried for 10 s. | Fail, or give up if it has conflicted. |
//! | `Failed` | The transaction's own read failed on a thread. | Fail. |
//! | `GroupFailed` | The group's read or commit failed. | Separate after a full disk, a lack of memory or corruption, unless the group is single. Otherwise fail, but separate the combined transactions that wrote nothing. |
//!
//! A requeued transaction returns to its old place in the lock queue. The rest of its group commits
//! first, which is safe because a connection has only one transaction at a time. Separated
//! transactions keep their locks and their order. A combined group becomes its original groups
//! (`Split`), and the transactions of a queued group run one after another (`RunOneByOne`). A full
//! disk accepts a batch that only deletes, pops or trims (`admission/low_space/`), so in the end only
//! the transactions that add data fail.
//!
//! If a transaction gives up or fails, its caller chooses a fallback. A write that may have been
//! applied is never repeated. A group that conflicts can ask the store for a turn on its keys, during
//! which the writes of other nodes wait (`group/turn.rs`). A cluster's leader grants a turn by
//! lending its locks (`leader_locks.rs`).

mod group;
mod key_locks;
mod leader_locks;
pub(crate) mod manager;
mod returning_clients;
pub(crate) mod spec;
pub(crate) mod state;
pub(crate) mod threads;
pub(crate) mod transaction;
pub(crate) mod watched_keys;
pub(crate) mod writes;

pub(crate) use self::manager::Scheduler;

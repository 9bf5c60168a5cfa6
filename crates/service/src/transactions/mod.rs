//! Optimistic transactions, and the life of a Redis command.
//!
//! `resp` collects the commands that have arrived on a connection. If none of them writes, they run
//! as a read without locks. If that read has to wait for a *page*, which is one stored piece of a
//! large collection, the read starts again afterward (`reads.rs`). Plain puts of unlocked keys go
//! straight to the store. Anything else becomes one *job*: a closure, and the keys that it
//! declares.
//!
//! A *view* holds the entries that jobs have read and their pending writes. An *async worker* is a
//! runtime thread that must not block, and a *thread* below means a blocking thread. A *read
//! barrier* waits until a cluster node has applied every acknowledged write.
//!
//! 1. **Lock.** The job locks its keys on this node, or waits for them in arrival order.
//! 2. **Bundle.** A *bundle* is a list of jobs that share one read and one commit. Jobs that leave
//!    the lock queue together and share keys form a *queued* bundle, and a bundle of one job is
//!    *single*. Short bundles that are ready at the same time are merged into one *combined* bundle
//!    (`bundling.rs`).
//! 3. **Read.** The bundle reads the declared keys into a view. This may wait for the disk, so a
//!    cache miss on a declared key repeats nothing.
//! 4. **Run.** The closures run in order, and one that fails or is interrupted is rolled back. A
//!    job's `JobMode` says where. A `Quick` job runs on an async worker unless its values are
//!    large, and a `Trial` job tries that under a time limit. A `Thread` job needs a blocking
//!    thread, and an `Alone` job also needs a single bundle.
//! 5. **Commit.** All writes form one batch, on the condition that the keys that were read are
//!    unchanged. Writes outside transactions, including the batches that followers forward, first
//!    wait for the locks at the write gate (`state.rs`). A conflict therefore needs a write that
//!    has passed that gate already, or one that another node commits itself.
//!
//! Steps 3 to 5 are one *attempt*. It gives each job one outcome, from which `next_step.rs` chooses
//! the next step. A job that runs again starts from the beginning of its closure.
//!
//! | Outcome | Cause | Next step |
//! |---|---|---|
//! | `Committed` | The batch is durable, or nothing had to be written. | Reply. |
//! | `Conflict` | A condition failed, so nothing was written. | Retry with the locks held, separately if the bundle is combined. A job gives up if its own keys have conflicted more often than it allows. |
//! | `NeedsThread` | On an async worker, the job needs a listing, or an undeclared key or a collection's page that is not in memory. Or it has a time limit, and its bundle used up its own before the job began. | Requeue for a thread, where reads may block. |
//! | `TooSlow` | A script or a command on a paged collection passed its time limit: 1 ms on an async worker, or 100 ms for a bundle of several jobs on a thread. | Requeue for a thread. If it was on one, requeue as a single job, where only the 5 s limit of `resp` can fail it. |
//! | `MissingLocks` | The job used an undeclared key that is locked. | Declare that key, and requeue. |
//! | `Invalidated` | Another job's writes were dropped from the batch, or the bundle skipped its read barrier and has nothing to commit. | Retry. |
//! | `CannotShare` | The bundle reached a size limit or has a bulk delete, or a combined bundle needs a thread or would turn a small job into a bulk write. | Separate. |
//! | `Overdue` | The job has waited or retried for 10 s. | Fail, or give up if it has conflicted. |
//! | `Failed` | The job's own read failed on a thread. | Fail. |
//! | `BundleFailed` | The bundle's read or commit failed. | Separate after a full disk, a lack of memory or corruption, unless the bundle is single. Otherwise fail, but separate the combined jobs that wrote nothing. |
//!
//! A *requeued* job returns to its old place in the lock queue. The rest of its bundle commits
//! first, which is safe because a connection has only one job at a time. *Separated* jobs keep
//! their locks and their order. A combined bundle becomes its original bundles (`Split`), and the
//! jobs of a queued bundle run one after another (`RunInTurn`). A full disk accepts a batch that
//! only deletes, pops or trims (`low_space/mod.rs`), so in the end only the jobs that add data
//! fail.
//!
//! If a job gives up or fails, `resp` chooses a fallback (`execution/fallback.rs`). A pipeline
//! allows one retry after a conflict, and is then halved. After a full disk or a limit, its writes
//! run one by one. An `INCR` or `EXPIRE` outside a pipeline also allows one retry. It then becomes
//! a patch, which the store computes while it commits. Other commands retry until they are overdue.
//! A pipeline that has run for 250 ms commits its finished commands, and the rest become new jobs.
//!
//! A script or `MULTI` block is never split, and a write that may have been applied is never
//! repeated. In a cluster, one table decides on which node a job runs (`execution/placement.rs`). A
//! job that must stay on a follower borrows the leader's locks after a conflict
//! (`leader_locks/mod.rs`).
//!
//! # Busy keys
//!
//! A key stays locked until its batch is durable, so its next bundle would miss the store's next
//! commit. A bundle that has waited for its locks therefore passes a `Handover` to the bundles that
//! it releases:
//!
//! - The store postpones its next commit until those bundles have submitted their batches, unless
//!   they may be slow ([`kvstore_types::CommitHold`]). In a cluster they skip the read barrier,
//!   because their commit validates their reads.
//! - If the store is remote, they reuse the pages of collections (`collections/committed_pages.rs`).
//!
//! After a slow commit, the bundle may also wait for its clients' next commands
//! (`returning_clients.rs`).

mod bundle_steps;
#[cfg(test)]
mod busy_key_tests;
mod commit;
mod commit_revisions;
mod concurrent_reads;
mod direct_writes;
mod executor;
#[cfg(test)]
mod fence_tests;
mod group;
mod key_groups;
mod key_locks;
pub(crate) mod leader_locks;
mod lock_queue;
mod manager;
mod next_step;
mod reads;
mod returning_clients;
mod run_jobs;
#[cfg(test)]
mod shared_page_tests;
mod spec;
pub(crate) mod state;
#[cfg(test)]
mod test_store;
#[cfg(test)]
mod tests;
mod threads;
mod transact;
mod transaction;
mod view;

pub use self::{
    commit_revisions::CommitRevisions,
    manager::TransactionManager,
    reads::{InlineRead, ReadObstacle},
    spec::{DeclaredKeys, ReadRequirement, TransactionSpec},
    threads::ReadPool,
    view::{KeyExpiry, TransactionView, error::ViewError, slot::TransactionValue},
};

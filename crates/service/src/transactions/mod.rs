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
//! 3. **Read.** The bundle reads the declared keys into a view. This may wait for the disk, so a cache
//!    miss on a declared key repeats nothing.
//! 4. **Run.** The closures run in order, and one that fails or is interrupted is rolled back. A job's
//!    `JobMode` says where. A `Quick` job runs on an async worker unless its values are large, and a
//!    `Trial` job tries that under a time limit. A `Thread` job needs a blocking thread, and an `Alone`
//!    job also needs a single bundle.
//! 5. **Commit.** All writes form one batch, on the condition that the keys that were read are
//!    unchanged. Writes outside transactions, including the batches that followers forward, first wait
//!    for the locks at the write gate (`state.rs`). A conflict therefore needs a write that has passed
//!    that gate already, or one that another node commits itself.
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
//! A *requeued* job returns to its old place in the lock queue. The rest of its bundle commits first,
//! which is safe because a connection has only one job at a time.
//! *Separated* jobs keep their locks and their order. A combined bundle becomes its original bundles
//! (`Split`), and the jobs of a queued bundle run one after another (`RunInTurn`). A full disk accepts a
//! batch that only deletes, pops or trims (`low_space.rs`), so in the end only the jobs that add data
//! fail.
//!
//! If a job gives up or fails, `resp` chooses a fallback (`execution/fallback.rs`). A pipeline allows
//! one retry after a conflict, and is then halved. After a full disk or a limit, its writes run one
//! by one. An `INCR` or `EXPIRE` outside a pipeline also allows one retry. It then becomes a patch,
//! which the store computes while it commits. Other commands retry until they are overdue. A pipeline
//! that has run for 250 ms commits its finished commands, and the rest become new jobs.
//!
//! A script or `MULTI` block is never split, and a write that may have been applied is never
//! repeated. In a cluster, one table decides on which node a job runs (`execution/placement.rs`). A job
//! that must stay on a follower borrows the leader's locks after a conflict (`leader_locks.rs`).
//!
//! # Busy keys
//!
//! A key stays locked until its batch is durable, so its next bundle would miss the store's next
//! commit. A bundle that has waited for its locks therefore passes a `Handover` to the bundles that it
//! releases:
//!
//! - The store postpones its next commit until those bundles have submitted their batches, unless they
//!   may be slow ([`kvstore_types::CommitHold`]). In a cluster they skip the read barrier, because their
//!   commit validates their reads.
//! - If the store is remote, they reuse the pages of collections (`collections/committed_pages.rs`).
//!
//! After a slow commit, the bundle may also wait for its clients' next commands
//! (`returning_clients.rs`).

mod attempt;
mod bundle;
mod bundling;
#[cfg(test)]
mod busy_key_tests;
mod commit;
mod concurrent_reads;
mod job;
mod key_locks;
pub(crate) mod leader_locks;
mod manager;
mod next_step;
mod reads;
mod returning_clients;
#[cfg(test)]
mod shared_page_tests;
mod slot;
pub(crate) mod state;
#[cfg(test)]
mod test_store;
#[cfg(test)]
mod tests;
mod threads;
mod undo_log;
mod view;
mod view_error;

use std::sync::Arc;

use kvstore_storage::RejectionReason;
use kvstore_types::{Item, Key, Mutation, Patch, WriteBatch, limits::TRANSACTION_KEYS_MAX};

use self::next_step::JobMode;
pub use self::{
    job::{DeclaredKeys, ReadRequirement, TransactionSpec},
    manager::TransactionManager,
    reads::{InlineRead, ReadObstacle},
    slot::TransactionValue,
    threads::ReadPool,
    view::{KeyExpiry, TransactionView},
    view_error::ViewError,
};
use crate::{
    BatchOutcome, Caller, Channel, LongName, Permission, Service, ServiceError, Session,
    admission::low_space::SpaceClaim, change_feed::messages,
};

impl Session<'_> {
    /// Runs a closure as a transaction, retries it after each conflict, and returns when its writes
    /// are durable. If the closure fails, its writes are rolled back. Returns `None` if the retries
    /// are exhausted, in which case nothing was applied.
    ///
    /// # Errors
    /// Fails if the transaction has too many keys or times out, or if the store fails.
    #[inline(always)]
    pub fn transact<T: Send + 'static, E: Send + 'static>(
        &self,
        transactions: &TransactionManager,
        mut transaction: TransactionSpec,
        closure: impl FnMut(&mut TransactionView) -> Result<T, E> + Send + 'static,
    ) -> impl Future<Output = Result<Option<Result<T, E>>, ViewError>> {
        assert!(
            std::ptr::eq(self.caller, &*transaction.caller),
            "the transaction must belong to the session's caller"
        );

        let fits = transaction.keys.len() <= TRANSACTION_KEYS_MAX;

        // A caller must not be able to lock or prefetch keys that it cannot access.
        transaction.keys.retain(|(key, _)| {
            self.caller.may_read(key) || self.caller.check_key(Permission::Write, key).is_ok()
        });

        let mode = if transaction.may_block { JobMode::Trial } else { JobMode::Quick };
        // The job is submitted before the returned future is polled.
        let submitted =
            if fits { Some(transactions.run(transaction, mode, closure)) } else { None };
        async move {
            let submitted = submitted.ok_or(ViewError::TooManyKeys)?;
            Ok(submitted.await?)
        }
    }

    /// Applies a patch instead of a transaction that keeps conflicting. The store computes a patch
    /// at the point where it orders writes, so a patch cannot conflict. Like a transaction, it
    /// publishes no message.
    ///
    /// # Errors
    /// Fails if a permission is missing or the store fails.
    pub async fn patch_key(
        &self,
        key: Key,
        name: Option<LongName>,
        patch: Patch,
    ) -> Result<BatchOutcome, ServiceError> {
        // A write of a key under `pubsub:` is published as a message, unless its batch also has a
        // silence marker. `name` is the original Redis name of a key that had to be shortened.
        let marker = self.silence_marker_if_needed(&key);
        let item = Item { key, mutation: Mutation::Patch(patch), condition: None };
        self.check_item(0, &item)?;

        let name = name.and_then(|name| name.to_item(&*self.store));
        let items = [item].into_iter().chain(marker).chain(name).collect();
        let batch =
            WriteBatch::last_of_each(items).map_err(|_| ServiceError::unexpected_outcome())?;
        self.write_checked(batch, None).await
    }

    /// Commits unconditional puts as one batch, in which the last value for each key wins.
    ///
    /// Returns `false` without writing anything if the puts need a transaction. That is the case if
    /// a key is locked, because bypassing the lock could starve its holder. It is also the case if
    /// a put must be rejected individually, or if a key under `pubsub:` must be stored without
    /// publishing it. For `is_divisible`, see [`TransactionSpec::is_divisible`].
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn put_all(
        &self,
        mut items: Vec<Item>,
        names: &[LongName],
        is_divisible: bool,
    ) -> Result<bool, ServiceError> {
        if !items.iter().all(|item| self.is_plain_put(item))
            || self.transactions.locks.is_any_held(items.iter().map(|item| &item.key))
        {
            return Ok(false);
        }

        items.extend(names.iter().filter_map(|name| name.to_item(&*self.store)));
        let Ok(batch) = WriteBatch::last_of_each(items) else { return Ok(false) };

        let claim = SpaceClaim { class: self.caller.space_class(&batch), is_divisible };
        self.write_ignoring_locks(&Arc::new(batch), claim).await?;
        Ok(true)
    }

    /// Returns whether an item is a permitted, unconditional put that would publish no message.
    fn is_plain_put(&self, item: &Item) -> bool {
        let Mutation::Put { value, .. } = &item.mutation else { return false };
        self.check_value_size(value.len(), None).is_ok()
            && item.condition.is_none()
            && Channel::from_key(&item.key).is_none()
            && self.caller.check_key(Permission::Write, &item.key).is_ok()
    }

    /// Returns the item that keeps the change feed from publishing a write of this key.
    fn silence_marker_if_needed(&self, key: &Key) -> Option<Item> {
        let marker = messages::silence_item_for(key)?;
        self.has_change_feed().then_some(marker)
    }
}

impl Service {
    /// Runs the service's own transaction on one key.
    pub(crate) async fn transact_on_key<T: Send + 'static>(
        &self,
        caller: Arc<Caller>,
        key: Key,
        steps: usize,
        closure: impl FnMut(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let spec = TransactionSpec { steps, ..TransactionSpec::new(caller, [key]) };
        let manager = TransactionManager::new(self.clone());
        let Some(result) = manager.run(spec, JobMode::Trial, closure).await? else {
            return Err(RejectionReason::Contention.into());
        };
        Ok(result?)
    }
}

//! Allocates revisions on the coordinator in *blocks*, for the writes that go to workers. One query
//! for each commit group would make the coordinator the limit again.
//!
//! A key's revisions must still increase, although another node may use a later block. A group whose
//! rows have a higher revision than the block therefore allocates its own.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::Revision;
use tokio::{sync::Mutex, time::timeout};

use crate::{
    boot_instant::BootInstant,
    database::{
        errors::query::{QueryError, response_timeout_error},
        limits::{DATABASE_ATTEMPTS_MAX, REVISION_BLOCK_MAX, REVISION_BLOCK_MS_MAX},
        pool::retried,
        revisions::{RevisionSource, allocated_revisions},
        rows::{CLOCK_MICROS, bigint},
        table::TableContext,
    },
};

const BLOCK_TIME: Duration = Duration::from_millis(REVISION_BLOCK_MS_MAX);

pub(super) struct RevisionBlocks {
    context: Arc<TableContext>,
    /// Locked while a new block is allocated, so that concurrent groups share that query.
    block: Mutex<Block>,
}

#[derive(Default)]
struct Block {
    unused: VecDeque<Revision>,
    /// The number of revisions that have been taken, which sizes the next block.
    taken: usize,
    requested_at: BootInstant,
}

impl RevisionBlocks {
    pub(super) fn new(context: &Arc<TableContext>) -> Self {
        Self { context: Arc::clone(context), block: Mutex::default() }
    }

    /// Returns `count` unused revisions above `floor`, in ascending order.
    pub(super) async fn take(
        &self,
        count: usize,
        floor: Revision,
    ) -> Result<Vec<Revision>, StoreError> {
        // The groups that wait for a hung coordinator must not wait for each other's timeouts too.
        let limit = self.context.main_pool.time_limits().queue_wait;
        let taken = timeout(limit, self.take_or_allocate(count, floor)).await;
        taken.unwrap_or_else(|_| Err(response_timeout_error()))
    }

    /// Makes later writes get revisions above all that the sequence has issued so far.
    pub(super) async fn discard(&self) {
        *self.block.lock().await = Block::default();
    }

    async fn take_or_allocate(
        &self,
        count: usize,
        floor: Revision,
    ) -> Result<Vec<Revision>, StoreError> {
        let mut block = self.block.lock().await;
        if block.unused.len() < count || block.requested_at.elapsed() >= BLOCK_TIME {
            let size = (2 * block.taken).min(REVISION_BLOCK_MAX).max(count);
            let requested_at = BootInstant::now();
            let unused = self.allocate(size, floor).await?.into();
            *block = Block { unused, taken: 0, requested_at };
        }

        if block.unused.front().is_some_and(|lowest| *lowest > floor) {
            block.taken += count;
            return Ok(block.unused.drain(..count).collect());
        }

        // The block is kept for other keys.
        drop(block);
        self.allocate(count, floor).await
    }

    /// Allocates revisions that have never been issued (`revisions.rs`), and reads the saved time.
    async fn allocate(&self, count: usize, floor: Revision) -> Result<Vec<Revision>, StoreError> {
        let TableContext { main_pool, clock, revisions: sequence, .. } = &*self.context;
        let count = bigint(count as u64);
        let checks_key_locks = false;

        for _ in 0..DATABASE_ATTEMPTS_MAX {
            let row = retried!(main_pool, pooled => pooled.query_one(
                &pooled.statements.allocate_revisions,
                &[&count, &checks_key_locks],
            ))?;
            clock.observe_write(clock.read(&row, CLOCK_MICROS)?);

            let revisions = allocated_revisions(&row)?;
            let source = RevisionSource::from_row(&row)?;
            if let Some(&lowest) = revisions.first()
                && lowest > floor
                && sequence.is_verified(source, lowest)
            {
                return Ok(revisions);
            }
            sequence.advance(floor).await.map_err(QueryError::into_store_error)?;
        }
        Err(RejectionReason::Contention.into())
    }
}

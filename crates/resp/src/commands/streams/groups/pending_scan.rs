//! Iterates over the pending entries of a consumer group while a command changes them. The scan
//! reads growing batches, so that a command that stops early reads little.

use kvstore_structures::{Collection, Consumer, ConsumerGroup, PendingEntry};

use crate::{error::CommandError, handler::command::CommandContext};

/// Each batch of a [`PendingScan`] is this many times as long as the previous one.
const BATCH_GROWTH_FACTOR: u64 = 4;

pub(super) struct PendingScan {
    /// The ID at which the next batch starts, or `None` after the last batch.
    from: Option<u128>,
    batch: std::vec::IntoIter<PendingEntry>,
    batch_len: u64,
}

impl PendingScan {
    pub(super) fn new(from: Option<u128>) -> Self {
        Self { from, batch: Default::default(), batch_len: 1 }
    }

    /// Returns the next pending entry of the consumer, or of the whole group without a consumer.
    pub(super) fn next(
        &mut self,
        context: &mut CommandContext<'_>,
        stream: &mut Collection,
        group: &mut ConsumerGroup,
        consumer: Option<&mut Consumer>,
    ) -> Result<Option<PendingEntry>, CommandError> {
        if self.batch.len() == 0
            && let Some(from) = self.from
        {
            context.check_deadline()?;
            self.batch_len = self.batch_len.saturating_mul(BATCH_GROWTH_FACTOR);
            let batch =
                stream.groups(context.view).pending((group, consumer), from, self.batch_len)?;
            self.from = batch.last().and_then(|last| last.id.checked_add(1));
            self.batch = batch.into_iter();
        }

        Ok(self.batch.next())
    }
}

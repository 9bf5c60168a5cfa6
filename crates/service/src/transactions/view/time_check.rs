//! Stops a transaction (*job*) that has worked for too long on the *parts* of a large collection,
//! which are the hidden entries that hold its elements.

use std::time::Instant;

use super::TransactionView;
use crate::ViewError;

/// The clock is read once in this many accesses.
const ACCESSES_PER_TIME_CHECK: u32 = 16;

impl TransactionView {
    /// Counts an access to a part. Fails if the job must move to a thread or has run out of time.
    pub(crate) fn check_time(&mut self) -> Result<(), ViewError> {
        // A bundle is a list of transactions (jobs) that share one commit. A job that uses parts
        // may see the pending writes of earlier jobs, and must wait for the bundle's validation.
        self.usage.may_see_others = true;

        self.parts.accesses = self.parts.accesses.wrapping_add(1);
        if !self.parts.accesses.is_multiple_of(ACCESSES_PER_TIME_CHECK) {
            return Ok(());
        }

        let now = Instant::now();
        let elapsed = now - *self.started.get_or_insert(now);
        if elapsed > self.time_limits().inline && !self.is_on_thread() {
            self.require_thread()?;
        }

        let exceeds_transaction_limit = elapsed > self.time_limits().transaction;
        let delays_other_jobs = self.time_limit.is_some_and(|limit| now >= limit);
        if exceeds_transaction_limit || delays_other_jobs {
            Err(ViewError::TimedOut)
        } else {
            Ok(())
        }
    }
}

//! Commits records to the open database (a `DatabaseGeneration`). A *group* is the batches that
//! share one sync. `commit_group` evaluates them into one record, and `commit` passes that record
//! to the log, which syncs it and then has `apply.rs` make it visible.

use kvstore_storage::{EngineError, deliberate_bug};
use kvstore_types::{Outcome, Timestamp};

use super::database::DatabaseGeneration;
use crate::{
    commit::evaluate_group::{GroupEvaluation, evaluate_group},
    engine::WriteProposal,
    log::commit_record::CommitRecord,
    tables::StorageEngine,
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Evaluates and commits a group. The caller must hold the write lock.
    pub(super) fn commit_group(
        &self,
        group: &[WriteProposal],
        proposed_stamp: Timestamp,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        // This is `None` if disk space need not be checked, for example because there is plenty.
        let mut space = self.space_budget(group);
        let GroupEvaluation { outcomes, mut record, decided_at } =
            evaluate_group(self, group, proposed_stamp, |proposal| {
                self.log.check_receipts(&proposal.batch)?;
                match &mut space {
                    Some(space) => space.admit(proposal),
                    None => Ok(()),
                }
            });

        self.add_receipts(&mut record, group, &outcomes);

        // A cluster also logs a group that changed nothing, because a rejection reveals the
        // leader's time to the client. A later read on another node must not use an earlier time.
        let logs_rejections = self.log.logs_rejections();
        if logs_rejections {
            record.position.stamp = record.position.stamp.max(decided_at);
        }

        if logs_rejections || !record.is_empty() {
            self.commit(record)?;
        }
        Ok(outcomes)
    }

    /// Adds the receipts of the batches that succeeded to the record of their group. A receipt
    /// identifies a request that another cluster node has forwarded.
    fn add_receipts(
        &self,
        record: &mut CommitRecord,
        group: &[WriteProposal],
        outcomes: &[Result<Outcome, EngineError>],
    ) {
        for (WriteProposal { batch, .. }, outcome) in group.iter().zip(outcomes) {
            // A batch without a net effect still has results, as when a pop cancels out a push.
            let Ok(outcome @ (Outcome::Applied(_) | Outcome::Unchanged)) = outcome else {
                continue;
            };
            if batch.receipts().is_empty() {
                continue;
            }
            if deliberate_bug::is_enabled("omits-unchanged-receipts")
                && *outcome == Outcome::Unchanged
            {
                continue;
            }

            self.log.add_receipts(record, batch, outcome);
        }
    }

    /// Makes a record durable and applies it. The caller must hold the write lock.
    pub(crate) fn commit(&self, record: CommitRecord) -> Result<(), EngineError> {
        // A write cannot be rejected once it is logged, because the next startup would replay it.
        // So if the storage engine may be unable to accept the write, check that before logging.
        let needs_health_check =
            self.storage.corruption().is_some() || self.full_disk.rejection_reason().is_some();
        if needs_health_check {
            self.check_health().map_err(|error| self.record_if_disk_full(error))?;
        }

        self.log.commit(record, self).map_err(|error| self.record_if_disk_full(error))?;

        self.maybe_purge_log();
        Ok(())
    }

    /// Enters the disk-full state if `error` reports a lack of space, and returns `error`.
    fn record_if_disk_full(&self, error: EngineError) -> EngineError {
        if let EngineError::NoSpace(reason) = &error {
            self.full_disk.record_failure(reason);
        }
        error
    }
}

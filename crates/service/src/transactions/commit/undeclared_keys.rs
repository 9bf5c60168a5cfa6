//! Locks the keys that transactions (*jobs*) have used without declaring them in advance. A job
//! that committed without those locks could make their holder conflict repeatedly.

use foldhash::HashSet;
use kvstore_types::Key;

use crate::transactions::{
    group::TransactionBundle,
    key_locks::LockRequest,
    next_step::{AttemptOutcome, JobMode},
    spec::ReadRequirement,
    transaction::TransactionJob,
};

impl TransactionBundle {
    /// Returns whether all keys were free. Any job with a locked key gets the outcome `MissingLocks`.
    pub(super) fn try_lock_undeclared_keys(&mut self) -> bool {
        if self.jobs.iter().all(used_only_declared_keys) {
            return true;
        }

        let mut locked_keys: HashSet<Key> = self.keys.iter().cloned().collect();
        for job in &mut self.jobs {
            let missing: Vec<Key> =
                job.usage.keys.iter().filter(|key| !locked_keys.contains(*key)).cloned().collect();

            let has_locks =
                missing.is_empty() || self.service.transactions.locks.try_lock(&missing);
            if has_locks {
                locked_keys.extend(missing.iter().cloned());
                self.keys.extend(missing);
            } else {
                declare_used_keys(job);
                job.outcome = Some(AttemptOutcome::MissingLocks);
            }
        }

        // Only a job that could not get its locks has an outcome at this point.
        self.jobs.iter().all(|job| job.outcome.is_none())
    }
}

fn used_only_declared_keys(job: &TransactionJob) -> bool {
    // A *quick* job is known to be short and may not use undeclared keys, so it needs no check.
    job.state.mode == JobMode::Quick || job.keys().eq(&job.usage.keys)
}

/// Makes the job wait for the locks of all keys that its latest attempt used.
fn declare_used_keys(job: &mut TransactionJob) {
    let declared: HashSet<Key> = job.keys().cloned().collect();
    let undeclared = job.usage.keys.iter().filter(|key| !declared.contains(*key));
    job.spec.keys.extend(undeclared.map(|key| (key.clone(), ReadRequirement::Nothing)));
}

//! The first step of an attempt: it reads the keys that the jobs of a bundle have declared.
//!
//! A *job* is one transaction, and *declares* the keys that it knows in advance. A *bundle* is a
//! list of jobs that share one read and one commit. They run on a *view*, which holds their reads
//! and pending writes.

use foldhash::{HashSet, HashSetExt};
use kvstore_types::{Consistency, Key, Projection};

use super::{ReadSource, TransactionBundle, limited_reads::read_limited};
use crate::{
    Caller, ServiceError,
    collections::LIBRARIES_DIGEST_KEY,
    transactions::{
        concurrent_reads::read_concurrently,
        spec::ReadRequirement,
        transaction::TransactionJob,
        view::{ReadBarrier, TransactionView},
    },
};

impl TransactionBundle {
    /// Returns a view that contains the declared keys.
    pub(crate) async fn read(&mut self) -> Result<Box<TransactionView>, ServiceError> {
        match std::mem::take(&mut self.source) {
            ReadSource::Store => {}
            // The previous attempt only read, and its validation has already loaded the keys.
            ReadSource::Validation(view) => return Ok(view),
            ReadSource::Snapshot => {
                let reads = declared_reads(&self.jobs);
                let keys: Vec<Key> = reads.iter().map(|(key, _)| (*key).clone()).collect();
                let snapshot =
                    Box::pin(self.service.snapshot_view(Caller::anonymous(), &keys)).await?;
                if let Some(view) = snapshot {
                    return Ok(view);
                }
                // The store has no snapshots, so the keys are read as usual.
            }
        }

        self.read_from_store().await
    }

    /// Reads each key separately. They need no common snapshot, because the commit validates them.
    async fn read_from_store(&mut self) -> Result<Box<TransactionView>, ServiceError> {
        let service = &self.service;
        let keys = declared_reads(&self.jobs);

        // The view needs no permissions yet, because each job sets its own caller.
        let mut view = Box::new(service.view(Caller::anonymous(), keys.len()));

        // In a cluster, a linearizable read waits until this node has caught up. If the store is
        // waiting for this bundle's batch, that would delay the store too. A stale read is safe,
        // because the commit validates the reads.
        view.may_be_stale = service.is_replicated() && self.is_store_waiting();
        let consistency =
            if view.may_be_stale { Consistency::Stale } else { Consistency::Linearizable };

        let store = &*service.store;
        let insert = |key: &Key, entry| view.insert(key, entry);
        // A pipeline consists of independent operations, so its caller can split it. Its read
        // therefore fails before the values can use up the memory budget.
        let result = if self.jobs.iter().any(|job| job.spec.is_pipeline) {
            let budget_bytes = service.budget().limit();
            Box::pin(read_limited(store, &keys, consistency, insert, budget_bytes)).await
        } else {
            read_concurrently(store, &keys, consistency, insert).await.map(|()| Vec::new())
        };

        match result {
            Ok(reservations) => {
                view.reservations = reservations;
                view.allow_undeclared_reads(ReadBarrier::after_reading(keys.len()));
                Ok(view)
            }
            Err(error) => {
                // Release the values that were read, because memory may be short.
                drop(view);
                let keys = keys_read_in_full(keys);
                Err(service.classify_read_error(error.into(), &keys).await)
            }
        }
    }
}

/// Returns the distinct declared keys that must be read, each with a projection that satisfies all
/// jobs. The keys whose values are needed come first, and the digest of the libraries comes last.
pub(crate) fn declared_reads(jobs: &[TransactionJob]) -> Vec<(&Key, Projection)> {
    let count = jobs.iter().map(|job| job.spec.keys.len()).sum();
    let mut reads = Vec::with_capacity(count);
    let mut seen = HashSet::with_capacity(count);

    // If one job needs a key's value and another only its header, the first pass adds the key.
    for projection in [Projection::Full, Projection::Header] {
        for (key, requirement) in declared_keys(jobs) {
            if requirement.projection() == Some(projection) && seen.insert(key) {
                reads.push((key, projection));
            }
        }
    }

    if jobs.iter().any(|job| job.spec.calls_functions) {
        reads.push((&LIBRARIES_DIGEST_KEY, Projection::Full));
    }
    reads
}

pub(crate) fn declared_keys(
    jobs: &[TransactionJob],
) -> impl Iterator<Item = &(Key, ReadRequirement)> {
    jobs.iter().flat_map(|job| &job.spec.keys)
}

fn keys_read_in_full(reads: Vec<(&Key, Projection)>) -> Vec<Key> {
    reads
        .into_iter()
        .filter(|(_, projection)| *projection == Projection::Full)
        .map(|(key, _)| key.clone())
        .collect()
}

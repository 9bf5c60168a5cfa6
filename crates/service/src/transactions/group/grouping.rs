//! Decides which jobs run as one bundle.
//!
//! Reading, committing and waiting for the store cost much more than a typical transaction itself.
//! Short jobs that are ready at the same time therefore form one bundle, even if they share no keys.
//!
//! A *job* is one transaction, and a *bundle* is a list of jobs that share one commit. The jobs of
//! a `Queued` bundle are connected by shared keys, and a `Combined` bundle joins several unrelated
//! groups. The cost of a job is measured in *steps*, an estimate of its number of small operations.

use foldhash::HashMap;
use kvstore_storage::WriteSize;
use kvstore_types::WriteBatch;

use crate::{
    limits::COMBINED_STEPS_MAX,
    transactions::{
        key_groups::split_by_keys, key_locks::LockRequest, next_step::BundleKind,
        transaction::TransactionJob,
    },
};

/// Whether jobs that share no keys may form one bundle.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Combining {
    Allowed,
    Forbidden,
}

/// Forms the bundles of jobs that have left the lock queue together. Only jobs that are expected to
/// be short share a bundle with jobs for other keys.
pub(crate) fn bundle_released(
    jobs: Vec<TransactionJob>,
    combining: Combining,
) -> Vec<(BundleKind, Vec<TransactionJob>)> {
    let mut bundles = Vec::new();
    let mut short_bundles = ShortBundles::default();

    for group in split_by_keys(jobs) {
        let steps: usize = group.iter().map(steps_of).sum();
        let needs_thread = group.iter().any(|job| job.mode().needs_thread());
        let is_short = !needs_thread && steps <= COMBINED_STEPS_MAX;
        if is_short && combining == Combining::Allowed {
            short_bundles.add(group, steps);
        } else {
            bundles.push((BundleKind::Queued, group));
        }
    }

    bundles.append(&mut short_bundles.bundles);
    bundles
}

/// Packs short groups of jobs into bundles of at most [`COMBINED_STEPS_MAX`] steps.
#[derive(Default)]
struct ShortBundles {
    bundles: Vec<(BundleKind, Vec<TransactionJob>)>,
    last_bundle_steps: usize,
}

impl ShortBundles {
    fn add(&mut self, group: Vec<TransactionJob>, steps: usize) {
        let fits_last_bundle = self.last_bundle_steps + steps <= COMBINED_STEPS_MAX;
        if fits_last_bundle && let Some((kind, jobs)) = self.bundles.last_mut() {
            *kind = BundleKind::Combined;
            jobs.extend(group);
            self.last_bundle_steps += steps;
        } else {
            self.bundles.push((BundleKind::Queued, group));
            self.last_bundle_steps = steps;
        }
    }
}

/// Removes the jobs for one combined bundle from the end of `jobs`, which have arrived together and
/// share no keys.
pub(crate) fn take_combined(jobs: &mut Vec<TransactionJob>) -> Vec<TransactionJob> {
    let mut steps = 0;
    let mut count = 0;
    for job in jobs.iter().rev() {
        steps += steps_of(job);
        if steps > COMBINED_STEPS_MAX {
            break;
        }
        count += 1;
    }

    // A job that exceeds the limit by itself runs alone.
    jobs.split_off(jobs.len().saturating_sub(count.max(1)))
}

/// Returns whether the batch of a combined bundle has a larger size class than one of its jobs. That
/// job would then wait behind bulk writes only because of an unrelated command.
pub(super) fn delays_smaller_job(batch: &WriteBatch, jobs: &[TransactionJob]) -> bool {
    // The store classifies a shared batch by its average cost per request.
    let average_cost = WriteSize::cost(batch, batch.weight()) / jobs.len();
    let shared_size = WriteSize::of_cost(average_cost);
    if shared_size == WriteSize::Small {
        return false;
    }

    let costs: HashMap<_, _> =
        batch.items().iter().map(|item| (&item.key, WriteSize::item_cost(item))).collect();
    jobs.iter().any(|job| {
        let own_cost = job.keys().filter_map(|key| costs.get(key)).sum();
        WriteSize::of_cost(own_cost) < shared_size
    })
}

fn steps_of(job: &TransactionJob) -> usize {
    job.spec.steps.max(job.spec.keys.len())
}

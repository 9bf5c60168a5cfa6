//! The keys that the transactions of a group have declared, and the reads that they need.

use foldhash::{HashSet, HashSetExt};
use kvstore_structures::part_keys::LIBRARIES_DIGEST_KEY;
use kvstore_types::{Key, Projection};

use crate::scheduler::{spec::ReadRequirement, transaction::BoxedTransaction};

/// Returns the distinct declared keys that must be read, each with a projection that satisfies all
/// transactions. The keys whose values are needed come first, and the digest of the libraries comes
/// last.
pub(super) fn declared_reads(transactions: &[BoxedTransaction]) -> Vec<(&Key, Projection)> {
    let count = transactions.iter().map(|transaction| transaction.spec().keys.len()).sum();
    let mut reads = Vec::with_capacity(count);
    let mut seen = HashSet::with_capacity(count);

    // If one transaction needs a key's value and another only its header, the first pass adds the
    // key.
    for projection in [Projection::Full, Projection::Header] {
        for (key, requirement) in declared_keys(transactions) {
            if requirement.projection() == Some(projection) && seen.insert(key) {
                reads.push((key, projection));
            }
        }
    }

    if transactions.iter().any(|transaction| transaction.spec().calls_functions) {
        reads.push((&LIBRARIES_DIGEST_KEY, Projection::Full));
    }
    reads
}

pub(super) fn declared_keys(
    transactions: &[BoxedTransaction],
) -> impl Iterator<Item = &(Key, ReadRequirement)> {
    transactions.iter().flat_map(|transaction| &transaction.spec().keys)
}

pub(super) fn keys_read_in_full(reads: Vec<(&Key, Projection)>) -> Vec<Key> {
    reads
        .into_iter()
        .filter(|(_, projection)| *projection == Projection::Full)
        .map(|(key, _)| key.clone())
        .collect()
}

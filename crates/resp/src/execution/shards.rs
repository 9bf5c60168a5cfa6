//! Decides which operations of a pipeline may share a commit on a store with shards.
//!
//! A batch that spans shards is slow, and it fails if any of them does. Operations therefore share a
//! commit only if they need the same shard, or if they all name one key, as the pushes to a paged list
//! do. The parts of a pipeline run one after another, so its writes keep their order.

use kvstore_service::Service;
use kvstore_types::Key;

use super::operation::Operation;
use crate::{data::databases::DatabaseNumber, handler::properties::CommandKind};

/// Returns how many of the first operations may share a commit, according to their declared keys.
pub(super) fn count_sharing_commit(
    operations: &[Operation],
    database: DatabaseNumber,
    service: &Service,
) -> usize {
    match service.first_to_span_shards(keys_of_each(operations, database)) {
        Some(index) => index.max(count_related(operations, database)).max(1),
        None => operations.len(),
    }
}

/// Returns how many of the first operations have a key in common, or use no keys at all.
pub(super) fn count_related(operations: &[Operation], database: DatabaseNumber) -> usize {
    let mut common_key = None;
    let keys = operations.iter().zip(keys_of_each(operations, database));
    let related = keys.take_while(|(operation, keys)| match keys.first() {
        Some(first) => keys.contains(common_key.get_or_insert_with(|| first.clone())),
        None => operation.calls().iter().all(|call| call.spec.kind != CommandKind::Script),
    });
    related.count()
}

fn keys_of_each(
    operations: &[Operation],
    mut database: DatabaseNumber,
) -> impl Iterator<Item = Vec<Key>> {
    operations.iter().map(move |operation| {
        let mut keys = Vec::from_iter(operation.watched().iter().map(|(key, _)| key.clone()));
        for call in operation.calls() {
            database = call.database_after(database);
            keys.extend(call.keys(database).map(|(key, _)| key));
        }
        keys
    })
}

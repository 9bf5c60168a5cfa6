//! Defines `Table`, which reads and writes named keys through one pool. A store has one for its
//! database, and one for each shard to which it routes requests.

use std::sync::Arc;

use super::{
    config::PostgresConfig,
    expiry::{confirmation::ExpiryConfirmer, saved_time::SavedTime},
    pool::ConnectionPool,
    reads::{several_keys::MultiKeyReader, single_key::KeyReader},
    revisions::RevisionSequence,
    store_clock::PostgresStoreClock,
    writes::{group::GroupWriter, key_locks::KeyLocks, queue::WriteQueue, records::WriteRouting},
};

/// What the tables of a store have in common.
pub(super) struct TableContext {
    pub(super) config: PostgresConfig,
    /// The pool of the database, which is the coordinator on Citus.
    pub(super) main_pool: Arc<ConnectionPool>,
    pub(super) clock: Arc<PostgresStoreClock>,
    pub(super) saved_time: Arc<SavedTime>,
    pub(super) revisions: Arc<RevisionSequence>,
}

pub(super) struct Table {
    pub(super) confirmer: Arc<ExpiryConfirmer>,
    pub(super) key_reader: Arc<KeyReader>,
    pub(super) multi_key_reader: Arc<MultiKeyReader>,
    pub(super) key_locks: Arc<KeyLocks>,
    pub(super) queue: WriteQueue,
}

impl Table {
    pub(super) fn start(
        pool: &Arc<ConnectionPool>,
        context: &TableContext,
        routing: Option<Arc<dyn WriteRouting>>,
    ) -> Self {
        let TableContext { config, clock, saved_time, revisions, .. } = context;
        let budget = &config.budget;

        let confirmer = Arc::new(ExpiryConfirmer::new(pool, saved_time));
        let key_locks = Arc::new(KeyLocks::new(pool));
        let writer = GroupWriter::new(pool, clock, revisions, &key_locks, routing, config);
        Self {
            key_reader: Arc::new(KeyReader::new(pool, clock, &confirmer, budget)),
            multi_key_reader: Arc::new(MultiKeyReader::new(pool, clock, &confirmer, budget)),
            queue: WriteQueue::start(writer, pool, &key_locks, config.write_max),
            confirmer,
            key_locks,
        }
    }
}

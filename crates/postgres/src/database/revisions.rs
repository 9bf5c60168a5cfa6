//! Ensures that no revision is issued twice, even if the revision sequence does not reflect all
//! revisions that were issued.
//!
//! **The sequence is behind the entries.** This happens after logical replication, COPY, or a dump
//! of a single table. The first write that finds a revision higher than the one it allocated
//! advances the sequence past that revision and allocates again.
//!
//! **The database was rolled back or replaced.** This happens after restoring a dump or a disk
//! snapshot, after a failover to a standby that lacked the latest writes, and if the tables are
//! dropped and created again. Clients may still hold the lost revisions as ETags, so those revisions
//! must not be reused for other writes. A rollback cannot be distinguished from a restart. Each node
//! therefore advances the sequence before its first write to each server incarnation. The sequence
//! jumps to the number of microseconds since the Unix epoch. No store allocates a million revisions
//! per second, so this exceeds every earlier revision, however many were lost. If the clock is
//! evidently wrong, only the first of these nodes skips revisions, which it records in `kv_meta`.
//!
//! Only an ordinary write causes a jump, so a new store stays at revision 0, and an import with
//! metadata sets the sequence to the highest imported revision.
//!
//! If a write has allocated its revisions from a [`RevisionSource`] that this node had not verified
//! by then, it calls `RevisionSequence::advance` and starts over.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use kvstore_storage::{StoreError, metrics};
use kvstore_types::Revision;
use parking_lot::Mutex;
use tokio_postgres::{Error, Row};

use super::{
    errors::query::QueryError,
    pool::{
        ConnectionPool,
        connection::{DatabaseConnection, with_response_timeout},
        pooling_mode::TransactionKind,
        retried,
    },
    rows::{self, CLOCK_SEQUENCE, CLOCK_SERVER, bigint},
};

/// The column of `allocate_revisions.sql` that contains the new revisions.
const ALLOCATED_REVISIONS: usize = 4;

/// Identifies where revisions are allocated. It consists of the server incarnation and the OID of
/// the sequence. The OID changes when a dump is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct RevisionSource {
    server: u64,
    sequence: u64,
}

impl RevisionSource {
    /// Reads the source from a row returned by `allocate_revisions.sql` or `clock.sql`.
    pub(super) fn from_row(row: &Row) -> Result<Self, StoreError> {
        Ok(Self {
            server: rows::number(row, CLOCK_SERVER)?,
            sequence: rows::number(row, CLOCK_SEQUENCE)?,
        })
    }
}

/// What this node knows about the database's revision sequence.
pub(super) struct RevisionSequence {
    pool: Arc<ConnectionPool>,
    /// The highest revision that this node has written.
    applied: AtomicU64,
    /// The last revision that any node had allocated when this node last checked.
    last_allocated: AtomicU64,
    /// The verified sources, each with the revision above which it never reissues one.
    sources: Mutex<HashMap<RevisionSource, Revision>>,
}

impl RevisionSequence {
    pub(super) fn new(pool: &Arc<ConnectionPool>) -> Self {
        Self {
            pool: Arc::clone(pool),
            applied: AtomicU64::new(0),
            last_allocated: AtomicU64::new(0),
            sources: Mutex::default(),
        }
    }

    /// Returns the highest revision that this node has written.
    pub(super) fn applied(&self) -> Revision {
        Revision(self.applied.load(Ordering::Acquire))
    }

    pub(super) fn record_applied(&self, revision: Revision) {
        self.applied.fetch_max(revision.0, Ordering::AcqRel);
    }

    /// Returns the result of the last call of `sample_last_allocated`.
    pub(super) fn last_allocated(&self) -> Revision {
        Revision(self.last_allocated.load(Ordering::Acquire))
    }

    /// Reads the last revision that any node has allocated.
    #[expect(clippy::cast_precision_loss, reason = "revisions stay below 2^53")]
    pub(super) async fn sample_last_allocated(&self) -> Result<u64, StoreError> {
        let row =
            retried!(self.pool, pooled => pooled.query_one(&pooled.statements.last_revision, &[]))?;
        let revision = rows::number(&row, 0)?;

        self.last_allocated.store(revision, Ordering::Release);
        metrics::publish(vec![("applied_revision", revision as f64)]);
        Ok(revision)
    }

    /// Returns whether this node has verified that `revision` from `source` was not issued before.
    /// A concurrent write may have verified the source only after `revision` was allocated.
    pub(super) fn is_verified(&self, source: RevisionSource, revision: Revision) -> bool {
        self.sources.lock().get(&source).is_some_and(|verified_above| revision > *verified_above)
    }

    /// Makes the next write verify its source again.
    pub(super) fn forget_sources(&self) {
        self.sources.lock().clear();
    }

    /// Advances a sequence that was never used although the store has entries, as after a COPY.
    /// The store's latest revision would otherwise be 0 until the first write.
    pub(super) async fn catch_up_with_entries(&self) -> Result<(), StoreError> {
        // Read the entries first, because a write allocates its revision before it stores its row.
        let has_entries = retried!(self.pool, pooled => pooled.has_rows())?;
        if has_entries && self.sample_last_allocated().await? == 0 {
            self.advance(Revision(1)).await.map_err(QueryError::into_store_error)?;
        }
        Ok(())
    }

    /// Advances the sequence beyond `highest` and beyond any revisions that may have been lost,
    /// unless it is already there.
    pub(super) async fn advance(&self, highest: Revision) -> Result<(), QueryError> {
        let mut pooled = self.pool.get().await?;
        pooled.mark_in_transaction();
        let result = with_response_timeout(skip_revisions(&pooled, highest)).await;
        let SkipResponse { has_skipped, last_revision, clock } = pooled.check_result(result)?;
        pooled.mark_finished();

        let reached = Revision(rows::number(&last_revision, 0)?);
        if has_skipped {
            tracing::info!(
                reached = reached.0,
                "skipped revisions to avoid issuing any twice, in case the database was replaced \
                 or restored"
            );
        }

        // Never raise the bound of a source, or concurrent writes would keep restarting each other.
        let source = RevisionSource::from_row(&clock)?;
        let mut sources = self.sources.lock();
        let verified_above = sources.entry(source).or_insert(reached);
        *verified_above = reached.min(*verified_above);
        Ok(())
    }
}

struct SkipResponse {
    has_skipped: bool,
    /// The value of the sequence afterward.
    last_revision: Row,
    /// The result of `clock.sql`, which identifies the source by the server's start time and the
    /// sequence's object ID.
    clock: Row,
}

/// Records the server incarnation and advances the sequence, in one transaction.
async fn skip_revisions(
    connection: &DatabaseConnection,
    highest: Revision,
) -> Result<SkipResponse, Error> {
    let statements = &*connection.statements;
    connection.begin_transaction(TransactionKind::Write).await?;

    // The statement changes its row only if the recorded incarnation is a different one.
    let changed_rows = connection.execute(&statements.record_incarnation, &[]).await?;
    let is_new_incarnation = changed_rows > 0;

    // The statement returns a row only if it advances the sequence.
    let highest = bigint(highest.0);
    let skipped_to =
        connection.query_opt(&statements.skip_revisions, &[&highest, &is_new_incarnation]).await?;
    let last_revision = connection.query_one(&statements.last_revision, &[]).await?;
    let clock = connection.query_one(&statements.clock, &[]).await?;

    connection.client.batch_execute("COMMIT").await?;
    Ok(SkipResponse { has_skipped: skipped_to.is_some(), last_revision, clock })
}

/// Returns the revisions in a row of `allocate_revisions.sql`, in ascending order. A shard has none.
pub(super) fn allocated_revisions(allocation: &Row) -> Result<Vec<Revision>, StoreError> {
    let numbers: Option<Vec<i64>> = rows::column(allocation, ALLOCATED_REVISIONS)?;
    let mut revisions: Vec<_> =
        numbers.into_iter().flatten().map(|number| Revision(number.unsigned_abs())).collect();
    revisions.sort_unstable();
    Ok(revisions)
}

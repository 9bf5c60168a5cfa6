//! Ensures that no revision is issued twice, even if the revision sequence does not reflect all
//! revisions that were issued.
//!
//! **The sequence is behind the entries.** This happens after logical replication, COPY, or a dump
//! of a single table. The first write that finds a revision higher than the one it allocated
//! advances the sequence past that revision and allocates again.
//!
//! **The database was rolled back.** This happens after restoring a dump or a disk snapshot, or
//! after a failover to a standby that lacked the latest writes. Clients may still hold the lost
//! revisions as ETags, so those revisions must not be reused for other writes. A rollback cannot be
//! distinguished from a restart. The first node that writes to each server incarnation therefore
//! advances the sequence, and records this in `kv_meta` for the other nodes. The sequence jumps to
//! the number of microseconds since the Unix epoch. No store allocates a million revisions per
//! second, so this exceeds every earlier revision, however many were lost.
//!
//! If a write has allocated its revisions from a [`RevisionSource`] that this node has not
//! verified, it calls `RevisionSequence::advance` and starts over.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    /// The sources that have been verified never to reissue a revision.
    sources: Mutex<Vec<RevisionSource>>,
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

    /// Returns whether this node has verified that revisions from `source` have not been issued
    /// before.
    pub(super) fn is_verified_source(&self, source: RevisionSource) -> bool {
        self.sources.lock().contains(&source)
    }

    /// Advances the sequence beyond `highest` and beyond any revisions that may have been lost,
    /// unless it is already there.
    pub(super) async fn advance(&self, highest: Revision) -> Result<(), QueryError> {
        let mut pooled = self.pool.get().await?;
        pooled.mark_in_transaction();
        let result = with_response_timeout(skip_revisions(&pooled, highest)).await;
        let SkipResponse { skipped_to, clock } = pooled.check_result(result)?;
        pooled.mark_finished();

        if let Some(row) = skipped_to {
            let reached: i64 = rows::column(&row, 0)?;
            tracing::info!(
                reached,
                "skipped revisions to avoid issuing any twice, because the database was \
                 restarted, restored or copied"
            );
        }

        let source = RevisionSource::from_row(&clock)?;
        let mut sources = self.sources.lock();
        if !sources.contains(&source) {
            sources.push(source);
        }
        Ok(())
    }
}

struct SkipResponse {
    /// The new value of the sequence, if it was advanced.
    skipped_to: Option<Row>,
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

    // A new incarnation needs no jump if the store is unused, which means that its sequence was
    // never called and that it has no entries. The entries need a separate statement, because they
    // may be stored on different machines than the sequence.
    let has_entries = is_new_incarnation && connection.has_rows().await?;

    // The statement returns a row only if it advances the sequence. It does so if the sequence is
    // not beyond `highest`, or if a used store has a new incarnation.
    let highest = bigint(highest.0);
    let skipped_to = connection
        .query_opt(&statements.skip_revisions, &[&highest, &is_new_incarnation, &has_entries])
        .await?;
    let clock = connection.query_one(&statements.clock, &[]).await?;

    connection.client.batch_execute("COMMIT").await?;
    Ok(SkipResponse { skipped_to, clock })
}

/// Returns the revisions in a row of `allocate_revisions.sql`, in ascending order. A shard has none.
pub(super) fn allocated_revisions(allocation: &Row) -> Result<Vec<Revision>, StoreError> {
    let numbers: Option<Vec<i64>> = rows::column(allocation, ALLOCATED_REVISIONS)?;
    let mut revisions: Vec<_> =
        numbers.into_iter().flatten().map(|number| Revision(number.unsigned_abs())).collect();
    revisions.sort_unstable();
    Ok(revisions)
}

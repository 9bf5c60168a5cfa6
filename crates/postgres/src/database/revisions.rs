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

use kvstore_types::Revision;

use super::{
    connection::with_response_timeout,
    error::QueryError,
    pooling::TransactionKind,
    rows::{self, bigint},
    shared::{PostgresState, RevisionSource},
};

impl PostgresState {
    /// Returns whether this node has verified that revisions from `source` have not been issued
    /// before.
    pub(super) fn is_verified_source(&self, source: RevisionSource) -> bool {
        self.sources.lock().contains(&source)
    }

    /// Advances the sequence beyond `highest` and beyond any revisions that may have been lost,
    /// unless it is already there.
    pub(super) async fn advance_revisions(&self, highest: Revision) -> Result<(), QueryError> {
        let mut pooled = self.pool.get().await?;
        pooled.mark_in_transaction();
        let result = with_response_timeout(async {
            pooled.begin_transaction(TransactionKind::Write).await?;
            let is_new_incarnation =
                pooled.execute(&pooled.statements.record_incarnation, &[]).await? > 0;
            // This needs a separate statement, because the entries may be stored on different
            // machines than the sequence.
            let has_entries = is_new_incarnation
                && pooled
                    .client
                    .query_typed_one(
                        &pooled.statements.schema.qualify("SELECT EXISTS (SELECT 1 FROM kv)"),
                        &[],
                    )
                    .await?
                    .try_get(0)?;
            let moved = pooled
                .query_opt(
                    &pooled.statements.skip_revisions,
                    &[&bigint(highest.0), &is_new_incarnation, &has_entries],
                )
                .await?;
            let clock = pooled.query_one(&pooled.statements.clock, &[]).await?;
            pooled.client.batch_execute("COMMIT").await?;
            Ok((moved, clock))
        });
        let result = result.await;
        let (moved, clock) = pooled.check_result(result)?;
        pooled.mark_finished();
        if let Some(moved) = moved {
            let reached: i64 = rows::column(&moved, 0)?;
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

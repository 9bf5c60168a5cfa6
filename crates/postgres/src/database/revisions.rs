//! Revisions are given once, also where the sequence that they are drawn from does not know of all that were given.
//!
//! **A sequence that lags behind the entries**: logical replication, COPY and a dump of one table leave it behind. The first write that
//! meets a greater revision than it drew moves the sequence past that, and draws again.
//!
//! **Data of an earlier moment**: a restored dump, a snapshot of a disk, a standby that had not got the last writes. Clients know the lost
//! revisions as ETags, and these must not come to mean other writes. None of this can be told from a restart, so on each run of the server
//! the first node that writes moves the sequence on, which `kv_meta` tells the others. It moves to the microseconds since 1970: no store
//! draws a million revisions a second, so all that was drawn before is less, however much was lost.

use kvstore_types::Revision;

use super::{
    connection::with_response_timeout,
    error::QueryError,
    pooling::TransactionKind,
    rows::{self, bigint},
    shared::{PostgresState, RevisionSource},
};

impl PostgresState {
    /// Whether this node has made sure that what comes from there was not given before.
    pub(super) fn is_verified_source(&self, source: RevisionSource) -> bool {
        self.sources.lock().contains(&source)
    }

    /// Moves the sequence past this revision, and past all that may have been lost, unless it is there.
    pub(super) async fn advance_revisions(&self, past: Revision) -> Result<(), QueryError> {
        let mut lease = self.pool.get().await?;
        lease.begin();
        let result = with_response_timeout(async {
            lease.begin_transaction(TransactionKind::Write).await?;
            let is_new = lease.execute(&lease.statements.meet_run, &[]).await? > 0;
            // A statement of its own: the entries may lie on other machines than the sequence.
            let has_entries = is_new
                && lease
                    .client
                    .query_typed_one("SELECT EXISTS (SELECT 1 FROM kv)", &[])
                    .await?
                    .try_get(0)?;
            let moved = lease
                .query_opt(&lease.statements.leave_out, &[&bigint(past.0), &is_new, &has_entries])
                .await?;
            let clock = lease.query_one(&lease.statements.clock, &[]).await?;
            lease.client.batch_execute("COMMIT").await?;
            Ok((moved, clock))
        });
        let result = result.await;
        let (moved, clock) = lease.check_result(result)?;
        lease.end();
        if let Some(moved) = moved {
            let reached: i64 = rows::column(&moved, 0)?;
            tracing::info!(
                reached,
                "revisions were left out, so that none is given twice: the database was restarted, restored or copied"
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

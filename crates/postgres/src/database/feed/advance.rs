//! Calls the SQL function `kv_advance()`, which gives each transaction that has committed the next
//! position in the change log. `tail.rs` makes these calls.

use std::time::Duration;

use kvstore_storage::{RejectionReason, StoreError};
use tokio::time::timeout;
use tokio_postgres::Row;

use super::{log::commit_id, segment::CommitId};
use crate::database::{
    errors::query::QueryError,
    limits::{DATABASE_RESPONSE_MS_MAX, FEED_ADVANCE_SECONDS_MAX},
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows,
};

/// The columns of `feed_advance.sql`. The commit's timestamp follows its position.
const END_IS_ON: usize = 0;
const END_POSITION: usize = 1;
const END_TOTAL_BYTES: usize = 3;

/// The last commit of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogEnd {
    pub(super) id: CommitId,
    /// The approximate size of all changes since the log's current history began (see `mod.rs`).
    pub(super) total_bytes: u64,
}

/// The time limit for one call, which must number the whole backlog of commits. A backlog builds up
/// if commits are not numbered for several hours.
#[derive(Clone, Copy)]
pub(super) enum AdvanceTimeout {
    Usual,
    Extended(Duration),
}

impl AdvanceTimeout {
    /// Returns the timeout for the next call. It doubles after a call that ran out of time, because
    /// a large backlog would otherwise stop the feed forever.
    pub(super) fn after_call(self, elapsed: Duration, result: &Result<LogEnd, StoreError>) -> Self {
        let Err(error) = result else { return Self::Usual };

        let limit = match self {
            Self::Usual => Duration::from_millis(DATABASE_RESPONSE_MS_MAX),
            Self::Extended(limit) => limit,
        };
        if elapsed < limit {
            // The call may have failed because another node is working on the same backlog.
            return self;
        }

        tracing::warn!(%error, "the database did not process the change log in time, so the change \
            feed is delayed; trying again with a longer timeout");
        Self::Extended((limit * 2).min(Duration::from_secs(FEED_ADVANCE_SECONDS_MAX)))
    }
}

/// Numbers the transactions that have committed, and returns the end of the log. A read-only
/// database cannot number commits, so it returns the last commit that already has a number.
pub(super) async fn advance_log(
    pool: &ConnectionPool,
    time_limit: AdvanceTimeout,
) -> Result<LogEnd, StoreError> {
    let row = match time_limit {
        AdvanceTimeout::Usual => {
            retried!(pool, pooled => pooled.with_session_settings(TransactionKind::Write, pooled.query_one(&pooled.statements.feed_advance, &[])))?
        }
        AdvanceTimeout::Extended(limit) => advance_log_within(pool, limit).await?,
    };

    let is_on = rows::column(&row, END_IS_ON)?;
    pool.features().record_feed_on(is_on);
    if !is_on {
        return Err(no_feed_error(pool));
    }

    // A read-only database that has never numbered a commit has no position to return.
    if rows::column::<Option<i64>>(&row, END_POSITION)?.is_none() {
        return Err(RejectionReason::DatabaseReadOnly.into());
    }

    Ok(LogEnd {
        id: commit_id(&row, END_POSITION)?,
        total_bytes: rows::number(&row, END_TOTAL_BYTES)?,
    })
}

/// Runs `feed_advance.sql` with `limit` as both its statement timeout and its response timeout.
async fn advance_log_within(pool: &ConnectionPool, limit: Duration) -> Result<Row, StoreError> {
    let mut pooled = pool.get().await?;
    pooled.mark_in_transaction();

    let settings = format!("SET LOCAL statement_timeout = {}", limit.as_millis());
    let advance = pooled.query_one(&pooled.statements.feed_advance, &[]);
    let advance = pooled.with_settings(TransactionKind::Write, &settings, advance);
    let result = timeout(limit, advance).await;

    pooled.mark_finished();
    pooled.check_result(result).map_err(QueryError::into_store_error)
}

/// Fails if the database had no change feed when this node last checked. The error explains why
/// there is none.
pub(super) fn check_feed(pool: &ConnectionPool) -> Result<(), StoreError> {
    if pool.features().is_feed_on() { Ok(()) } else { Err(no_feed_error(pool)) }
}

fn no_feed_error(pool: &ConnectionPool) -> StoreError {
    StoreError::NotSupported(if pool.features().is_distributed() {
        "the database has no change feed, because Citus does not allow triggers on a \
         distributed table"
    } else {
        "the database's change feed is off; turn it on with `kvstore migrate --changes on`"
    })
}

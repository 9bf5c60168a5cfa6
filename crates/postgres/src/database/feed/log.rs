//! The statements that number and read the commits of the change log.
//!
//! A commit becomes readable once `advance_log` has given it a *position*. Positions are
//! consecutive, so a gap means that commits were trimmed or lost (`StoreError::Purged`). A commit's
//! *stamp* is the time at which it was numbered, and distinguishes commits that got the same
//! position before and after a restore or a failover.
//!
//! `read_segment` reads a *segment*, which is a run of consecutive commits with their changes. It
//! can omit values, which a reader then fetches with `read_logged_values` after reserving memory.
//!
//! `retried!` runs a statement on a pooled connection, and repeats the statement once after a
//! broken connection or a serialization failure.

use std::{collections::HashMap, time::Duration};

use kvstore_storage::{RejectionReason, StoreError, long_work};
use kvstore_types::{ChangeEvent, Entry, FeedCursor, FeedQuery, Key, Revision};
use tokio::time::timeout;
use tokio_postgres::{Row, types::ToSql};

use super::segment::{Commit, CommitId, LoggedChange, Segment};
use crate::database::{
    error::QueryError,
    pool::retried,
    pooling::TransactionKind,
    rows::{self, AFTER_HEADER, bigint},
    shared::PostgresState,
};

/// The columns that `feed_changes.sql` returns after the header.
const IS_EXPIRY: usize = AFTER_HEADER;
const POSITION: usize = AFTER_HEADER + 1;
const VALUE: usize = AFTER_HEADER + 2;

/// The columns of `feed_values.sql` that identify a put, in addition to its key.
const PUT_REVISION: usize = 3;
const PUT_POSITION: usize = 4;

/// The column of `feed_commits.sql` that has the position. The commit's timestamp follows it.
const COMMIT_POSITION: usize = 0;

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

/// A put whose value has not been read yet.
pub(super) struct MissingValue<'a> {
    pub(super) commit: CommitId,
    pub(super) entry: &'a mut Entry,
}

/// Identifies a put in the change log.
#[derive(PartialEq, Eq, Hash)]
struct PutId {
    position: u64,
    key: Key,
    revision: u64,
}

impl PutId {
    fn of(put: &MissingValue<'_>) -> Self {
        Self {
            position: put.commit.position,
            key: put.entry.key.clone(),
            revision: put.entry.header.revision.0,
        }
    }

    /// Reads the ID from a row of `feed_values.sql`.
    fn from_row(row: &Row) -> Result<Self, StoreError> {
        Ok(Self {
            position: rows::number(row, PUT_POSITION)?,
            key: rows::key(row)?,
            revision: rows::number(row, PUT_REVISION)?,
        })
    }
}

impl PostgresState {
    /// Fails if the database had no change feed when this node last checked. The error explains why
    /// there is none.
    pub(super) fn check_feed(&self) -> Result<(), StoreError> {
        if self.pool.is_feed_on() { Ok(()) } else { Err(self.no_feed_error()) }
    }

    fn no_feed_error(&self) -> StoreError {
        StoreError::NotSupported(if self.pool.is_distributed() {
            "the database has no change feed, because Citus does not allow triggers on a \
             distributed table"
        } else {
            "the database's change feed is off; turn it on with `kvstore migrate --changes on`"
        })
    }

    /// Numbers the transactions that have committed, and returns the end of the log. A read-only
    /// database cannot number commits, so it returns the last commit that already has a number.
    ///
    /// One statement must number the whole backlog, which can take longer than the usual timeout.
    /// If `extended` is set, it replaces that timeout.
    pub(super) async fn advance_log(
        &self,
        extended: Option<Duration>,
    ) -> Result<LogEnd, StoreError> {
        let row = match extended {
            None => {
                retried!(self, pooled => pooled.with_timeouts(pooled.query_one(&pooled.statements.feed_advance, &[])))?
            }
            Some(limit) => self.advance_log_within(limit).await?,
        };

        let is_on = rows::column(&row, END_IS_ON)?;
        self.pool.record_feed_on(is_on);
        if !is_on {
            return Err(self.no_feed_error());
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
    async fn advance_log_within(&self, limit: Duration) -> Result<Row, StoreError> {
        let mut pooled = self.pool.get().await?;
        pooled.mark_in_transaction();

        let settings = format!("SET LOCAL statement_timeout = {}", limit.as_millis());
        let advance = pooled.query_one(&pooled.statements.feed_advance, &[]);
        let advance = pooled.with_settings(TransactionKind::Write, &settings, advance);
        let result = timeout(limit, advance).await;

        pooled.mark_finished();
        pooled.check_result(result).map_err(QueryError::into_store_error)
    }

    /// Reads the commits after the query's cursor, up to position `until`, with their matching
    /// changes. It stops after the commit in which the query's limit is reached. Only keys with
    /// one of `value_prefixes` get their values.
    pub(super) async fn read_segment(
        &self,
        query: &FeedQuery,
        until: u64,
        value_prefixes: &[Box<str>],
    ) -> Result<Segment, StoreError> {
        // In this backend, a cursor's `record` is the position of the last commit that was read
        // completely, and `changes` is a revision. For example, `record: 7, changes: 42` continues
        // with the changes of commit 8 that follow revision 42.
        let FeedCursor { record, changes: revision, .. } = query.after;
        let after = bigint(record);
        let until = bigint(until);
        let revision = bigint(revision);
        // PostgreSQL rejects strings that contain a NUL character. No key contains one, so replace
        // such a prefix with SQL NULL, which matches no key.
        let prefix = if query.prefix.contains('\0') { None } else { Some(&*query.prefix) };
        let limit = bigint(query.limit as u64);

        let range: [&(dyn ToSql + Sync); 2] = [&after, &until];
        let filter: [&(dyn ToSql + Sync); 6] =
            [&after, &until, &prefix, &revision, &limit, &value_prefixes];
        let (commit_rows, change_rows) = retried!(self, pooled => pooled.with_index_scans(TransactionKind::Snapshot, async {
            let commits = pooled.query(&pooled.statements.feed_commits, &range);
            let changes = pooled.query(&pooled.statements.feed_changes, &filter);
            let (commits, changes) = tokio::join!(biased; commits, changes);
            Ok((commits?, changes?))
        }))?;

        let is_long = change_rows.len() >= long_work::ITEMS_MIN;
        let build = async { build_segment(query, &commit_rows, &change_rows) };
        long_work::run(|| is_long, build).await
    }

    /// Reads the values of puts, which must be in commit order.
    pub(super) async fn read_logged_values(
        &self,
        missing: Vec<MissingValue<'_>>,
    ) -> Result<(), StoreError> {
        let mut commits: Vec<_> = missing.iter().map(|put| put.commit).collect();
        commits.dedup();
        let (positions, stamps): (Vec<_>, Vec<_>) =
            commits.iter().map(|id| (bigint(id.position), bigint(id.stamp))).unzip();

        let ids: Vec<_> = missing.iter().map(PutId::of).collect();
        let (keys, revisions): (Vec<_>, Vec<_>) =
            ids.iter().map(|id| (id.key.as_str(), bigint(id.revision))).unzip();

        let parameters: [&(dyn ToSql + Sync); 4] = [&positions, &stamps, &keys, &revisions];
        let rows = retried!(self, pooled => pooled.with_index_scans(
            TransactionKind::Snapshot,
            pooled.query(&pooled.statements.feed_values, &parameters),
        ))?;

        let mut entries: HashMap<_, _> =
            ids.into_iter().zip(missing.into_iter().map(|put| put.entry)).collect();
        for row in rows {
            if let Some(entry) = entries.remove(&PutId::from_row(&row)?) {
                rows::add_value(entry, &row)?;
            }
        }

        // A missing row was trimmed or lost after its header had been read.
        if entries.is_empty() { Ok(()) } else { Err(StoreError::Purged) }
    }
}

/// Reads a commit's position from `column` and its timestamp from the next column.
fn commit_id(row: &Row, column: usize) -> Result<CommitId, StoreError> {
    Ok(CommitId { position: rows::number(row, column)?, stamp: rows::number(row, column + 1)? })
}

/// Builds a segment from the rows of `feed_commits.sql` and `feed_changes.sql`.
fn build_segment(
    query: &FeedQuery,
    commit_rows: &[Row],
    change_rows: &[Row],
) -> Result<Segment, StoreError> {
    let start = query.after.record;
    let mut segment = empty_segment(commit_rows, start)?;

    let mut last_index = 0;
    for row in change_rows {
        last_index = commit_index(rows::number(row, POSITION)?, start)?;
        let commit = segment.commits.get_mut(last_index).ok_or(StoreError::Purged)?;
        commit.changes.push(logged_change(row)?);
    }

    // If the limit was reached, the changes of later commits have not been read.
    if change_rows.len() >= query.limit {
        let read_count = last_index + 1;
        segment.commits.truncate(read_count);
    }

    for commit in &mut segment.commits {
        commit.changes.sort_unstable_by(|left, right| left.order().cmp(&right.order()));
    }
    Ok(segment)
}

/// Returns the index of the commit at `position` among the commits that follow position `start`.
fn commit_index(position: u64, start: u64) -> Result<usize, StoreError> {
    if position <= start {
        return Err(StoreError::Corrupt(format!(
            "the change log returned commit {position} instead of one after {start}"
        )));
    }
    let first_position = start + 1;
    Ok(usize::try_from(position - first_position).unwrap_or(usize::MAX))
}

/// Builds a segment without changes from the rows of `feed_commits.sql`, which must be consecutive
/// and begin at position `start`. A gap means that commits have been trimmed or lost.
fn empty_segment(rows: &[Row], start: u64) -> Result<Segment, StoreError> {
    let Some((start_row, later_rows)) = rows.split_first() else { return Err(StoreError::Purged) };
    let start_id = commit_id(start_row, COMMIT_POSITION)?;
    if start_id.position != start {
        return Err(StoreError::Purged);
    }

    let mut commits = Vec::with_capacity(later_rows.len());
    for (row, expected_position) in later_rows.iter().zip(start + 1..) {
        let id = commit_id(row, COMMIT_POSITION)?;
        if id.position != expected_position {
            return Err(StoreError::Purged);
        }
        commits.push(Commit { id, changes: Vec::new() });
    }

    Ok(Segment { start: start_id, commits })
}

fn logged_change(row: &Row) -> Result<LoggedChange, StoreError> {
    let key = rows::key(row)?;
    let is_removal = rows::column(row, rows::IS_TOMBSTONE)?;
    if is_removal {
        let revision = Revision(rows::number(row, rows::REVISION)?);
        let event = if rows::column(row, IS_EXPIRY)? {
            ChangeEvent::Expired { key, revision }
        } else {
            ChangeEvent::Deleted { key, revision }
        };
        return Ok(LoggedChange { event, is_type_unverified: false });
    }

    let header = rows::stored(row)?.header;
    let value = rows::value_if_read(row, VALUE, &header)?;
    // A stored JSON media type may be out of date, and only the value can confirm that type.
    let is_type_unverified = value.is_none() && rows::needs_value(row, &header)?;
    let event = ChangeEvent::Put(rows::entry(row, key, header, value)?);
    Ok(LoggedChange { event, is_type_unverified })
}

//! Reads a [`Segment`] from the tables of the change log. Positions are consecutive, so a gap means
//! that commits were trimmed or lost (`StoreError::Purged`).

use kvstore_storage::{StoreError, long_work};
use kvstore_types::{ChangeEvent, FeedCursor, FeedQuery, Revision};
use tokio_postgres::{Row, types::ToSql};

use super::segment::{Commit, CommitId, LoggedChange, Segment};
use crate::database::{
    pool::{ConnectionPool, retried},
    rows::{self, AFTER_HEADER, bigint},
};

/// The columns that `feed_changes.sql` returns after the header.
const IS_EXPIRY: usize = AFTER_HEADER;
const POSITION: usize = AFTER_HEADER + 1;
const VALUE: usize = AFTER_HEADER + 2;

/// The column of `feed_commits.sql` that has the position. The commit's timestamp follows it.
const COMMIT_POSITION: usize = 0;

/// Reads the commits after the query's cursor, up to position `until`, with their matching
/// changes. It stops after the commit in which the query's limit is reached. Only keys with
/// one of `value_prefixes` get their values.
pub(super) async fn read_segment(
    pool: &ConnectionPool,
    query: &FeedQuery,
    until: u64,
    value_prefixes: &[Box<str>],
) -> Result<Segment, StoreError> {
    // `segment.rs` describes what these fields of a cursor mean in this backend.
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
    let (commit_rows, change_rows) = retried!(pool, pooled => pooled.in_snapshot(async {
        let commits = pooled.query(&pooled.statements.feed_commits, &range);
        let changes = pooled.query(&pooled.statements.feed_changes, &filter);
        let (commits, changes) = tokio::join!(biased; commits, changes);
        Ok((commits?, changes?))
    }))?;

    let is_long = change_rows.len() >= long_work::ITEMS_MIN;
    let build = async { build_segment(query, &commit_rows, &change_rows) };
    long_work::run(|| is_long, build).await
}

/// Reads a commit's position from `column` and its timestamp from the next column.
pub(super) fn commit_id(row: &Row, column: usize) -> Result<CommitId, StoreError> {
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

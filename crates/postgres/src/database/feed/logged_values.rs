//! Reads the values of puts from the change log. A reader of the feed first selects its changes
//! without values, reserves memory for them, and only then calls `read_logged_values`.

use std::collections::HashMap;

use kvstore_storage::StoreError;
use kvstore_types::{Entry, Key};
use tokio_postgres::{Row, types::ToSql};

use super::segment::CommitId;
use crate::database::{
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows::{self, bigint},
};

/// The columns of `feed_values.sql` that identify a put, in addition to its key.
const PUT_REVISION: usize = 3;
const PUT_POSITION: usize = 4;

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

/// Reads the values of puts, which must be in commit order.
pub(super) async fn read_logged_values(
    pool: &ConnectionPool,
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
    let rows = retried!(pool, pooled => pooled.with_session_settings(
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

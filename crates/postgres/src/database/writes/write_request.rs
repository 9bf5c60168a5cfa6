//! Sends the statements of a write transaction that precede COMMIT, in one round trip. `commit.rs`
//! builds the request and decides whether to commit.

use futures_util::future::join_all;
use tokio_postgres::{Error, Row};

use super::parameters::{RecordArrays, RowArrays};
use crate::database::pool::{connection::DatabaseConnection, pooling_mode::TransactionKind};

/// The statements that precede COMMIT, in the order in which they are sent.
pub(super) struct WriteRequest<'a> {
    pub(super) needs_begin: bool,
    pub(super) upserts: Vec<RowArrays<'a>>,
    /// The changes that the feed's triggers cannot see, such as one that the same group overwrites.
    pub(super) hidden_changes: Vec<RowArrays<'a>>,
    /// The idempotency records.
    pub(super) records: RecordArrays<'a>,
    pub(super) needs_clock: bool,
}

pub(super) enum WriteResponse {
    /// The transaction is open, and has written this number of rows and idempotency records.
    Uncommitted { written: u64, clock: Option<Row> },
    /// Only BEGIN failed, so the statements after it were committed individually.
    CommittedIndividually,
}

impl<'a> WriteRequest<'a> {
    pub(super) fn has_records(&self) -> bool {
        !self.records.keys.is_empty()
    }

    /// Returns the upsert if it is the only statement that writes.
    pub(super) fn only_upsert(&self) -> Option<&RowArrays<'a>> {
        match self.upserts.as_slice() {
            [upsert] if self.hidden_changes.is_empty() && !self.has_records() => Some(upsert),
            _ => None,
        }
    }

    /// Pipelines the statements. They are sent in the order in which `join!` lists them.
    pub(crate) async fn send(
        &self,
        connection: &DatabaseConnection,
    ) -> Result<WriteResponse, Error> {
        let (begun, upserted, logged, records_written, clock) = tokio::join!(
            biased;
            self.begin(connection),
            join_all(self.upserts.iter().map(|chunk| connection.upsert(chunk))),
            join_all(self.hidden_changes.iter().map(|chunk| log_changes(connection, chunk))),
            self.write_records(connection),
            self.read_clock(connection)
        );

        let has_written =
            upserted.iter().any(Result::is_ok) || (self.has_records() && records_written.is_ok());
        if begun.is_err() && has_written {
            return Ok(WriteResponse::CommittedIndividually);
        }

        begun?;
        let rows_written = upserted.into_iter().sum::<Result<u64, _>>()?;
        for result in logged {
            result?;
        }
        let written = rows_written + records_written?;

        Ok(WriteResponse::Uncommitted { written, clock: clock? })
    }

    async fn begin(&self, connection: &DatabaseConnection) -> Result<(), Error> {
        if !self.needs_begin {
            return Ok(());
        }
        connection.begin_transaction(TransactionKind::Write).await
    }

    async fn write_records(&self, connection: &DatabaseConnection) -> Result<u64, Error> {
        if !self.has_records() {
            return Ok(0);
        }
        connection
            .execute(&connection.statements.upsert_idempotency, &self.records.parameters())
            .await
    }

    async fn read_clock(&self, connection: &DatabaseConnection) -> Result<Option<Row>, Error> {
        if !self.needs_clock {
            return Ok(None);
        }
        connection.query_opt(&connection.statements.clock, &[]).await
    }
}

/// Logs changes that the feed's triggers cannot see. Each insert draws a number from the sequence
/// that orders commits in the feed (see `feed/mod.rs`). The inserts run after the upserts have
/// locked the rows, so a later writer of the same key always draws a higher number.
async fn log_changes(
    connection: &DatabaseConnection,
    changes: &RowArrays<'_>,
) -> Result<u64, Error> {
    connection.execute(&connection.statements.feed_insert, &changes.parameters()).await
}

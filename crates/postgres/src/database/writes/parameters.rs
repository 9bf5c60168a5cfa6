//! Converts rows and idempotency records into the array parameters of the statements that write
//! them.

use std::borrow::Cow;

use kvstore_types::Key;
use tokio_postgres::types::{ToSql, Type};

use super::{plan::FinalRecord, planned_key::FinalRow};
use crate::{
    database::{limits::DATABASE_STATEMENT_ROWS_MAX, rows::bigint},
    json_tag::tagged_media_type,
};

/// Rows in columnar form, with one array per statement parameter.
pub(super) struct RowArrays<'a> {
    pub(super) keys: Vec<&'a str>,
    values: Vec<Option<&'a [u8]>>,
    /// The value length, version, revision, prior revision, creation time and update time, in the
    /// order of the statements' parameters. The *prior* revision is that of the row being replaced,
    /// or 0 if there is none.
    integer_columns: [Vec<i64>; 6],
    expires: Vec<Option<i64>>,
    media_types: Vec<Option<Cow<'a, str>>>,
    /// The time on the database's clock after which the statement must write nothing.
    latest_arrival: i64,
}

impl<'a> RowArrays<'a> {
    /// Splits rows into as many statements as they need.
    pub(super) fn in_chunks(rows: &'a [FinalRow<'a>], latest_arrival: i64) -> Vec<Self> {
        let chunks = rows.chunks(DATABASE_STATEMENT_ROWS_MAX);
        chunks.map(|rows| Self::build(rows, latest_arrival)).collect()
    }

    pub(super) fn build(rows: &'a [FinalRow<'a>], latest_arrival: i64) -> Self {
        Self {
            keys: column(rows, |row| row.key.as_str()),
            values: column(rows, |row| row.value.map(|value| &value.bytes[..])),
            integer_columns: [
                column(rows, |row| bigint(row.header.value_len)),
                column(rows, |row| bigint(row.header.version)),
                column(rows, |row| bigint(row.header.revision.0)),
                column(rows, |row| bigint(row.prior.0)),
                column(rows, |row| row.header.created_at.as_micros()),
                column(rows, |row| row.header.updated_at.as_micros()),
            ],
            expires: column(rows, |row| row.header.expires_at.map(|at| at.as_micros())),
            media_types: column(rows, |row| {
                let media_type = row.value?.media_type.as_ref()?;
                Some(tagged_media_type(media_type, row.header.revision))
            }),
            latest_arrival,
        }
    }

    /// Returns the parameters for a multi-row `VALUES`: all columns of the first row, then all
    /// columns of the second row, and so on.
    pub(super) fn parameters_by_row(&self) -> Vec<(&(dyn ToSql + Sync), Type)> {
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = Vec::new();
        // Each row contributes the key, the value, the six integers, the expiry and the media type.
        // `as _` converts each reference to `&dyn ToSql`.

        let rows = self.keys.iter().zip(&self.values).zip(&self.expires).zip(&self.media_types);
        for (row_index, (((key, value), expires), media_type)) in rows.enumerate() {
            parameters.extend([(key as _, Type::TEXT), (value as _, Type::BYTEA)]);
            let numbers = self.integer_columns.iter().filter_map(|column| column.get(row_index));
            parameters.extend(numbers.map(|number| (number as _, Type::INT8)));
            parameters.extend([(expires as _, Type::INT8), (media_type as _, Type::TEXT)]);
        }

        parameters
    }

    pub(super) fn parameters(&self) -> [&(dyn ToSql + Sync); 11] {
        let [value_len, version, revision, prior, created, updated] = &self.integer_columns;
        [
            &self.keys,
            &self.values,
            value_len,
            version,
            revision,
            prior,
            created,
            updated,
            &self.expires,
            &self.media_types,
            &self.latest_arrival,
        ]
    }
}

/// Collects one field of every row.
fn column<'a, T>(rows: &'a [FinalRow<'a>], field: impl Fn(&'a FinalRow<'a>) -> T) -> Vec<T> {
    rows.iter().map(field).collect()
}

/// Idempotency records in columnar form, with one array per statement parameter.
pub(super) struct RecordArrays<'a> {
    pub(super) keys: Vec<&'a str>,
    records: Vec<Vec<u8>>,
    stamps: Vec<i64>,
    /// The timestamp of each record being replaced, or the epoch if there is none.
    prior_stamps: Vec<i64>,
    /// Empty unless the store routes requests to workers.
    pub(super) routes: Vec<&'a str>,
}

impl<'a> RecordArrays<'a> {
    pub(super) fn build(records: &[&'a FinalRecord<'a>]) -> Self {
        Self {
            keys: records.iter().map(|record| record.key.as_str()).collect(),
            records: records.iter().map(|record| record.record.encode()).collect(),
            stamps: records.iter().map(|record| record.record.stamp.as_micros()).collect(),
            prior_stamps: records.iter().map(|record| record.prior.as_micros()).collect(),
            routes: records
                .iter()
                .filter_map(|record| record.route.as_ref())
                .map(Key::as_str)
                .collect(),
        }
    }

    pub(super) fn parameters(&self) -> Vec<&(dyn ToSql + Sync)> {
        let mut parameters: Vec<&(dyn ToSql + Sync)> =
            vec![&self.keys, &self.records, &self.stamps, &self.prior_stamps];
        if !self.routes.is_empty() {
            parameters.push(&self.routes);
        }
        parameters
    }

    /// Returns the parameters of one statement for each record that has a route.
    pub(super) fn parameters_by_row(&self) -> Vec<[&(dyn ToSql + Sync); 5]> {
        let stamps = self.stamps.iter().zip(&self.prior_stamps);
        let rows = self.keys.iter().zip(&self.records).zip(stamps).zip(&self.routes);
        rows.map(|(((key, record), (stamp, prior)), route)| {
            [key as _, record as _, stamp as _, prior as _, route as _]
        })
        .collect()
    }
}

//! Writes rows within a transaction.
//!
//! For an `INSERT ... SELECT` such as `upsert.sql`, Citus opens one connection for each shard and
//! ignores its pool limits. A distributed table therefore gets a multi-row `VALUES`, which needs
//! one connection for each worker. That form cannot check the arrival time, so the caller must.

use tokio_postgres::Error;

use super::parameters::RowArrays;
use crate::database::pool::connection::DatabaseConnection;

const UPSERT_VALUES: &str = include_str!("../sql/upsert_values.sql");

/// Returns the number of rows that were written.
pub(super) async fn upsert(
    connection: &DatabaseConnection,
    rows: &RowArrays<'_>,
) -> Result<u64, Error> {
    // `VALUES` needs at least one row. An empty upsert is sent to force a two-phase commit.
    if !connection.is_distributed || rows.keys.is_empty() {
        let row = connection.query_one(&connection.statements.upsert, &rows.parameters()).await?;
        return Ok(row.try_get::<_, i64>(0)?.unsigned_abs());
    }

    let parameters = rows.parameters_by_row();

    // For two rows of two columns, this would build `VALUES ($1,$2),($3,$4)`.
    let placeholders: Vec<_> = (1..=parameters.len()).map(|number| format!("${number}")).collect();
    let columns_per_row = placeholders.len() / rows.keys.len();
    let tuples: Vec<_> = placeholders.chunks(columns_per_row).map(|row| row.join(",")).collect();
    let values = format!("VALUES ({})", tuples.join("),("));

    let sql = connection.statements.schema.qualify(UPSERT_VALUES).replace("VALUES ()", &values);
    connection.client.execute_typed(&sql, &parameters).await
}

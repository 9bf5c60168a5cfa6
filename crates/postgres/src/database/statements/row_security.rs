//! Keeps the database's permissions from looking like missing data. PostgreSQL applies row-level
//! security by leaving rows out, so a node would report stored keys as missing.
//!
//! A connection is refused if rows are hidden from its role. Row-level security can also be enabled
//! while a connection is open. In a session, `row_security = off` then turns it into an error.
//! Behind a transaction pooler, each query has a [guard](super::guards) that does the same. Neither works
//! if the role is subject to policies that allow every row, so such a connection repeats the check
//! instead.

use tokio_postgres::{Client, Error, error::SqlState};

use super::qualifier::SchemaQualifier;

/// The health problem of a node while rows are hidden.
pub(crate) const HIDDEN_ROWS: &str = "the database's permissions hide rows from this node's role, so \
    requests get 503; run `kvstore doctor`";
/// How to make the rows visible.
pub const HIDDEN_ROWS_ADVICE: &str = "the role needs USAGE on the schema, and it must either own the \
    tables without FORCE ROW LEVEL SECURITY, have BYPASSRLS, or have a policy FOR ALL USING (true)";

/// A clause that makes a query fail if row-level security applies.
pub(super) const GUARD: &str = "LIMIT CASE WHEN row_security_active('kv'::regclass) \
    OR row_security_active('kv_requests'::regclass) OR row_security_active('kv_meta'::regclass) \
    OR row_security_active('kv_fence'::regclass) OR row_security_active('kv_fence_nodes'::regclass) \
    OR row_security_active('kv_changes'::regclass) OR row_security_active('kv_commits'::regclass) \
    THEN -1 END";

/// Whether a role sees all of kvstore's rows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RowAccess {
    Unrestricted,
    AllowedByPolicies,
    /// These causes can hide rows.
    Hidden(Vec<String>),
}

impl RowAccess {
    pub(crate) async fn check(client: &Client, schema: &SchemaQualifier) -> Result<Self, Error> {
        // Each row describes a restriction that applies to the role, and says whether it hides
        // rows.
        let sql = schema.qualify(include_str!("../sql/row_security.sql"));
        let rows = client.query_typed(&sql, &[]).await?;
        if rows.is_empty() {
            return Ok(Self::Unrestricted);
        }

        let mut causes = Vec::new();
        for row in &rows {
            let hides_rows: bool = row.try_get(1)?;
            if hides_rows {
                causes.push(row.try_get(0)?);
            }
        }

        Ok(if causes.is_empty() { Self::AllowedByPolicies } else { Self::Hidden(causes) })
    }
}

/// Returns whether a statement failed because row-level security applies.
pub(crate) fn is_row_security_error(error: &Error) -> bool {
    // The first code comes from `GUARD`. The other errors share their code with ordinary permission
    // errors, so they are recognized by the server function that raised them.
    error.as_db_error().is_some_and(|error| {
        *error.code() == SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE
            || matches!(error.routine(), Some("check_enable_rls" | "ExecWithCheckOptions"))
    })
}

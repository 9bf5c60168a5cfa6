//! Makes a query fail if its result would be wrong, in the cases where a check of the connection is
//! not enough. A pooler may send any statement to another session or even to another server.
//!
//! A *guard* is an `OFFSET` or `LIMIT` clause that becomes negative, which is an error. PostgreSQL
//! evaluates these clauses even if the query finds no row, and their error codes differ.

use std::borrow::Cow;

use tokio_postgres::{Error, error::SqlState};

use super::{qualifier::SchemaQualifier, row_security};

/// The cause of a failure that the guard against standbys has raised.
pub(crate) const READ_FROM_STANDBY: &str = "the pooler sent a query to a standby, which may have \
    outdated data; make it send all of this node's queries to the primary";

const STANDBY_GUARD: &str = "OFFSET CASE WHEN pg_is_in_recovery() THEN -1 END";

/// Makes Pgpool-II send a statement to the primary. Every statement starts with this comment, because
/// Pgpool-II announces a real process ID, and so is not always recognized as a pooler.
const FOR_PRIMARY: &str = "/*NO LOAD BALANCE*/";

/// The guards that the queries of a connection have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Guards {
    pub(crate) against_standby: bool,
    /// See [`row_security`].
    pub(crate) against_hidden_rows: bool,
}

impl Guards {
    /// Returns the text that is sent for a statement. Only a `SELECT` gets guards. Any other
    /// statement writes, so it fails anyway or follows such a query.
    pub(crate) fn apply(self, sql: &str, schema: &SchemaQualifier) -> Cow<'static, str> {
        if self == Self::default() || !is_select(sql) {
            return format!("{FOR_PRIMARY} {sql}").into();
        }

        let limit =
            if self.against_hidden_rows { schema.qualify(row_security::GUARD) } else { "".into() };
        let offset = if self.against_standby { STANDBY_GUARD } else { "" };
        format!("{FOR_PRIMARY} SELECT * FROM ({sql}\n) AS guarded {limit} {offset}").into()
    }
}

pub(crate) fn is_standby_error(error: &Error) -> bool {
    error.code() == Some(&SqlState::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE)
}

fn is_select(sql: &str) -> bool {
    sql.lines().find(|line| !line.starts_with("--")).is_some_and(|line| line.starts_with("SELECT"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::statements::STATEMENT_TEXTS;

    #[test]
    fn every_statement_gets_guards_or_writes() {
        for sql in STATEMENT_TEXTS {
            let writes = ["INSERT INTO ", "UPDATE kv", "DELETE FROM "];
            assert!(is_select(sql) || writes.iter().any(|write| sql.contains(write)), "{sql}");
        }
    }
}

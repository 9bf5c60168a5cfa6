//! Defines `PoolingMode`, which specifies whether a connection keeps one server process for its
//! whole lifetime. Behind PgBouncer in transaction mode, each transaction may use a different
//! process, so session state such as prepared statements, settings and locks cannot be used.
//!
//! In that mode, any statement that may wait for row locks runs in a transaction that sets the
//! timeouts (`DatabaseConnection::with_timeouts`). A plain read needs no transaction, because only
//! a schema change can block it, and it is canceled a second after its caller stops waiting.
//!
//! Transaction mode costs a new plan for every statement, and one more round trip for a single
//! write. Nodes in both modes can share a database. PgBouncer needs neither
//! `max_prepared_statements` nor `ignore_startup_parameters`.
//!
//! If a node uses session mode behind a transaction pooler, the result depends on whether the
//! pooler tracks prepared statements. If it does not, the node's prepared statements fail. If it
//! does, requests succeed, but the node's session settings leak to other clients. PgBouncer can
//! track prepared statements since version 1.21, and does so by default since 1.24.

use std::{fmt, str::FromStr, sync::LazyLock};

use super::limits::{
    DATABASE_IDLE_IN_TRANSACTION_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_STATEMENT_MS_MAX,
};

/// How long a client connection keeps the same server session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PoolingMode {
    /// The session lasts as long as the connection. This applies without a pooler or with a pooler
    /// in session mode.
    #[default]
    Session,
    Transaction,
}

/// The error returned for an unknown pooling mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("pooling must be `session` or `transaction`")]
pub struct PoolingError;

impl PoolingMode {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::Transaction => "transaction",
        }
    }
}

impl fmt::Display for PoolingMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for PoolingMode {
    type Err = PoolingError;

    fn from_str(text: &str) -> Result<Self, PoolingError> {
        [Self::Session, Self::Transaction]
            .into_iter()
            .find(|pooling| pooling.as_str() == text)
            .ok_or(PoolingError)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransactionKind {
    /// Several reads that share one snapshot.
    Snapshot,
    /// A write, whose commit must wait for the disk.
    Write,
}

impl PoolingMode {
    /// Returns the statements that begin a transaction, as a single message. With transaction
    /// pooling, they also set the timeouts.
    pub(super) fn begin(self, kind: TransactionKind) -> &'static str {
        static BEGIN_WITH_TIMEOUTS: LazyLock<[String; 2]> = LazyLock::new(|| {
            let limits = format!(
                "SET LOCAL statement_timeout = {DATABASE_STATEMENT_MS_MAX}; SET LOCAL \
                 lock_timeout = {DATABASE_LOCK_MS_MAX}; SET LOCAL \
                 idle_in_transaction_session_timeout = {DATABASE_IDLE_IN_TRANSACTION_MS_MAX}"
            );
            // Only write transactions run this SELECT, because a SELECT, unlike a SET, would make a
            // REPEATABLE READ transaction take its snapshot at this point.
            let enable_synchronous_commit = "SELECT set_config('synchronous_commit', 'on', true) \
                WHERE current_setting('synchronous_commit') = 'off'";
            let enable_warnings = "SET LOCAL client_min_messages = warning";
            [
                format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {limits}"),
                format!(
                    "BEGIN ISOLATION LEVEL READ COMMITTED; {limits}; {enable_warnings}; \
                     {enable_synchronous_commit}"
                ),
            ]
        });
        let [snapshot, write] = &*BEGIN_WITH_TIMEOUTS;
        match (self, kind) {
            (Self::Session, TransactionKind::Snapshot) => "BEGIN ISOLATION LEVEL REPEATABLE READ",
            (Self::Session, TransactionKind::Write) => "BEGIN",
            (Self::Transaction, TransactionKind::Snapshot) => snapshot,
            (Self::Transaction, TransactionKind::Write) => write,
        }
    }
}

//! Defines `PoolingMode`, which specifies whether a connection keeps one server process for its
//! whole lifetime. Behind PgBouncer in transaction mode, each transaction may use a different
//! process, so session state such as prepared statements, settings and locks cannot be used.
//!
//! In that mode, a statement that may wait for row locks, or that has a choice of plans, runs in a
//! transaction that applies the settings (`DatabaseConnection::with_session_settings`). A read of
//! named keys needs no transaction. It is planned for the table's current size, only a schema change
//! can block it, and it is canceled a second after its caller stops waiting.
//!
//! Transaction mode costs a new plan for every statement, and one more round trip for a single
//! write. Nodes in both modes can share a database. PgBouncer needs neither
//! `max_prepared_statements` nor `ignore_startup_parameters`.
//!
//! A pooler does not reveal its mode, so a connection through any pooler uses transaction mode unless
//! the configuration says otherwise. In session mode behind a transaction pooler, the node's settings
//! would leak to other clients, and its prepared statements could fail.

use std::{fmt, str::FromStr, sync::Once};

use crate::database::limits::{
    DATABASE_IDLE_IN_TRANSACTION_MS_MAX, DATABASE_LOCK_MS_MAX, DATABASE_STATEMENT_MS_MAX,
};

/// How long a client connection keeps the same server session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PoolingMode {
    /// The session lasts as long as the connection. This applies without a pooler or with a pooler
    /// in session mode.
    Session,
    Transaction,
}

/// The error returned for an unknown pooling mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("pooling must be `session` or `transaction`")]
pub struct PoolingError;

impl PoolingMode {
    /// Returns the mode that is safe for a connection.
    pub(super) fn detected(has_pooler: bool) -> Self {
        static REPORTED: Once = Once::new();

        if !has_pooler {
            return Self::Session;
        }
        REPORTED.call_once(|| {
            tracing::info!(
                "the database is behind a connection pooler, so the node keeps no session state; \
                 if the pooler is in session mode, --database-pooling session is faster"
            );
        });
        Self::Transaction
    }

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
pub(crate) enum TransactionKind {
    /// Several reads that share one snapshot.
    Snapshot,
    /// A write of named rows, whose commit must wait for the disk.
    Write,
    /// Reads or writes that search for their rows, without a common snapshot.
    Search,
}

/// The planner's settings that are turned off, so that every statement follows an index.
///
/// The planner judges a table by its statistics, and a session keeps its plans. A table can grow
/// long before either is updated, so a plan that was good for a small table would read all of a
/// large one. A statement that cannot avoid a disabled step gets a huge estimated cost, for which
/// PostgreSQL would compile it, so `jit` is off too.
pub(super) const DISABLED_PLANS: [&str; 4] =
    ["enable_seqscan", "enable_bitmapscan", "enable_sort", "jit"];

/// The messages that begin each kind of transaction on one connection.
pub(super) struct BeginStatements {
    snapshot: Vec<String>,
    write: Vec<String>,
    search: Vec<String>,
}

impl BeginStatements {
    /// With transaction pooling, the statements also apply the settings that a session would have.
    pub(super) fn new(pooling: PoolingMode) -> Self {
        let snapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ";
        if pooling == PoolingMode::Session {
            let write = vec!["BEGIN".to_owned()];
            return Self { snapshot: vec![snapshot.into()], search: write.clone(), write };
        }

        let limits = format!(
            "{}; SET LOCAL idle_in_transaction_session_timeout = {DATABASE_IDLE_IN_TRANSACTION_MS_MAX}",
            statement_limits().join("; ")
        );
        let plans = plan_settings("off").join("; ");

        // Only write transactions run this SELECT, because a SELECT, unlike a SET, would make a
        // REPEATABLE READ transaction take its snapshot at this point.
        let enable_synchronous_commit = "SELECT set_config('synchronous_commit', 'on', true) \
            WHERE current_setting('synchronous_commit') = 'off'";
        let write = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; {limits}; {ENABLE_WARNINGS}; \
             {enable_synchronous_commit}"
        );

        Self {
            snapshot: vec![format!("{snapshot}; {limits}; {plans}")],
            search: vec![format!("{write}; {plans}")],
            write: vec![write],
        }
    }

    /// Makes transactions use the coordinator's settings on the workers of Citus too. Citus forwards
    /// neither the settings of a session nor calls of `set_config`, but only `SET LOCAL`.
    pub(super) fn extend_to_workers(&mut self, synchronous_commit: &str) {
        // A write must be durable, so `off` is not passed on.
        let mode = match synchronous_commit {
            "local" | "remote_write" | "remote_apply" => synchronous_commit,
            _ => "on",
        };

        // Citus forwards the whole message that contains a setting, so each setting is sent in a
        // separate message.
        for messages in [&mut self.snapshot, &mut self.write, &mut self.search] {
            messages.push("SET LOCAL citus.propagate_set_commands = 'local'".into());
        }
        for messages in [&mut self.write, &mut self.search] {
            messages.push(format!("SET LOCAL synchronous_commit = '{mode}'"));
            messages.extend(statement_limits());
            messages.push(ENABLE_WARNINGS.into());
        }
        for messages in [&mut self.snapshot, &mut self.search] {
            messages.extend(plan_settings("off"));
        }
    }

    pub(super) fn get(&self, kind: TransactionKind) -> &[String] {
        match kind {
            TransactionKind::Snapshot => &self.snapshot,
            TransactionKind::Write => &self.write,
            TransactionKind::Search => &self.search,
        }
    }
}

/// Returns the commands that give each of the [`DISABLED_PLANS`] a value for one transaction.
pub(super) fn plan_settings(value: &str) -> [String; 4] {
    DISABLED_PLANS.map(|name| format!("SET LOCAL {name} = {value}"))
}

/// PostgreSQL sends a warning if a standby did not confirm a commit.
const ENABLE_WARNINGS: &str = "SET LOCAL client_min_messages = warning";

fn statement_limits() -> [String; 2] {
    [
        format!("SET LOCAL statement_timeout = {DATABASE_STATEMENT_MS_MAX}"),
        format!("SET LOCAL lock_timeout = {DATABASE_LOCK_MS_MAX}"),
    ]
}

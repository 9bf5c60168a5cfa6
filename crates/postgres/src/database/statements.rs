//! All SQL statements that requests use.
//!
//! A connection that keeps its server session prepares its statements once. Behind a pooler in
//! transaction mode, the next statement may reach a server process that has not prepared them. Each
//! statement is then sent in full with its parameter types, which still takes only one round trip.
//! The types are queried once.

use std::sync::Arc;

use tokio_postgres::{Client, Error, Statement, types::Type};

pub(super) enum SqlQuery {
    Prepared(Statement),
    Unprepared(&'static str, Vec<Type>),
}

macro_rules! statements {
    ($($name:ident),+ $(,)?) => {
        pub(super) struct Statements {
            $(pub(super) $name: SqlQuery),+
        }

        impl Statements {
            /// Prepares all statements in one round trip.
            pub(super) async fn prepare(client: &Client) -> Result<Self, Error> {
                // Box the futures, because together they overflow the stack in unoptimized builds.
                let ($($name),+) = tokio::try_join!(
                    $(Box::pin(client.prepare(include_str!(concat!("sql/", stringify!($name), ".sql"))))),+
                )?;
                Ok(Self { $($name: SqlQuery::Prepared($name)),+ })
            }

            /// Converts the statements into a form that is sent in full each time.
            fn to_unprepared(&self) -> Self {
                Self { $($name: self.$name.to_unprepared(include_str!(concat!("sql/", stringify!($name), ".sql")))),+ }
            }
        }
    };
}

statements! {
    read, read_small, read_header, read_shared, page_ascending, page_descending, page_values,
    page_values_at, confirm,
    headers, lock_row, read_idempotency, allocate_revisions, clock, upsert, upsert_autocommit,
    upsert_idempotency,
    fence_lock, fence_read, fence_nodes, fence_heartbeat, fence_close, fence_open, fence_remove,
    fence_leave,
    expired_rows, write_tombstones, remove, remove_idempotency, idempotency_cutoff, save_time,
    last_revision, advance_revision, record_incarnation, skip_revisions,
}

impl Statements {
    /// Queries the parameter types of all statements. This runs in one transaction, so it stays on
    /// one server process and leaves no prepared statements behind.
    pub(super) async fn describe(client: &Client) -> Result<Arc<Self>, Error> {
        client.batch_execute("BEGIN").await?;
        let prepared = Self::prepare(client).await?;
        let unprepared = prepared.to_unprepared();
        // Dropping the statements closes them before the transaction ends.
        drop(prepared);
        client.batch_execute("COMMIT").await?;
        Ok(Arc::new(unprepared))
    }
}

impl SqlQuery {
    fn to_unprepared(&self, sql: &'static str) -> Self {
        match self {
            Self::Prepared(statement) => Self::Unprepared(sql, statement.params().to_vec()),
            Self::Unprepared(sql, types) => Self::Unprepared(sql, types.clone()),
        }
    }
}

//! All SQL statements that requests use.
//!
//! A connection that keeps its server session prepares its statements once. Behind a pooler in
//! transaction mode, the next statement may reach a server process that has not prepared them. Each
//! statement is then sent in full with its parameter types, which still takes only one round trip.
//! The types are queried once. Table names are qualified with their schema in this mode, because
//! another client such as `pg_dump` may have left a different `search_path` on the server process.

pub(super) mod guards;
pub(super) mod layout;
pub(super) mod qualifier;
pub(super) mod row_security;

use std::{borrow::Cow, sync::Arc};

use tokio_postgres::{Client, Error, Statement, types::Type};

use self::{guards::Guards, layout::TableLayout, qualifier::SchemaQualifier};

#[derive(Clone)]
pub(super) enum SqlQuery {
    Prepared(Statement),
    /// The text of a statement and the types of its parameters.
    Unprepared(Cow<'static, str>, Vec<Type>),
}

/// The text of the file `sql/<name>.sql`.
macro_rules! sql_file {
    ($name:ident) => {
        include_str!(concat!("../sql/", stringify!($name), ".sql"))
    };
}

/// Defines `Statements`, with one field for each name. For example, the field `read` is the
/// statement in `sql/read.sql`.
macro_rules! statements {
    ($($name:ident),+ $(,)?) => {
        #[cfg(test)]
        const STATEMENT_TEXTS: &[&str] = &[$(sql_file!($name)),+];

        pub(super) struct Statements {
            pub(super) schema: SchemaQualifier,
            pub(super) guards: Guards,
            $(pub(super) $name: SqlQuery,)+
        }

        impl Statements {
            /// Prepares all statements in one round trip.
            pub(super) async fn prepare(client: &Client, layout: &TableLayout, guards: Guards) -> Result<Self, Error> {
                // Box the futures, because together they overflow the stack in unoptimized builds.
                let ($($name),+) = tokio::try_join!(
                    $(Box::pin(SqlQuery::prepare(client, layout.text_of(stringify!($name), sql_file!($name)), guards))),+
                )?;

                Ok(Self {
                    schema: SchemaQualifier::default(),
                    guards,
                    $($name,)+
                })
            }

            /// Converts the statements into a form that is sent in full each time. Each one keeps
            /// the types of its parameters.
            pub(super) fn to_unprepared(&self, schema: SchemaQualifier, guards: Guards) -> Self {
                $(
                    let text = guards.apply(&schema.qualify(sql_file!($name)), &schema);
                    let $name = self.$name.to_unprepared(text);
                )+

                Self { schema, guards, $($name,)+ }
            }
        }
    };
}

statements! {
    // Reads
    read, read_small, read_header, read_shared,
    page_ascending, page_descending, page_values, page_values_at, page_values_in_shards,
    confirm,

    // Writes
    headers, lock_row, lock_rows, read_idempotency, allocate_revisions, clock,
    upsert, upsert_autocommit, upsert_idempotency, lock_keys, held_key_locks,

    // The change feed
    feed_advance, feed_commits, feed_changes, feed_values, feed_insert, feed_trim, feed_age,

    // The cache's fence
    fence_lock, fence_read, fence_nodes,
    fence_heartbeat, fence_close, fence_open, fence_remove, fence_leave,

    // Expiry
    first_expiry, mark_reclaimed, reclaim, expired_rows, write_tombstones, remove,
    remove_idempotency, idempotency_cutoff, save_time,

    // Statistics
    table_bytes, lacks_standby,

    // The revision sequence
    last_revision, advance_revision, record_incarnation, skip_revisions,

    // The presence of nodes
    announce_node, other_nodes,

    // Optional features
}

impl Statements {
    /// Returns the statement that reads the values of keys if they still have the given revisions.
    pub(super) const fn values_at_revisions(&self, is_distributed: bool) -> &SqlQuery {
        if is_distributed { &self.page_values_in_shards } else { &self.page_values_at }
    }

    /// Queries the parameter types of all statements. This runs in one transaction, so it stays on
    /// one server process and leaves no prepared statements behind.
    pub(super) async fn describe(client: &Client, guards: Guards) -> Result<Arc<Self>, Error> {
        client.batch_execute("BEGIN").await?;
        let prepared = Self::prepare(client, &TableLayout::Plain, Guards::default()).await?;
        let unprepared = prepared.to_unprepared(SchemaQualifier::find(client).await?, guards);

        // Dropping the statements closes them before the transaction ends.
        drop(prepared);
        client.batch_execute("COMMIT").await?;
        Ok(Arc::new(unprepared))
    }
}

impl SqlQuery {
    /// Without a text, the statement fails if it is ever used.
    async fn prepare(
        client: &Client,
        sql: Option<Cow<'static, str>>,
        guards: Guards,
    ) -> Result<Self, Error> {
        match sql {
            Some(sql) => {
                let sql = guards.apply(&sql, &SchemaQualifier::default());
                client.prepare(&sql).await.map(Self::Prepared)
            }
            None => Ok(Self::Unprepared("this statement needs the coordinator".into(), Vec::new())),
        }
    }

    fn to_unprepared(&self, sql: Cow<'static, str>) -> Self {
        match self {
            Self::Prepared(statement) => Self::Unprepared(sql, statement.params().to_vec()),
            Self::Unprepared(_, types) => Self::Unprepared(sql, types.clone()),
        }
    }
}

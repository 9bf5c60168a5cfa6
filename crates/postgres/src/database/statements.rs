//! Every statement that requests use.
//!
//! A connection that is ours alone has its statements prepared once. Behind a pooler in transaction mode the next statement may meet
//! another server process, which knows nothing of them: there a statement goes out whole each time, with the types of its parameters,
//! in one round trip. The types are asked for once.

use std::sync::Arc;

use tokio_postgres::{Client, Error, Statement, types::Type};

pub(super) enum Query {
    Prepared(Statement),
    Unprepared(&'static str, Vec<Type>),
}

macro_rules! statements {
    ($($name:ident),+ $(,)?) => {
        pub(super) struct Statements {
            $(pub(super) $name: Query),+
        }

        impl Statements {
            /// Prepares all of them in one round trip.
            pub(super) async fn prepare(client: &Client) -> Result<Self, Error> {
                // Boxed: all of them in one future are too much for a thread's stack where nothing is optimized.
                let ($($name),+) = tokio::try_join!(
                    $(Box::pin(client.prepare(include_str!(concat!("sql/", stringify!($name), ".sql"))))),+
                )?;
                Ok(Self { $($name: Query::Prepared($name)),+ })
            }

            /// The same statements, to be sent whole.
            fn to_unprepared(&self) -> Self {
                Self { $($name: self.$name.to_unprepared(include_str!(concat!("sql/", stringify!($name), ".sql")))),+ }
            }
        }
    };
}

statements! {
    read, read_small, read_header, read_shared, page_up, page_down, page_values, page_values_at, confirm,
    headers, hold, requests, draw, clock, upsert, upsert_at_once, upsert_requests,
    fence_lock, fence_look, fence_nodes, fence_beat, fence_close, fence_open, fence_remove, fence_leave,
    due, bury, remove, remove_requests, requests_over, save_time, last_revision, reach_revision, meet_run, leave_out,
}

impl Statements {
    /// Asks for the types of all statements' parameters. It leaves nothing behind: all of it is one transaction, which one server
    /// process sees from its beginning to its end.
    pub(super) async fn describe(client: &Client) -> Result<Arc<Self>, Error> {
        client.batch_execute("BEGIN").await?;
        let prepared = Self::prepare(client).await?;
        let unprepared = prepared.to_unprepared();
        // Each is closed here, before the transaction ends.
        drop(prepared);
        client.batch_execute("COMMIT").await?;
        Ok(Arc::new(unprepared))
    }
}

impl Query {
    fn to_unprepared(&self, sql: &'static str) -> Self {
        match self {
            Self::Prepared(statement) => Self::Unprepared(sql, statement.params().to_vec()),
            Self::Unprepared(sql, types) => Self::Unprepared(sql, types.clone()),
        }
    }
}

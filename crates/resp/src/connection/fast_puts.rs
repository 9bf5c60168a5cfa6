//! A shortcut for runs whose commands all overwrite keys unconditionally, such as `SET` and
//! `MSET`. They are written as one batch, without reading the keys first. The replies are
//! the same as those of the executor. Bulk loads and caches that pipeline `SET` need this.

use kvstore_service::{LongName, Session};
use kvstore_types::{Item, Mutation};

use super::request::RespRequest;
use crate::{
    data::databases::DatabaseNumber, handler::command::CommandResult, protocol::reply::Reply,
};

pub(super) enum PutOutcome {
    /// Every command gets this result.
    Finished(CommandResult),
    /// Nothing was written, and the commands must run as a transaction.
    NeedsTransaction,
}

struct PutBatch {
    items: Vec<Item>,
    /// The original names that are too long for a key, and must be stored with their keys.
    long_names: Vec<LongName>,
}

pub(super) async fn put_all(
    session: &Session<'_>,
    database: DatabaseNumber,
    requests: &[RespRequest<'_>],
) -> PutOutcome {
    let now_ms = session.store_clock().as_micros() / 1_000;
    let Some(batch) = PutBatch::collect(requests, database, now_ms) else {
        return PutOutcome::NeedsTransaction;
    };

    let is_pipeline = requests.len() > 1;
    match session.put_all(batch.items, &batch.long_names, is_pipeline).await {
        Ok(true) => PutOutcome::Finished(Ok(Reply::OK)),
        // The service has written nothing, for example because a key is locked.
        Ok(false) => PutOutcome::NeedsTransaction,
        // Nothing was applied, and some of the commands may succeed separately.
        Err(error) if is_pipeline && error.may_succeed_in_parts() => PutOutcome::NeedsTransaction,
        Err(error) => PutOutcome::Finished(Err(error.into())),
    }
}

impl PutBatch {
    /// Returns `None` if any command is invalid or depends on stored data.
    #[inline]
    fn collect(
        requests: &[RespRequest<'_>],
        database: DatabaseNumber,
        now_ms: i64,
    ) -> Option<Self> {
        let mut batch = Self { items: Vec::with_capacity(requests.len()), long_names: Vec::new() };
        let mut arguments = Vec::new();

        for request in requests {
            arguments.clear();
            arguments.extend(request.arguments());

            // A command that can be a put has a function that reports each key that it stores.
            let for_each_put = request.spec?.options.puts?;
            for_each_put(&arguments, now_ms, &mut |name, value, ttl| {
                batch.add(database, name, Mutation::Put { value: value.clone().into(), ttl })
            })?;
        }
        Some(batch)
    }

    /// Returns `None` if the name is not a valid key.
    #[inline]
    fn add(&mut self, database: DatabaseNumber, name: &[u8], mutation: Mutation) -> Option<()> {
        if let Some(long_name) = database.long_name(name) {
            self.long_names.push(long_name);
        }
        let key = database.key(name).ok()?;
        self.items.push(Item { key, mutation, condition: None });
        Some(())
    }
}

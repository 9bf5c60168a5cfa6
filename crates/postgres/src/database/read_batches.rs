//! Batching of reads: single keys that arrive together are read by one statement. Most of what a read costs is its statement, not its row.
//!
//! A read that finds nobody reading goes at once, alone. While statements are under way the next reads gather, and whoever is done takes
//! all of them. Each is sent after its reads arrived, so each sees what was acknowledged before them (C4).

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Reason, StoreError, ValueShare, hold_entry, limits::READ_WAIT_MS_MAX};
use kvstore_types::{Entry, Key, Projection};
use tokio::{sync::oneshot, time::timeout};

use super::{
    limits::DATABASE_SMALL_VALUE_BYTES,
    pool::retried,
    read_queue::{BatchedRead, Waiter},
    rows::{self, AFTER_HEADER, bigint},
    shared::Shared,
    visibility::{Seen, seen},
};

/// Reads one key, with others where there are any.
pub(super) async fn read(shared: &Arc<Shared>, key: &Key) -> Result<Option<Entry>, StoreError> {
    let (reply, answer) = oneshot::channel();
    if shared.reads.add(Waiter { key: key.clone(), reply })? {
        tokio::spawn(run(UnderWay { shared: Arc::clone(shared), has_ended: false }));
    }
    let gone = |_| Reason::StoreFailed.caused_by("the task that read it ended");
    // Its own statement has a deadline, but those before it in the queue have theirs too.
    let answer = timeout(Duration::from_millis(READ_WAIT_MS_MAX), answer).await;
    let answer = answer.map_err(|_| {
        Reason::DatabaseUnavailable.caused_by("the database did not answer in time")
    })?;
    match answer.map_err(gone)?? {
        BatchedRead::Read(entry) => {
            Ok(entry.map(|entry| hold_entry(&shared.budget, entry)).transpose()?)
        }
        BatchedRead::ReadAlone { value_len } => {
            let share = ValueShare::take(&shared.budget, key, value_len)?;
            let entry = shared.read(key, Projection::Full).await?;
            Ok(entry
                .map(|entry| Entry { value: entry.value.map(|value| share.hold(value)), ..entry }))
        }
    }
}

/// A statement under way. Where its task panics, those who wait must not wait for it for ever.
struct UnderWay {
    shared: Arc<Shared>,
    has_ended: bool,
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        self.shared.reads.fail();
    }
}

/// Reads what waits until nothing does.
async fn run(mut under_way: UnderWay) {
    while !under_way.has_ended {
        let group = under_way.shared.reads.take();
        under_way.shared.read_group(group).await;
        under_way.has_ended = !under_way.shared.reads.goes_on();
    }
}

impl Shared {
    async fn read_group(&self, group: Vec<Waiter>) {
        let names: Vec<_> = group.iter().map(|waiter| waiter.key.as_str()).collect();
        match self.answers(&names).await {
            Ok(answers) => {
                for (waiter, answer) in group.into_iter().zip(answers) {
                    // A caller that went away does not need its answer.
                    let _ = waiter.reply.send(answer);
                }
            }
            Err(error) => {
                for waiter in group {
                    let _ = waiter.reply.send(Err(error.clone()));
                }
            }
        }
    }

    async fn answers(
        &self,
        names: &[&str],
    ) -> Result<Vec<Result<BatchedRead, StoreError>>, StoreError> {
        let limit = bigint(DATABASE_SMALL_VALUE_BYTES);
        let rows =
            retried!(self, lease => lease.query(&lease.statements.read_small, &[&names, &limit]))?;
        let mut found = foldhash::HashMap::default();
        for row in &rows {
            found.insert(rows::column::<&str>(row, 0)?, row);
        }
        let answer = |name: &&str| {
            let Some(row) = found.get(name) else { return Ok(BatchedRead::Read(None)) };
            let stored = rows::stored(row)?;
            match seen(&stored, self.time.at(rows::column(row, AFTER_HEADER)?)) {
                Seen::Absent => Ok(BatchedRead::Read(None)),
                Seen::There if stored.header.value_len <= DATABASE_SMALL_VALUE_BYTES => {
                    let value = rows::value(row, AFTER_HEADER + 1, &stored.header)?;
                    Ok(BatchedRead::Read(Some(rows::entry(
                        row,
                        rows::key(row)?,
                        stored.header,
                        Some(value),
                    )?)))
                }
                Seen::There | Seen::JustExpired => {
                    Ok(BatchedRead::ReadAlone { value_len: stored.header.value_len })
                }
            }
        };
        Ok(names.iter().map(answer).collect())
    }
}
